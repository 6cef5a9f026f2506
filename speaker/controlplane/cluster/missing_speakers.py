"""Finds the nodes on which no speaker is meant to run any more.  Does no I/O.

During an update, a speaker is away for a moment, and its node keeps its VIPs.  But if an administrator keeps
the speakers away from a node, for example with a taint, the node must lose its VIPs.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final

from crier.kube.model.node import Node
from crier.kube.model.pod import Pod
from crier.policy.scheduling import can_run_on

REPLACE_TIME: Final = 10.0
"""Seconds in which the DaemonSet controller creates a new pod for a node, if it does at all."""


class MissingSpeakers:
    """Tracks the nodes that have lost their speaker pod and get no new one, as after a new taint."""

    def __init__(self, node: str) -> None:
        """`node`: the name of this speaker's node."""
        self._node = node
        self._gone_since: dict[str, float] = {}
        """For each node that has lost its speaker's pod, the time at which this was noticed."""
        self._had_pod: frozenset[str] = frozenset()
        self.next_at = math.inf
        """The time at which to call `find_nodes` again even if nothing changes."""

    def find_nodes(self, nodes: Mapping[str, Node], pods: Iterable[Pod], now: float) -> frozenset[str]:
        """Return the nodes without a speaker that will not get one soon.  `pods`: the pods of the
        speakers."""
        pods = tuple(pod for pod in pods if not pod.has_ended)
        not_replaced = self._find_not_replaced(nodes, {pod.node_name for pod in pods}, now)
        # If this speaker's own pod is not among them, `--ml-labels` selects other pods, which prove nothing.
        if not any(pod.node_name == self._node for pod in pods):
            return frozenset()
        return frozenset(_find_unschedulable(nodes, pods) | not_replaced)

    def _find_not_replaced(self, nodes: Mapping[str, Node], present: set[str], now: float) -> set[str]:
        """Return the nodes whose pod has been gone for `REPLACE_TIME`.  `present`: the nodes with a pod."""
        self._had_pod = (self._had_pod | present) & nodes.keys()
        gone = self._had_pod - present
        self._gone_since = {name: self._gone_since.get(name, now) for name in gone}
        ends = {name: since + REPLACE_TIME for name, since in self._gone_since.items()}
        self.next_at = min((end for end in ends.values() if end > now), default=math.inf)
        return {name for name, end in ends.items() if end <= now}


def _find_unschedulable(nodes: Mapping[str, Node], pods: tuple[Pod, ...]) -> set[str]:
    """Return the nodes that keep no pod, and whose labels or taints admit no new one."""
    staying = {pod.node_name for pod in pods if not pod.terminating}
    # The newest pod has the DaemonSet's newest node selector and tolerations.
    newest = max(pods, key=lambda pod: pod.created)
    return {
        name
        for name, node in nodes.items()
        if name not in staying and not can_run_on(newest.scheduling, node.labels, node.taints)
    }
