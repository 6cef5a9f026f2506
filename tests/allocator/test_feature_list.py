"""Tests that the controller loads its optional parts by its settings, and works without any of them.

A *feature* is such a part: the status page (on by default), the webhooks, or pod failover, which makes the
pods of a dead node unready.  `Terms` runs the controller and serves its status and metrics.  `open_cluster`
starts an in-process API server; `ips` and `node_of` read the address and node that a Service has got.
"""

from __future__ import annotations

import json
import sys
from unittest.mock import patch

import pytest
import trio

from allocator import feature_list, main
from allocator.feature_set import ReplicaFeatures
from allocator.features.pod_failover.driver import PodFailover
from allocator.settings import parse
from allocator.term import Terms
from crier.kube.client import Api
from crier.kube.resources import L2_ADVERTISEMENTS, NODES
from crier.kube.transport import Transport
from crier.ops.containment import Failures
from tests.allocator.clusters import SYSTEM, open_cluster
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until

ENVIRON = {"METALLB_NAMESPACE": SYSTEM, "METALLB_POD_NAME": "controller-0"}


@pytest.mark.parametrize(
    ("flags", "loaded"),
    [
        (["--webhook-mode=disabled", "--status-page=false", "--pod-failover=false"], ["IncidentRecorder"]),
        (
            ["--webhook-mode=disabled", "--pod-failover"],
            ["StatusPageRoutes", "IncidentRecorder", "PodFailoverFeature"],
        ),
        # Such a replica does not allocate, and has no pod failover.
        (["--webhook-mode=onlywebhook", "--pod-failover"], ["StatusPageRoutes", "Webhooks"]),
    ],
)
def test_the_flags_decide_which_features_run_in_a_replica(flags, loaded):
    features = ReplicaFeatures(Api.at("http://unused.invalid"), parse(flags, ENVIRON), Failures())
    assert [type(feature).__name__ for feature in features] == loaded


async def test_a_feature_adds_its_metrics_and_its_fields_of_the_status():
    api, settings = (
        Api.at("http://unused.invalid"),
        parse(["--webhook-mode=disabled", "--pod-failover"], ENVIRON),
    )
    features = ReplicaFeatures(api, settings, Failures())
    terms = Terms(api, settings, features=features)
    with patch.object(PodFailover, "describe_down_nodes", return_value={"node-2": "its pods are unready"}):
        status = json.loads((await terms.show_status()).body)
    assert status["down_nodes"] == {"node-2": "its pods are unready"}
    assert b"crier_controller_nodes_down" in (await terms.show_metrics()).body


@pytest.fixture
def features_deleted(monkeypatch, tmp_path):
    """Let Python find `allocator/features` empty, and forget what other tests have imported from it."""
    monkeypatch.setattr("allocator.features.__path__", [str(tmp_path)])
    for module in [name for name in sys.modules if name.startswith("allocator.features.")]:
        monkeypatch.delitem(sys.modules, module)


@on_virtual_clock
async def test_without_its_features_the_controller_allocates_and_places(
    features_deleted, monkeypatch, caplog
):
    async def never_stop(_nursery):
        return trio.Event()

    monkeypatch.setattr(main, "watch_stop_signals", never_stop)
    monkeypatch.setattr("gc.unfreeze", lambda: None)  # a collection of all pytest's objects takes a second
    settings = parse(["--leader-elect", "--pod-failover", "--webhook-mode=enabled", "--status-page"], ENVIRON)
    async with open_cluster() as cluster, trio.open_nursery() as nursery:
        await cluster.api.create(NODES, {"metadata": {"name": "node-1"}})
        advertisement = {"metadata": {"name": "all"}, "spec": {}}
        await cluster.api.create(L2_ADVERTISEMENTS, advertisement, namespace=SYSTEM)
        await cluster.add_pool("lan", "192.0.2.10/32")
        nursery.start_soon(main.run, Api(Transport(cluster.access)), settings)

        await cluster.add_service("web")

        await until(lambda: cluster.ips("web") == ["192.0.2.10"])
        await until(lambda: cluster.node_of("web") == "node-1")
        assert caplog.text.count("feature_not_installed") == len(feature_list.FEATURES)
        nursery.cancel_scope.cancel()
