"""Says when a VIP (a Service's address) should leave a node that works, and to which nodes it may go.

Such a move only optimizes, so it happens only if it resets no connection, and if a test has shown that the
target serves clients.  The speaker that has the VIP checks both (`speaker/features/handovers/`), and the
controller then moves the VIP (`allocator/placement/`).  Where several nodes serve a VIP (BGP, or the flag
`--balance`), the same rules keep new connections off a node.  The command `crier` predicts moves with them.

For example, `kubectl drain node-1` evicts the only pod of a Service with the policy Cluster and its VIP
there:

    situation                               reason    result
    node-1 is cordoned, the pod is ready    none      the VIP stays, because the pod needs node-1 anyway
    the pod terminates                      CORDON    the VIP goes to node-2, which has the fewest VIPs
    a new pod is ready on node-3            PODS      the VIP follows it, after a delay
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from enum import Enum
from typing import NamedTuple

from crier.election.candidates import ServiceOptions, find_nodes_allowed_by_endpoints
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.node import Node
from crier.kube.model.service import Service


class MoveReason(Enum):
    """Why a VIP should leave its node.  The values are the texts that users read."""

    CORDON = "its node is cordoned"
    TERMINATING_POD = "its pods on that node are terminating, and a ready one runs elsewhere"
    PODS = "all its ready pods are on another node"

    @property
    def is_urgent(self) -> bool:
        """True if new connections would be lost on the present node, so that no delay applies."""
        return self is not MoveReason.PODS


def find_move_reason(node: Node, ready_nodes: Collection[str], *, is_local: bool) -> MoveReason | None:
    """Return why a VIP should leave this node; None if it should stay.

    `ready_nodes`: the nodes with ready pods of the VIP's Services.  `is_local`: a node can serve the VIP only
    with a pod of its own (externalTrafficPolicy Local).
    """
    has_ready_pod = node.name in ready_nodes
    if has_ready_pod and len(ready_nodes) == 1:
        return None  # each connection needs this node anyway
    if is_local and not ready_nodes:
        return None  # a terminating pod is the last resort
    if node.cordoned:
        return MoveReason.CORDON
    if is_local and not has_ready_pod:
        return MoveReason.TERMINATING_POD
    # An endpoint outside the cluster has the node "".
    return MoveReason.PODS if len(ready_nodes) == 1 and "" not in ready_nodes else None


def count_ready_pods(slices: Iterable[EndpointSlice]) -> Counter[str]:
    """Count on each node the pods that are ready, and do not terminate."""
    return Counter(
        pod.node_name for each in slices for pod in each.endpoints if pod.ready and not pod.terminating
    )


def find_ready_nodes(slices: Iterable[EndpointSlice]) -> frozenset[str]:
    return frozenset(count_ready_pods(slices))


def find_cordoned_nodes(nodes: Mapping[str, Node]) -> frozenset[str]:
    return frozenset(name for name, node in nodes.items() if node.cordoned)


def find_nodes_to_avoid(
    pod_counts: Mapping[str, int], cordoned: frozenset[str], *, is_local: bool
) -> frozenset[str]:
    """Return the cordoned nodes that should get no new connections, where several nodes serve a VIP.

    `pod_counts`: the number of ready pods on each node that has any.  `is_local`: nodes use their own pods,
    so the pods of an avoided node get no traffic.  Users cordon whole pools of nodes for days, so at least
    half of the pods must remain.
    """
    if is_local:
        remaining = sum(count for node, count in pod_counts.items() if node not in cordoned)
        return cordoned if remaining and 2 * remaining >= sum(pod_counts.values()) else frozenset()
    # If one node has all pods, each connection needs that node anyway.
    return cordoned.difference(pod_counts) if len(pod_counts) == 1 else cordoned


def should_routers_avoid_node(
    node: str,
    service: Service,
    slices: Sequence[EndpointSlice],
    cordoned: frozenset[str],
    options: ServiceOptions,
) -> bool:
    """Return whether routers should send a Service's new connections to other nodes than this one."""
    if not options.optional_moves:
        return False
    pod_counts = count_ready_pods(slices)
    # `find_nodes_allowed_by_endpoints` is None unless the policy is Local and the endpoints name their nodes.
    needs_own_pod = find_nodes_allowed_by_endpoints(service, slices) is not None
    if needs_own_pod and pod_counts and node not in pod_counts:
        return True  # its pods are terminating
    is_local = needs_own_pod or (service.prefers_same_node and node in pod_counts)
    return node in cordoned and node in find_nodes_to_avoid(pod_counts, cordoned, is_local=is_local)


class GroupMember(NamedTuple):
    """One of the Services that share a VIP, and so move together."""

    service: Service
    slices: Sequence[EndpointSlice]
    preferred: AbstractSet[str] | None
    """The most preferred of the nodes that may announce it.  The controller moves it only to these.  None if
    no node announces it, so that it does not restrict the move."""


class Move(NamedTuple):
    """A move that should happen."""

    reason: MoveReason
    targets: frozenset[str]
    """The nodes that may get the VIP.  If there are none, it stays."""
    ready_nodes: frozenset[str]

    def rank_targets(self, vip_counts: Mapping[str, int]) -> list[str]:
        """Return the targets, best first: those with a ready pod, and then those with the fewest VIPs."""
        return sorted(
            self.targets, key=lambda name: (name not in self.ready_nodes, vip_counts.get(name, 0), name)
        )


def find_move(owner: str, group: Sequence[GroupMember], nodes: Mapping[str, Node], now: float) -> Move | None:
    """Return the move that the VIPs of these Services should make from their owner; None if they should stay.

    `now` is the Unix time.  The caller must skip the move if a user has pinned a Service to its node.
    """
    if owner not in nodes:
        return None
    ready_nodes = frozenset(node for member in group for node in find_ready_nodes(member.slices))
    # With the policy Local, a node counts only if it has a ready pod of each such Service.
    local_members = list(filter(_needs_local_pod, group))
    for member in local_members:
        ready_nodes &= find_ready_nodes(member.slices)
    reason = find_move_reason(nodes[owner], ready_nodes, is_local=bool(local_members))
    if reason is None:
        return None
    targets = _find_allowed_nodes(group, nodes, now) - {owner}
    if local_members or reason is MoveReason.PODS:
        targets &= ready_nodes
    return Move(reason, targets, ready_nodes)


def _needs_local_pod(member: GroupMember) -> bool:
    is_announced = member.preferred is not None
    return is_announced and find_nodes_allowed_by_endpoints(member.service, member.slices) is not None


def _find_allowed_nodes(
    group: Sequence[GroupMember], nodes: Mapping[str, Node], now: float
) -> frozenset[str]:
    """Return the nodes that are not about to leave, that all Services prefer, and that none avoids.

    A Service avoids a node for a while if its clients got no replies after a move there.
    """
    allowed = frozenset(nodes)
    for member in group:
        if member.preferred is not None:
            allowed = allowed.intersection(member.preferred)
        allowed = allowed.difference(member.service.list_avoided_nodes(now))
    return frozenset(name for name in allowed if not nodes[name].leaving)
