"""Decides whether Kubernetes would run a pod of a DaemonSet on a node.

The rules are those of the DaemonSet controller: the node selector, the required node affinity and the taints.
Crier uses this to find the nodes on which its speaker should run.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from crier.kube.model.scheduling import Affinity, NodeRequirement, Scheduling, Taint, Toleration

REPELLING: Final = ("NoSchedule", "NoExecute")
"""Effects of taints that keep pods away from a node."""


def can_run_on(pod: Scheduling, labels: Mapping[str, str], taints: Iterable[Taint]) -> bool:
    """Return whether a pod with these fields can run on a node with these labels and taints."""
    if not pod.node_selector.items() <= labels.items() or not _matches_affinity(pod.affinity, labels):
        return False
    repelling = (taint for taint in taints if taint.effect in REPELLING)
    return all(any(_tolerates(each, taint) for each in pod.tolerations) for taint in repelling)


def _matches_affinity(affinity: Affinity, labels: Mapping[str, str]) -> bool:
    # `matchFields` is ignored: the DaemonSet controller sets it in each pod, to bind the pod to one node.
    required = affinity.node_affinity.required if affinity.node_affinity else None
    if required is None or not required.node_selector_terms:
        return True
    return any(
        all(_matches(expression, labels) for expression in term.match_expressions or ())
        for term in required.node_selector_terms
    )


def _matches(expression: NodeRequirement, labels: Mapping[str, str]) -> bool:
    value, values = labels.get(expression.key), expression.values or ()
    match expression.operator:
        case "In":
            return value in values
        case "NotIn":
            return value not in values
        case "Exists":
            return value is not None
        case "DoesNotExist":
            return value is None
        case "Gt" | "Lt":
            try:
                number, limit = int(value or ""), int(values[0])
            except ValueError, IndexError:
                return False
            return number > limit if expression.operator == "Gt" else number < limit
    return False


def _tolerates(toleration: Toleration, taint: Taint) -> bool:
    if toleration.effect and toleration.effect != taint.effect:
        return False
    if toleration.operator == "Exists":
        return not toleration.key or toleration.key == taint.key
    return toleration.key == taint.key and (toleration.value or "") == (taint.value or "")
