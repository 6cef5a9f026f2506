"""Plans the moves of `crier rebalance`, after which all nodes have about the same number of layer 2 VIPs.

Addresses that Services share move together, as one *group*.  A group's *owner* is the node that has it now.
Its *best nodes* are those that the speakers would accept as its owner: they work, can serve all its
addresses, and no other node is preferred by `preferredNodeSelectors`.  The plan has three steps:

1. Leave out the groups that must stay: a user has chosen their node, or a move would break their sessions.
2. Move each group that belongs elsewhere: off a cordoned node, or to the node that has all its ready pods.
3. Even out the rest.  If node-1 has six VIPs, and node-2 and node-3 none, two move to each.  A group that is
   with all its ready pods stays there.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from itertools import accumulate
from typing import NamedTuple

from crier.diagnosis.address_groups import AddressGroup, address_groups
from crier.diagnosis.even_counts import Mobility, spread_evenly
from crier.diagnosis.lines import NodeLine
from crier.diagnosis.vips import VipLine
from crier.documents.speaker_documents import SpeakerVip
from crier.election.candidate_list import Candidates, Tiers
from crier.election.cluster_state import group_by_service
from crier.election.moves import (
    GroupMember,
    find_move,
    find_preferred_nodes,
    find_ready_nodes,
    keep_suitable_nodes,
)
from crier.election.owner import find_only_node
from crier.election.ranking import ClusterFacts, Doubt
from crier.election.sessions import find_sessions
from crier.inspect.cluster import ClusterState


@dataclass(frozen=True, slots=True)
class Relocation:
    """Addresses that should move to another node."""

    group: AddressGroup
    before: str
    after: str
    is_for_pods_or_cordon: bool = False
    """False if the reason is that `before` has too many VIPs."""


class _Eligibility(NamedTuple):
    """Which nodes may have a VIP, as the speakers report it."""

    tiers: Tiers
    """The candidates in sets of equally preferred nodes, the best set first."""
    unable: frozenset[str]
    """The nodes that cannot serve it now."""


class _MovableGroup(NamedTuple):
    """A group that may leave its owner."""

    group: AddressGroup
    owner: str
    members: list[GroupMember]
    """Its Services, with their pods."""
    targets: frozenset[str]
    """The best nodes that are not in doubt, and that suit its Services."""
    pod_node: str | None
    """The node that has all its ready pods, if there is one."""


def plan_rebalancing(
    cluster: ClusterState, vips: Iterable[VipLine], nodes: Iterable[NodeLine]
) -> tuple[Relocation, ...]:
    """Return the moves of step 2, and then those of step 3.

    A VIP counts if it is healthy, or if only its owner responds for it and no other node has confirmed that.
    A node's own address cannot move.
    """
    owners = {
        vip.address: vip.owner
        for vip in vips
        if not vip.is_node_address
        if vip.owner and (vip.is_announced or (vip.health == "unknown" and vip.answering == (vip.owner,)))
    }
    working = frozenset(node.name for node in nodes if node.is_reached_by_all and not node.draining)
    counts = Counter(owners.values())  # the number of VIPs on each node
    moves: list[Relocation] = []
    to_spread: dict[AddressGroup, tuple[str, Mobility]] = {}
    for movable in _list_movable_groups(cluster, owners, working):
        group, owner, size = movable.group, movable.owner, len(movable.group.addresses)
        if target := _find_proper_node(cluster, movable, counts):
            moves.append(Relocation(group, owner, target, is_for_pods_or_cordon=True))
            counts.update({owner: -size, target: size})
        elif owner not in cluster.node_doubts and owner != movable.pod_node:
            allowed = movable.targets if owner in movable.targets else movable.targets | {owner}
            to_spread[group] = owner, Mobility(size, allowed)
    for owner, mobility in to_spread.values():  # only the VIPs that step 3 cannot move remain
        counts[owner] -= mobility.size
    new_owners = spread_evenly(to_spread, counts)
    spreading = (Relocation(group, owner, new_owners[group]) for group, (owner, _) in to_spread.items())
    return (*moves, *(move for move in spreading if move.after != move.before))


def _list_movable_groups(
    cluster: ClusterState, owners: Mapping[str, str], working: frozenset[str]
) -> Iterator[_MovableGroup]:
    """Yield the groups that step 1 leaves.  `owners` has the node of each healthy VIP."""
    eligibility, slices = _read_eligibility(cluster), group_by_service(cluster.slices)

    # Thousands of groups have the same arguments.  They share the results, which can have a thousand nodes.
    @cache
    def find_tier(of_address: _Eligibility, owner: str, doubts: tuple[Doubt, ...]) -> _Eligibility:
        """Leave only the tier of the best node."""
        tiers, unable = of_address
        facts = ClusterFacts(cluster.node_doubts, lambda node: node in working and node not in unable)
        return _Eligibility((find_preferred_nodes(tiers, facts, doubts, owner) or frozenset(),), unable)

    @cache
    def find_nodes(
        of_addresses: frozenset[_Eligibility], doubts: tuple[Doubt, ...]
    ) -> tuple[frozenset[str], frozenset[str]]:
        """Return a group's best nodes, and those of them that are not in doubt."""
        best = working.intersection(*(tier - unable for (tier,), unable in of_addresses))
        return best, best.difference(cluster.node_doubts, (each.name for each in doubts))

    for group in address_groups(cluster):
        owner, *other_owners = {owners.get(address, "") for address in group.addresses}
        if other_owners or not owner or not all(address in eligibility for address in group.addresses):
            continue  # it is split, or not healthy
        doubts = cluster.list_vip_doubts(group.addresses)
        of_addresses = frozenset(find_tier(eligibility[each], owner, doubts) for each in group.addresses)
        best, undoubted = find_nodes(of_addresses, doubts)
        members = [GroupMember(cluster.services[key], slices.get(key, ()), best) for key in group.services]
        must_stay = any(each.service.is_pinned_by_user or find_sessions(each.service) for each in members)
        if owner in best and not must_stay:  # the speakers move it off any other node
            pod_node = find_only_node(find_ready_nodes(each for member in members for each in member.slices))
            targets = keep_suitable_nodes(undoubted, members, cluster.read_at)
            yield _MovableGroup(group, owner, members, targets, pod_node)


def _find_proper_node(cluster: ClusterState, movable: _MovableGroup, counts: Mapping[str, int]) -> str:
    """Return the node to which step 2 moves a group; "" if it belongs where it is, or must wait."""
    group, owner, members, targets, pod_node = movable
    # The controller would make this move, too, but only once it resets no connection.
    if (move := find_move(owner, members, cluster.nodes, cluster.read_at)) is None:
        return pod_node if pod_node != owner and pod_node in targets else ""
    peers = cluster.find_persistent_peers(owner)
    facts = ClusterFacts(cluster.node_doubts, vip_counts=counts, persistent_nodes=peers)
    # A target whose test has failed only comes last, because `crier rebalance` tests it again.
    doubts = (*cluster.list_vip_doubts(group.addresses), *cluster.list_failed_targets(group.services, owner))
    return next((each.name for each in move.rank(facts, doubts) if each.name in move.targets), "")


def _read_eligibility(cluster: ClusterState) -> dict[str, _Eligibility]:
    """Return the nodes that may have each VIP.  Only a node itself reports that it lacks the interface."""
    reports: dict[str, SpeakerVip] = {}
    without_interface: dict[str, set[str]] = defaultdict(set)
    for node, document in cluster.speaker_reports.items():
        for report in document.vips:
            reports[report.address] = report
            if not report.has_interface:
                without_interface[report.address].add(node)
    eligibility = {}
    for address, report in reports.items():
        # Many VIPs share one large set, so it is copied only if a node is added.
        further = without_interface[address] - report.unable
        eligibility[address] = _Eligibility(
            _read_tiers(report), report.unable | further if further else report.unable
        )
    return eligibility


def _read_tiers(report: SpeakerVip) -> Tiers:
    """Return a VIP's tiers; none if MetalLB's hash alone elects the owner, so that it cannot be moved."""
    if report.tiers and isinstance(report.candidates, Candidates):
        return report.candidates.tiers  # this lazy list has the sets already
    # Otherwise the candidates are a flat list, and `report.tiers` has the size of each set.
    ends = zip(report.tiers, accumulate(report.tiers), strict=True)
    return tuple(frozenset(report.candidates[end - size : end]) for size, end in ends)
