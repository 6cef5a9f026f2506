"""Tests which nodes lose their VIPs because no speaker is meant to run there.

`find_nodes(nodes, speaker pods, now)` runs on node a.  A node without a pod is missing at once if the newest
pod's tolerations and selectors exclude it, and otherwise `REPLACE_TIME` after it has lost its pod.  The
`matchFields` that bind a pod to its node do not count.  Nodes a to c have the label `slot` = 0 to 2.
"""

from __future__ import annotations

import json
import math
from dataclasses import replace
from typing import Any

import pytest

from crier.kube.model.node import Node
from crier.kube.model.pod import Pod
from speaker.controlplane.cluster.missing_speakers import REPLACE_TIME, MissingSpeakers

BLOCK = {"key": "example.org/block", "effect": "NoSchedule", "value": "true"}
MASTER = {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}
TOLERATIONS = [
    {**MASTER, "operator": "Exists"},
    {"key": "node.kubernetes.io/unschedulable", "operator": "Exists", "effect": "NoSchedule"},
]


def pod(node: str, *, created: str = "2026-01-01T00:00:00Z", deleted: bool = False, **spec: Any) -> Pod:
    affinity = {
        "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [
                    {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
                ]
            }
        }
    }
    meta = {"name": f"speaker-{node}", "namespace": "n", "creationTimestamp": created}
    meta |= {"deletionTimestamp": created} if deleted else {}
    document = {
        "metadata": meta,
        "spec": {"nodeName": node, "tolerations": TOLERATIONS, "affinity": affinity, **spec},
        "status": {"phase": "Running"},
    }
    return Pod.decode(json.dumps(document).encode())


def nodes(**taints: list[dict[str, str]]) -> dict[str, Node]:
    found = {}
    for name in "abc":
        spec = {"taints": taints.get(name, [])}
        labels = {"kubernetes.io/os": "linux", "slot": str("abc".index(name))}
        found[name] = Node.decode(
            json.dumps({"metadata": {"name": name, "labels": labels}, "spec": spec}).encode()
        )
    return found


def test_a_speaker_that_is_replaced_is_not_missing() -> None:
    missing = MissingSpeakers("a")
    assert missing.find_nodes(nodes(), [pod("a"), pod("b"), pod("c")], 0.0) == frozenset()
    assert missing.find_nodes(nodes(), [pod("a"), pod("b", deleted=True), pod("c")], 1.0) == frozenset()
    assert missing.find_nodes(nodes(), [pod("a"), pod("c")], 2.0) == frozenset()
    assert missing.next_at == 2.0 + REPLACE_TIME
    assert missing.find_nodes(nodes(), [pod("a"), pod("b"), pod("c")], 3.0) == frozenset()
    assert missing.next_at == math.inf


def test_a_pod_that_is_not_replaced_is_missing_after_a_while() -> None:
    missing = MissingSpeakers("a")
    missing.find_nodes(nodes(), [pod("a"), pod("b")], 0.0)
    assert missing.find_nodes(nodes(), [pod("a")], 1.0) == frozenset()
    assert missing.find_nodes(nodes(), [pod("a")], 1.0 + REPLACE_TIME) == {"b"}, "but c never had one"
    assert missing.next_at == math.inf
    assert missing.find_nodes(nodes(), [pod("a"), pod("b")], 99.0) == frozenset()


def test_a_taint_counts_as_soon_as_the_pod_is_deleted() -> None:
    missing, tainted = MissingSpeakers("a"), nodes(b=[BLOCK], c=[MASTER])
    assert missing.find_nodes(tainted, [pod("a"), pod("b"), pod("c")], 0.0) == frozenset(), "it still runs"
    assert missing.find_nodes(tainted, [pod("a"), pod("b", deleted=True), pod("c", deleted=True)], 0.0) == {
        "b"
    }
    assert MissingSpeakers("a").find_nodes(tainted, [pod("a"), pod("c")], 0.0) == {"b"}, (
        "also for a new speaker"
    )


def test_nothing_is_concluded_from_pods_that_are_no_speakers() -> None:
    """If the list lacks this speaker's own pod, the label selector may be wrong."""
    missing = MissingSpeakers("a")
    assert missing.find_nodes(nodes(b=[BLOCK]), [pod("c")], 0.0) == frozenset()
    assert missing.find_nodes(nodes(b=[BLOCK]), [], 99.0) == frozenset()


@pytest.mark.parametrize(
    ("spec", "wanted"),
    [
        ({"nodeSelector": {"slot": "0"}}, {"b", "c"}),
        ({"nodeSelector": {"kubernetes.io/os": "linux"}}, set()),
        ({"requirement": {"key": "slot", "operator": "In", "values": ["0", "1"]}}, {"c"}),
        ({"requirement": {"key": "slot", "operator": "NotIn", "values": ["1"]}}, {"b"}),
        ({"requirement": {"key": "slot", "operator": "Gt", "values": ["1"]}}, {"b"}),
        ({"requirement": {"key": "slot", "operator": "DoesNotExist"}}, {"b", "c"}),
        ({"requirement": {"key": "slot", "operator": "Exists"}}, set()),
    ],
)
def test_the_newest_pod_shows_on_which_nodes_speakers_run(spec: dict[str, Any], wanted: set[str]) -> None:
    if requirement := spec.pop("requirement", None):
        terms = {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}
        spec["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
    pods = [pod("a", created="2026-02-02T00:00:00Z", **spec), pod("b", deleted=True), pod("c", deleted=True)]
    assert MissingSpeakers("a").find_nodes(nodes(), pods, 0.0) == wanted


def test_a_toleration_without_a_key_tolerates_every_taint() -> None:
    everything = replace(pod("a", tolerations=[{"operator": "Exists"}]))
    assert MissingSpeakers("a").find_nodes(nodes(b=[BLOCK]), [everything], 0.0) == frozenset()
