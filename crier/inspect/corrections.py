"""Says how to correct the configuration and to restart the controller, with commands.  Does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

from crier.inspect.cluster import ClusterState
from crier.ops.remedies import edit

_PREFIX: Final = "configuration error: "
_POOL_FIELD: Final = re.compile(r"spec\.(addresses|autoAssign|avoidBuggyIPs|serviceAllocation)")
_PEER: Final = re.compile(r'for peer config "[^"]*"/"([^"]*)"')
"""Finds the BGPPeer in MetalLB's message about its Secret."""


def without_prefix(problems: str) -> str:
    """Return the problems of a ConfigurationState, without the words that all of them begin with."""
    return problems.removeprefix(_PREFIX)


def correct_object(key: str, cluster: ClusterState) -> str:
    """Return the remedy for an object that cannot be decoded.  `key`: see `ClusterState.faults`."""
    kind, _, path = key.partition(" ")
    namespace, _, name = path.rpartition("/")
    return f"correct it: {edit(kind.lower(), namespace or cluster.namespace, name)}"


def correct_mistake(problem: str, cluster: ClusterState) -> str:
    """Return the remedy for a mistake that the message `problem` names.

    The message begins with the name of the object, but does not name its kind.
    """
    words = "correct it; until then, its last valid version is in use"
    peer = _PEER.search(problem)
    if peer and peer[1] in {each.name for each in cluster.peers}:
        return f"{words}: {edit('bgppeer', cluster.namespace, peer[1])}"
    name = without_prefix(problem).partition(": ")[0]
    is_pool = bool(_POOL_FIELD.search(problem.partition(";")[0]))
    objects = [kind for kind, names in _find_names(cluster).items() if name in names]
    if len(objects) > 1:
        objects = [kind for kind in objects if (kind == "ipaddresspool") == is_pool]
    if not objects:
        return "correct the object that the message names; until then, its last valid version is in use"
    return f"{words}: {edit(objects[0], cluster.namespace, name)}"


def _find_names(cluster: ClusterState) -> Mapping[str, Iterable[str]]:
    return {
        "ipaddresspool": cluster.pools.keys(),
        "l2advertisement": {each.name for each in cluster.l2_advertisements},
        "bgpadvertisement": {each.name for each in cluster.bgp_advertisements},
        "bgppeer": {each.name for each in cluster.peers},
    }


def find_controller_fault(cluster: ClusterState) -> tuple[str, str] | None:
    """Return why no controller works, and the remedy; None if one does."""
    if not cluster.controllers:
        remedy = (
            "apply Crier's manifests again (docs/installation.md); if its Deployment exists, find out why it "
            f"has no pod: kubectl -n {cluster.namespace} describe deployments,replicasets"
        )
        return "there is no controller pod", remedy
    # with Helm, the Deployment has another name
    names = " ".join(controller.pod.name for controller in cluster.controllers)
    remedy = f"restart it: kubectl -n {cluster.namespace} delete pod {names}"
    documents = [controller.document for controller in cluster.controllers if controller.document]
    if not documents:
        return f"the controller did not answer: {cluster.controllers[0].error}", remedy
    if not any(document.leading for document in documents):
        return "no controller is the leader", remedy
    return None


def explain_waiting(cluster: ClusterState) -> tuple[str, str]:
    """Return why a Service has no address although no controller has refused one, and the remedy."""
    if reason := cluster.gaps.get("pods"):
        return f"the controller could not be asked: {reason}", "read its Events: crier events"
    return find_controller_fault(cluster) or (
        "the controller has not allocated one",
        f"read its log: kubectl -n {cluster.namespace} logs {_find_leader(cluster)}",
    )


def _find_leader(cluster: ClusterState) -> str:
    return next(each.pod.name for each in cluster.controllers if each.document and each.document.leading)
