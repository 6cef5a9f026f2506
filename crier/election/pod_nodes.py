"""Finds the node on which all ready pods of a Service run.  By default, that node gets the Service's VIP.

Then packets take no extra hop, and a connection ends only if its pod's node dies.  The controller moves the
VIP (`allocator/placement/move_timing.py`).  Speakers and the command `crier` find the node in the same way.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from crier.kube.model.endpoints import EndpointSlice


class PodNodes(NamedTuple):
    """A summary of where the endpoints of one or more Services are.

    It matters only whether pods are on no node, one or several, so each field names at most two nodes.
    An endpoint outside the cluster has the node "".
    """

    ready: tuple[str, ...] = ()
    """The nodes of the ready pods."""
    running: tuple[str, ...] = ()
    """The nodes of all pods that are not terminating, ready or not."""
    has_replicas: bool = False
    """True if the pods that are not terminating are on several nodes, or one EndpointSlice has several."""

    @classmethod
    def of(cls, slices: Iterable[EndpointSlice]) -> PodNodes:
        """Summarize the endpoints in these EndpointSlices."""
        return cls.combine(map(_summarize, slices))

    @classmethod
    def of_pods(cls, pods: Iterable[tuple[str, bool]]) -> PodNodes:
        """Summarize one EndpointSlice from the node and the readiness of each pod that is not terminating."""
        ready: set[str] = set()
        running: list[str] = []
        for node, is_ready in pods:
            running.append(node)
            if is_ready:
                ready.add(node)
            if len(ready) > 1:
                break  # the pods are on several nodes, whatever follows
        first_ready, first_running = _first_two(ready), _first_two(running)
        # Equal tuples are stored once, because the controller keeps a summary of every EndpointSlice.
        return cls(
            first_ready, first_ready if first_running == first_ready else first_running, len(running) > 1
        )

    @classmethod
    def combine(cls, summaries: Iterable[PodNodes]) -> PodNodes:
        """Merge the summaries of several EndpointSlices, or of the Services that share an address."""
        parts = tuple(summaries)
        if len(parts) == 1:
            return parts[0]
        running = _first_two(node for part in parts for node in part.running)
        return cls(
            ready=_first_two(node for part in parts for node in part.ready),
            running=running,
            has_replicas=len(running) > 1 or any(part.has_replicas for part in parts),
        )

    @property
    def ready_node(self) -> str:
        """The node of all ready pods; "" if there are none, or if they are on several nodes."""
        return self.ready[0] if len(self.ready) == 1 else ""

    @property
    def only_node(self) -> str:
        """The node of all pods, ready or not; "" if there are none, or if they are on several nodes."""
        return self.running[0] if len(self.running) == 1 else ""


def _summarize(endpoint_slice: EndpointSlice) -> PodNodes:
    pods = (endpoint for endpoint in endpoint_slice.endpoints if not endpoint.terminating)
    return PodNodes.of_pods((pod.node_name, pod.ready) for pod in pods)


def _first_two(nodes: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(set(nodes))[:2])
