"""Tests the control plane with METALLB_BGP_TYPE=frr and frr-k8s, from API objects to FRR's configuration.

The cluster has the nodes iris1 and iris2, the pool 10.20.30.0/24 and an L2Advertisement.  `running` runs the
control plane of iris1 with a fake data plane.  `frr.Speaker` runs FRR's daemons for it, and `Bird` is the
router, both in network namespaces.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock, call

import pytest
import trio
import yaml

from crier.kube import resources
from crier.kube.resources import Resource
from speaker.controlplane.bgp.frr.k8sdocument import FRR_CONFIGURATIONS
from speaker.controlplane.bgp.native import NativeBackend
from tests.bgp_lite.rig import Bird, rig
from tests.speaker.controlplane.bgp.frr import rig as frr
from tests.speaker.controlplane.lab import SPACE, Cluster, open_cluster, running
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import PATIENCE, until

CRDS = Resource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", namespaced=False
)


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    async with open_cluster() as found:
        peer = {"myASN": 65001, "peerASN": 65000, "peerAddress": "10.9.0.1", "connectTime": "1s"}
        await found.make(resources.BGP_PEERS, "tor", SPACE, spec=peer)
        communities = {"communities": ["65001:7"], "localPref": 0}
        await found.make(resources.BGP_ADVERTISEMENTS, "all", SPACE, spec=communities)
        await found.make_service("web", "10.20.30.1")
        yield found


@pytest.mark.netns
@pytest.mark.system
async def test_a_service_reaches_the_router_by_frr(cluster: Cluster, tmp_path: Path) -> None:
    with rig(tmp_path) as lan:
        bird, node_frr = Bird(lan, 1), frr.Speaker(lan)
        async with running(cluster, "--bgp-type=frr", f"--frr-run-dir={node_frr.run_dir}") as speaker:
            await until(lambda: bird.count() == 1)
            routes = bird.routes()
            assert "10.20.30.1/32" in routes
            assert "BGP.community: (65001,7)" in routes

            async def metrics() -> str:
                return (await speaker.fetch("/metrics"))[1].decode()

            up = 'metallb_bgp_session_up{peer="10.9.0.1:179",vrf=""} 1'
            metric = 'metallb_bgp_announced_prefixes_total{peer="10.9.0.1:179",vrf=""} 1'
            await until(metrics, lambda text: up in text and metric in text)
            # The speaker adds the lines of the ConfigMap `bgpextras`, and of no other, to FRR's
            # configuration.
            lines = {"extras": "ip prefix-list theirs seq 5 permit 10.0.0.0/8\n"}
            await cluster.make(resources.CONFIG_MAPS, "other", SPACE, data={"extras": "nonsense"})
            await cluster.make(resources.CONFIG_MAPS, "bgpextras", SPACE, data=lines)
            await until(lambda: "theirs seq 5 permit 10.0.0.0/8" in node_frr.show("show running-config"))
            await cluster.api.delete(resources.CONFIG_MAPS, "bgpextras", namespace=SPACE)
            await until(lambda: "theirs" not in node_frr.show("show running-config"))
            await cluster.api.delete(resources.SERVICES, "web", namespace="default")
            await until(lambda: bird.count() == 0)


@pytest.mark.netns
@pytest.mark.system
async def test_frr_sends_each_new_med(cluster: Cluster, tmp_path: Path) -> None:
    with rig(tmp_path) as lan:
        bird, node_frr = Bird(lan, 1), frr.Speaker(lan)
        async with running(cluster, "--bgp-type=frr", f"--frr-run-dir={node_frr.run_dir}") as speaker:
            await until(lambda: bird.count() == 1)
            # Delay FRR's own timer, so that only the speaker's commands make it send the routes again.
            node_frr.show("configure\nbgp route-map delay-timer 600")
            for meds, wanted in (({"tor": 5000}, 5000), ({"tor": 0}, 0), ({"tor": 4999}, 4999), ({}, 0)):
                speaker.program.bgp.backend.set_meds(meds)
                await until(bird.routes, lambda routes, med=wanted: f"BGP.med: {med}\n" in routes)


@on_virtual_clock
async def test_a_service_reaches_frr_k8s(cluster: Cluster) -> None:
    for crd in yaml.safe_load_all((Path(__file__).parent / "frrk8s-crds.yaml").read_text()):
        await cluster.api.create(CRDS, crd)

    async def prefixes() -> list[Any]:
        found = await cluster.get_object(FRR_CONFIGURATIONS, "metallb-iris1", SPACE)
        return [each["prefixes"] for each in found["spec"]["bgp"]["routers"]] if found else []

    async with running(cluster, "--bgp-type=frr-k8s") as speaker:
        await until(prefixes, lambda found: found == [["10.20.30.1/32"]])
        found = await cluster.get_object(FRR_CONFIGURATIONS, "metallb-iris1", SPACE)
        assert found is not None
        (neighbor,) = found["spec"]["bgp"]["routers"][0]["neighbors"]
        assert neighbor["toAdvertise"]["withCommunity"] == [
            {"community": "65001:7", "prefixes": ["10.20.30.1/32"]}
        ]
        status = json.loads((await speaker.fetch("/status"))[1])
        assert "FRR-K8s has not reported" in json.dumps(status)
        with trio.fail_after(PATIENCE):
            await cluster.api.delete(resources.BGP_PEERS, "tor", namespace=SPACE)
            await until(prefixes, lambda found: found == [])


@pytest.mark.parametrize(("bgp_type", "warns"), [("native", True), ("frr-k8s", False)])
async def test_only_the_native_backend_warns_of_echo_mode(cluster, monkeypatch, bgp_type, warns):
    log = MagicMock()
    monkeypatch.setattr("speaker.controlplane.bgp.controller.log", log)
    monkeypatch.setattr(NativeBackend, "apply", MagicMock())  # no session is opened
    await cluster.make(resources.BFD_PROFILES, "echo", SPACE, spec={"echoMode": True})
    await cluster.api.patch(resources.BGP_PEERS, "tor", {"spec": {"bfdProfile": "echo"}}, namespace=SPACE)
    async with running(cluster, f"--bgp-type={bgp_type}") as speaker:
        await until(lambda: speaker.program.bgp.has_configuration)
    assert (call("bfd_echo_not_supported", profile="echo") in log.warning.call_args_list) is warns
