"""Plans the moves of `crier rebalance`, after which all nodes have about the same number of layer 2 VIPs.

Addresses that Services share move together, as one *group*.  The plan has two parts:

1. The moves to the node that has all the group's ready pods, and those that are *due* anyway, as off a
   cordoned node.  The controller makes only the latter, and waits until they reset no connection.
2. The moves that even out the rest.  A group stays if it is with all its ready pods.  If node-1 has six other
   VIPs, and node-2 and node-3 none, two move to each.

Neither part moves a group whose node a user has chosen, or whose sessions a move would break.
`crier status` suggests the command if the second part is large.

The speakers report for each VIP its *owner*, the node that has it now, and its *candidates*, the nodes that
may have it.  `preferredNodeSelectors` divides the candidates into *tiers* of equally preferred nodes.  A VIP
moves only within the tier that the ranking gives it, and is spread only over nodes without a doubt.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import cache
from itertools import accumulate

from crier.diagnosis.address_groups import AddressGroup, address_groups
from crier.diagnosis.even_counts import Mobility, spread_evenly
from crier.diagnosis.lines import NodeLine
from crier.diagnosis.vips import VipLine
from crier.election.candidate_list import Candidates, Tiers
from crier.election.cluster_state import group_by_service
from crier.election.moves import (
    GroupMember,
    Move,
    find_move,
    find_preferred_nodes,
    find_ready_nodes,
    keep_suitable_nodes,
)
from crier.election.owner import find_only_node
from crier.election.ranking import ClusterFacts, Doubt
from crier.election.sessions import has_sessions
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import SpeakerVip


@dataclass(frozen=True, slots=True)
class Relocation:
    """Addresses that should move to another node."""

    group: AddressGroup
    before: str
    after: str
    is_for_pods_or_cordon: bool = False
    """False if the reason is that `before` has too many VIPs."""


def find_moves(
    cluster: ClusterState, owners: Mapping[str, str], usable: AbstractSet[str]
) -> tuple[Relocation, ...]:
    """Return the moves that are due, and those that spread the rest over the `usable` nodes.

    `owners`: the node of each healthy VIP.  No VIP moves while the speakers elect owners by MetalLB's hash
    alone, as during a migration from MetalLB.
    """
    choices = _NodeChoices(cluster, usable)
    slices = group_by_service(cluster.slices)
    counts = Counter(owners.values())  # the VIPs of each node, after the moves in `due`
    due: list[Relocation] = []
    movable: dict[AddressGroup, tuple[str, Mobility]] = {}
    for group in address_groups(cluster):
        group_owners = {owners.get(address, "") for address in group.addresses}
        owner, size = min(group_owners), len(group.addresses)
        doubts = cluster.list_vip_doubts(group.addresses)
        candidates = choices.find_best_nodes(group, owner, doubts)
        # Leave a group alone if it is split, has no healthy owner, or is not on one of its best nodes.
        if len(group_owners) != 1 or owner not in candidates:
            continue
        members = [
            GroupMember(cluster.services[key], slices.get(key, ()), candidates) for key in group.services
        ]
        if any(each.service.is_pinned_by_user or has_sessions(each.service) for each in members):
            continue
        move = find_move(owner, members, cluster.nodes, cluster.read_at)
        nodes = keep_suitable_nodes(choices.omit_doubtful(candidates, doubts), members, cluster.read_at)
        pod_node = find_only_node(find_ready_nodes(each for member in members for each in member.slices))
        if move:
            target = _find_target(cluster, move, group, owner, counts)
        else:
            target = pod_node if pod_node != owner and pod_node in nodes else ""
        if target:
            due.append(Relocation(group, owner, target, is_for_pods_or_cordon=True))
            counts.update({owner: -size, target: size})
        elif owner not in cluster.node_doubts:
            nodes = frozenset() if pod_node == owner else nodes
            movable[group] = owner, Mobility(size, nodes if owner in nodes else nodes | {owner})
    return (*due, *_find_spreading_moves(movable, counts))


def _find_target(
    cluster: ClusterState, move: Move, group: AddressGroup, owner: str, counts: Mapping[str, int]
) -> str:
    """Return the node for a move that is due; "" if the move must wait."""
    peers, doubts = cluster.find_persistent_peers(owner), cluster.list_vip_doubts(group.addresses)
    facts = ClusterFacts(cluster.node_doubts, vip_counts=counts, persistent_nodes=peers)
    # A target whose test has failed only comes last, because `crier rebalance` tests it again.
    ranked = move.rank(facts, (*doubts, *cluster.list_failed_targets(group.services, owner)))
    return next((each.name for each in ranked if each.name in move.targets), "")


def _find_spreading_moves(
    movable: Mapping[AddressGroup, tuple[str, Mobility]], counts: Mapping[str, int]
) -> list[Relocation]:
    """Return the moves that even out the `counts` of VIPs.  `movable`: the present node of each group."""
    fixed_counts = Counter(counts)
    for owner, mobility in movable.values():
        fixed_counts[owner] -= mobility.size
    targets = spread_evenly(movable, fixed_counts)
    return [
        Relocation(group, owner, targets[group])
        for group, (owner, _) in movable.items()
        if targets[group] != owner
    ]


class _NodeChoices:
    """Finds the nodes that may have a group.  Most groups have the same, so the results are cached."""

    def __init__(self, cluster: ClusterState, usable: AbstractSet[str]) -> None:
        self._usable, self._node_doubts = usable, cluster.node_doubts
        self._reports, self._without_interface = _read_reports(cluster)
        self._find_tier, self._find_common = cache(self._choose_tier), cache(self._intersect)
        self.omit_doubtful = cache(
            lambda nodes, doubts: nodes.difference(self._node_doubts, (each.name for each in doubts))
        )

    def find_best_nodes(self, group: AddressGroup, owner: str, doubts: tuple[Doubt, ...]) -> frozenset[str]:
        """Return the best usable nodes that all VIPs of a group have in common."""
        options = map(self._read_options, group.addresses)
        return self._find_common(
            frozenset((self._find_tier(tiers, unable, owner, doubts), unable) for tiers, unable in options)
        )

    def _choose_tier(
        self, tiers: Tiers, unable: frozenset[str], owner: str, doubts: tuple[Doubt, ...]
    ) -> frozenset[str]:
        facts = ClusterFacts(self._node_doubts, lambda node: node in self._usable and node not in unable)
        return find_preferred_nodes(tiers, facts, doubts, owner) or frozenset()

    def _intersect(self, options: frozenset[tuple[frozenset[str], frozenset[str]]]) -> frozenset[str]:
        return frozenset(self._usable).intersection(*(tier - unable for tier, unable in options))

    def _read_options(self, address: str) -> tuple[Tiers, frozenset[str]]:
        """Return the candidates for a VIP, and the nodes that cannot serve it now."""
        report = self._reports.get(address, SpeakerVip(address))
        unable = report.unable
        # Many VIPs have the same large set, so it is copied only if a node is added.
        if not self._without_interface[address] <= unable:
            unable |= self._without_interface[address]
        return _find_tiers(report), unable


def _read_reports(cluster: ClusterState) -> tuple[dict[str, SpeakerVip], dict[str, set[str]]]:
    """Return for each VIP one speaker's report, and the nodes that have no working interface for it."""
    reports: dict[str, SpeakerVip] = {}
    without_interface: dict[str, set[str]] = defaultdict(set)
    for node, document in cluster.speaker_reports.items():
        for report in document.vips:
            reports[report.address] = report
            if not report.has_interface:
                without_interface[report.address].add(node)
    return reports, without_interface


def _find_tiers(report: SpeakerVip) -> Tiers:
    """Return a VIP's candidates in sets of equally preferred nodes, the best set first.

    The result is () if MetalLB's hash alone elects the owner.  Such a VIP cannot be moved.
    """
    if report.tiers and isinstance(report.candidates, Candidates):
        return report.candidates.tiers  # this lazy list has the sets already
    # Otherwise the candidates are a flat list, and `report.tiers` has the size of each set.
    ends = zip(report.tiers, accumulate(report.tiers), strict=True)
    return tuple(frozenset(report.candidates[end - size : end]) for size, end in ends)


def plan_rebalancing(
    cluster: ClusterState, vips: Iterable[VipLine], nodes: Iterable[NodeLine]
) -> tuple[Relocation, ...]:
    """Return the moves that spread the VIPs evenly over all nodes that work.

    A VIP counts if it is healthy, or if only its owner responds for it and no other node has confirmed that.
    A node's own address cannot move.
    """
    owners = {
        vip.address: vip.owner
        for vip in vips
        if not vip.is_node_address
        if vip.owner and (vip.health == "ok" or (vip.health == "unknown" and vip.answering == (vip.owner,)))
    }
    usable = {node.name for node in nodes if node.is_reached_by_all and not node.draining}
    return find_moves(cluster, owners, usable)
