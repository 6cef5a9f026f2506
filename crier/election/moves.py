"""Gives the reason and the targets of every move by which a VIP leaves a node that works.

A *planned* move happens only if it resets no connection and breaks no session (`sessions.py`), and if the
target does as well as the present node in a test.  The speaker that has the VIP calls `find_move`, checks
that (`speaker/features/handovers/`), and reports reason and target to the controller, which moves the VIP
(`allocator/placement/`).  `crier drain` and a speaker that stops ask the same function for a *forced* move.
Where several nodes serve a VIP (BGP, or the flag `--balance`), `find_nodes_to_avoid` keeps new connections
off a node instead.

For example, `kubectl drain node-1` evicts the only pod of a Service with the policy Cluster and its VIP
there:

    situation                               reason    result
    node-1 is cordoned, the pod is ready    none      the VIP stays, because the pod needs node-1 anyway
    the pod terminates                      CORDON    the VIP goes to node-2, which has the fewest VIPs
    a new pod is ready on node-3            none      the VIP stays on node-2
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import chain
from typing import NamedTuple

from crier.election.candidates import ServiceOptions, find_nodes_allowed_by_endpoints
from crier.election.move_causes import MoveCause
from crier.election.ranking import ClusterFacts, Doubt, RankedNode, Reason, VipFacts, rank_nodes
from crier.election.sessions import Sessions, find_sessions
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.node import Node
from crier.kube.model.service import Service


def count_ready_pods(slices: Iterable[EndpointSlice]) -> Counter[str]:
    """Count on each node the pods that are ready, and do not terminate."""
    return Counter(
        pod.node_name for each in slices for pod in each.endpoints if pod.ready and not pod.terminating
    )


def find_ready_nodes(slices: Iterable[EndpointSlice]) -> frozenset[str]:
    return frozenset(count_ready_pods(slices))


def find_cordoned_nodes(nodes: Mapping[str, Node]) -> frozenset[str]:
    return frozenset(name for name, node in nodes.items() if node.cordoned)


def loses_vips_with_speaker(node: Node, *, planned_moves: bool, has_only_pod: bool = False) -> bool:
    """Return whether a node's VIPs move when its speaker stops.  Otherwise a peer stands in for that.

    `has_only_pod`: all ready pods of one of its VIPs are there.  Such a node has not been drained, so its
    speaker probably only restarts.
    """
    return node.leaving if planned_moves and not has_only_pod else not node.ready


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
    if not options.planned_moves:
        return False
    pod_counts = count_ready_pods(slices)
    # `find_nodes_allowed_by_endpoints` is None unless the policy is Local and the endpoints name their nodes.
    needs_own_pod = find_nodes_allowed_by_endpoints(service, slices) is not None
    if needs_own_pod and pod_counts and node not in pod_counts:
        return True  # its pods are terminating
    if node not in cordoned or find_sessions(service):
        return False
    is_local = needs_own_pod or (service.prefers_same_node and node in pod_counts)
    return node in find_nodes_to_avoid(pod_counts, cordoned, is_local=is_local)


class GroupMember(NamedTuple):
    """One of the Services that share a VIP, and so move together."""

    service: Service
    slices: Sequence[EndpointSlice]
    preferred: AbstractSet[str] | None
    """The most preferred of the nodes that may announce it.  The controller moves it only to these.  None if
    no node announces it, so that it does not restrict the move."""
    is_evicted: bool = False
    """True if its last ready pod on the owner has gone since the cordon.  Only that node's speaker knows."""


class Move(NamedTuple):
    """A move that should happen."""

    reason: MoveCause
    """One of `PLANNED_CAUSES`, or `HANDED_OVER` for a forced move."""
    targets: frozenset[str]
    """The nodes that may get the VIP.  Without any, a planned move does not happen."""
    ready_nodes: frozenset[str]
    candidates: frozenset[str] = frozenset()
    """The targets, and the last resorts for a VIP that cannot stay, such as cordoned nodes."""
    doubts: tuple[Doubt, ...] = ()
    """What the API says against these last resorts."""
    is_held_by_affinity: bool = False
    """True if it has no targets, because clients would lose the pods that ClientIP affinity gave them."""
    needs_idle_vip: bool = False
    """True if pods that stay have a port range, whose sessions connection persistence does not keep."""

    def rank(
        self,
        cluster: ClusterFacts,
        doubts: Iterable[Doubt] = (),
        tested_nodes: Container[str] = (),
        preferred: Collection[str] = (),
    ) -> list[RankedNode]:
        """Return the candidates, best first.  `doubts`: what else speaks against nodes for these VIPs.

        `preferred`: the nodes above the last tier, which get that as their reason.
        """
        upper, lower = (
            sorted(self.candidates.intersection(preferred)),
            sorted(self.candidates.difference(preferred)),
        )
        vip = VipFacts(
            [*upper, *lower],
            tiers=(len(upper), len(lower)) if upper else (),
            doubts=(*self.doubts, *doubts),
            ready_nodes=self.ready_nodes,
            tested_nodes=tested_nodes,
        )
        return list(rank_nodes(vip, cluster))


def find_preferred_nodes(
    tiers: Sequence[frozenset[str]], cluster: ClusterFacts, doubts: Iterable[Doubt] = (), owner: str = ""
) -> frozenset[str] | None:
    """Return `GroupMember.preferred`: the tier of the best node.  The speakers obey no placement outside it.

    `owner`: the present node if it may keep the VIP.  No doubt takes a VIP out of the owner's tier.
    """
    if len(tiers) < 2:
        return tiers[0] if tiers else None
    vip = VipFacts([*chain(*tiers)], [*map(len, tiers)], doubts=doubts)
    best = next((each.name for each in rank_nodes(vip, cluster._replace(vip_counts=None))), owner)
    return next((tier for tier in tiers if best in tier or owner in tier), tiers[0])


def list_avoided(services: Iterable[Service], now: float) -> list[Doubt]:
    """Return the nodes that these Services avoid at this Unix time."""
    avoided = (each for service in services for each in service.avoided_nodes if now < each.until)
    return [Doubt(each.name, Reason.AVOIDED, each.until) for each in avoided]


def find_move(
    owner: str,
    group: Sequence[GroupMember],
    nodes: Mapping[str, Node],
    now: float,
    *,
    is_forced: bool = False,
) -> Move | None:
    """Return the move that the VIPs of these Services should make from their owner; None if they should stay.

    `now` is the Unix time.  `is_forced`: the VIPs cannot stay.  The caller must skip any other move if a user
    has pinned a Service to its node, or has turned planned moves off.
    """
    if owner not in nodes:
        return None
    ready_nodes = frozenset(node for member in group for node in find_ready_nodes(member.slices))
    # With the policy Local, a node counts only if it has a ready pod of each such Service.
    local_members = list(filter(_needs_local_pod, group))
    for member in local_members:
        ready_nodes &= find_ready_nodes(member.slices)
    reason: MoveCause | None = MoveCause.HANDED_OVER
    if not is_forced:
        reason = _find_planned_reason(nodes[owner], ready_nodes, is_local=bool(local_members))
    if reason is None:
        return None
    # Sessions hold a VIP only while their pods stay.  Without a local pod, the owner loses the VIP anyway.
    can_stay = owner in ready_nodes or not local_members
    staying = (member.service for member in group if can_stay and not member.is_evicted)
    sessions = {kind for service in staying for kind in find_sessions(service)}
    move = Move(reason, frozenset(), ready_nodes, needs_idle_vip=Sessions.PORT_RANGE in sessions)
    if not is_forced and Sessions.AFFINITY in sessions:
        return move._replace(is_held_by_affinity=True)
    return _add_targets(move, owner, group, nodes, now)


def _add_targets(
    move: Move, owner: str, group: Sequence[GroupMember], nodes: Mapping[str, Node], now: float
) -> Move:
    preferences = (member.preferred for member in group if member.preferred is not None)
    candidates = frozenset(nodes).intersection(*preferences) - {owner}
    with_pods = move.ready_nodes if any(map(_needs_local_pod, group)) else candidates
    doubts = (
        *list_avoided((member.service for member in group), now),
        *(Doubt(name, Reason.CORDONED) for name in candidates if nodes[name].leaving),
        *(Doubt(name, Reason.POD_TERMINATING) for name in candidates - with_pods),
    )
    targets = candidates.difference(doubt.name for doubt in doubts)
    return move._replace(targets=targets, candidates=candidates, doubts=doubts)


def _find_planned_reason(node: Node, ready_nodes: Collection[str], *, is_local: bool) -> MoveCause | None:
    has_ready_pod = node.name in ready_nodes
    if has_ready_pod and len(ready_nodes) == 1:
        return None  # each connection needs this node anyway
    if is_local and not ready_nodes:
        return None  # a terminating pod is the last resort
    if node.cordoned:
        return MoveCause.CORDON
    return MoveCause.TERMINATING_POD if is_local and not has_ready_pod else None


def keep_suitable_nodes(nodes: frozenset[str], group: Sequence[GroupMember], now: float) -> frozenset[str]:
    """Return those of the nodes that no Service avoids, and that have a ready pod of each Local Service."""
    for member in filter(_needs_local_pod, group):
        nodes &= find_ready_nodes(member.slices)
    avoided = {doubt.name for doubt in list_avoided((member.service for member in group), now)}
    return nodes - avoided if avoided else nodes  # thousands of VIPs share one large set


def _needs_local_pod(member: GroupMember) -> bool:
    is_announced = member.preferred is not None
    return is_announced and find_nodes_allowed_by_endpoints(member.service, member.slices) is not None
