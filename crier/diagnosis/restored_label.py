"""Advises on nodes whose distribution restores the label that excludes them, as Talos does.

Removing the label would not last, so Crier's controller and speakers must ignore it instead.
"""

from __future__ import annotations

import json

from crier.inspect.cluster import ClusterState
from crier.kube.model.distributions import GUIDE
from crier.ops.remedies import Remedy, kubectl


def advise_on_restored_label(cluster: ClusterState, labeled_node: str) -> Remedy | None:
    """Return the remedy for a node whose distribution restores its exclude label; None for any other node.

    A speaker cannot give this advice itself, because it does not know the names of Crier's workloads.
    """
    node = cluster.nodes.get(labeled_node)
    if node is None or not node.restores_exclude_label:
        return None
    words = (
        f"{cluster.distribution.name} restores the label, so let Crier ignore it; to keep this flag in "
        f"upgrades, see {GUIDE}"
    )
    workloads = (
        next((each.pod.workload for each in cluster.speakers if each.pod.workload), "daemonset/speaker"),
        next(
            (each.pod.workload for each in cluster.controllers if each.pod.workload), "deployment/controller"
        ),
    )
    patch = [{"op": "add", "path": "/spec/template/spec/containers/0/args/-", "value": "--ignore-exclude-lb"}]
    return Remedy(
        words, kubectl(cluster.namespace, "patch", *workloads, "--type=json", "-p", json.dumps(patch))
    )
