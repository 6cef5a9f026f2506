"""Tests how the controller reads the pods of a dead node, and which of them it makes unready first."""

import json
from types import SimpleNamespace

import pytest

from allocator.features.pod_failover.pod_readiness import (
    MAX_LABELS,
    REASON,
    list_ready_conditions,
    load_balanced_first,
)
from crier.kube.model.service import Service

READY = {"type": "Ready", "status": "True"}


def read_pods(**pods):
    """Return what the controller reads from the API server's cache.  Each pod is (labels, conditions)."""
    items = [
        {
            "metadata": {"name": name, "namespace": "shop", "labels": labels},
            "status": {"conditions": conditions},
        }
        for name, (labels, conditions) in pods.items()
    ]
    api = SimpleNamespace(call=lambda *_, **__: json.dumps({"metadata": {}, "items": items}).encode())
    return list_ready_conditions(api, "node-1", cached=True)


def test_a_pod_that_is_still_starting_has_no_condition_to_change():
    (pod,) = read_pods(starting=({}, None), running=({}, [{"type": "Initialized"}, READY]))
    assert (pod.pod, pod.index, pod.uid) == ("running", 1, "")  # 1 is the position of the condition Ready


@pytest.mark.parametrize(("status", "expected"), [("False", True), ("True", False)])
def test_a_pod_is_no_longer_criers_work_when_it_is_ready_with_the_old_reason(status, expected):
    (pod,) = read_pods(web=({}, [{**READY, "status": status, "reason": REASON}]))  # Crier's own reason
    assert pod.is_unready_by_crier is expected


def test_the_pods_behind_a_load_balancer_come_first():
    # A pod with more than `MAX_LABELS` counts as having none.
    too_many = {"app": "web", **{f"label-{number}": "" for number in range(MAX_LABELS)}}
    pods = read_pods(
        database=({"app": "database"}, [READY]),
        mail=({"app": "mail"}, [READY]),
        huge=(too_many, [READY]),
        web=({"app": "web", "version": "2"}, [READY]),
    )
    services = [
        Service(namespace="shop", name="web", type="LoadBalancer", selector={"app": "web"}),
        Service(namespace="shop", name="database", type="ClusterIP", selector={"app": "database"}),
        Service(namespace="shop", name="without-selector", type="LoadBalancer"),
        Service(namespace="other", name="mail", type="LoadBalancer", selector={"app": "mail"}),
    ]
    assert [pod.pod for pod in load_balanced_first(pods, services)] == ["web", "database", "mail", "huge"]
