"""Elects the owner of a VIP among its candidates.  Speakers and the command `crier` use it.

`ranking.py` orders the nodes, and this module decides whether the owner gives way to the first of them.
`speaker/dataplane/ownership/decision.py` decides how the VIP moves to that node.

The *owner* is the node that gets the packets for the VIP.  The *candidates* are the nodes that may own it,
best first, and a *tier* is a group of equally preferred ones.  The VIP's *record* is the value in gossip that
names its present owner.  `network_id` identifies the VIP's LAN.

A move resets connections, so an owner that works stays, unless a better tier has a node without a doubt.
With the candidates (node-1, node-2, node-3) and the tiers (2, 1):

    recorded owner    state                                  result
    node-2            all nodes work                         node-2, although node-1 comes first
    node-2            node-2 is down                         node-1
    node-3            node-1 has returned, and is healthy    node-1, which is in the better tier
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from itertools import chain, takewhile
from typing import Final, NamedTuple, Protocol

from crier.election.move_causes import MoveCause
from crier.election.ranking import (
    ClusterFacts,
    Doubt,
    RankedNode,
    Reason,
    VipFacts,
    find_worst,
    rank_nodes,
    split_into_tiers,
)

_FAILED_TESTS: Final = Reason.FAILS_TESTS, Reason.MUST_LEAVE


class _Judgement(Protocol):
    @property
    def can_serve(self) -> bool | None:
        """True if the node can serve, False if it cannot, and None if that is not known yet."""


class Nodes(Protocol):
    """The state of the nodes in the network `network_id`.  See `speaker.ipc.availability.Availability`."""

    @property
    def hung(self) -> AbstractSet[str]:
        """The nodes whose kernel replies, but whose programs seem to stand still."""

    def find_doubts(self, network_id: int) -> Mapping[str, Doubt]:
        """Return the worst doubt about each node that has any."""

    def is_reachable(self, node: str) -> bool:
        """Return whether the node's speaker runs."""

    def can_get_packets(self, node: str, network_id: int) -> bool:
        """Return whether the node can get the packets for a VIP, even if its speaker is restarting."""

    def can_respond(self, node: str, network_id: int) -> bool:
        """Return whether the node's speaker runs, and can reply to ARP and NDP on this LAN."""

    def check_serving(self, node: str, network_id: int) -> _Judgement:
        """Return the result of the node's health checks, of kube-proxy and of the LAN."""


class Choice(NamedTuple):
    """The node that should own a VIP."""

    node: str
    reason: str
    """A `Reason`."""
    until: float = 0.0
    """The Unix time at which the reason ends; 0 if that is not known."""
    cause: MoveCause | None = None
    """Why the VIP leaves its former owner; None if it stays, or is new."""


def find_owner(
    nodes: Nodes,
    vip: VipFacts,
    network_id: int = 0,
    recorded_owner: str | None = None,
    *,
    obeys_placement: bool = False,
    must_leave: MoveCause | None = None,
    only_pod_node: str = "",
) -> Choice | None:
    """Return the node that should own a VIP; None if no candidate can respond for it.

    If the VIP has no tiers, MetalLB's election applies: the first available candidate owns the VIP.
    `recorded_owner`: the node in the VIP's record, or None without a record.
    `obeys_placement`: True if the placed node shall replace a working owner, even despite a doubt.
    `must_leave`: the cause if a verdict takes the VIP from its owner.
    `only_pod_node`: the node that has all ready pods.  If it hangs, no other node could serve better.
    """
    election = _Election(nodes, vip, network_id, recorded_owner)
    owner = election.find_living_owner()
    if owner == only_pod_node and owner in nodes.hung:
        return Choice(owner, Reason.READY_POD)
    if not vip.tiers:
        available = (name for name in vip.candidates if name == owner or election.can_take(name))
        first = _elect_as_metallb(nodes, available)
        cause = None if first == recorded_owner else election.explain_loss() or MoveCause.HASH
        return Choice(first, Reason.HASH, cause=cause) if first else None
    if owner is None:
        best = next(election.rank(), None)
        return _choose(best, election.explain_loss()) if best else None
    if obeys_placement and owner != vip.placed_on and election.may_obey_placement():
        return Choice(vip.placed_on, Reason.PLACED, cause=MoveCause.PLACED)
    if cause := must_leave or election.explain_loss():
        return election.replace_failing(owner, cause)
    return election.keep_or_prefer(owner)


def _choose(node: RankedNode, cause: MoveCause | None) -> Choice:
    return Choice(node.name, node.reason, node.until, cause)


class _Election(NamedTuple):
    """The steps of `find_owner` for one VIP."""

    nodes: Nodes
    vip: VipFacts
    network_id: int
    recorded_owner: str | None

    def _can_serve(self, name: str) -> bool | None:
        return self.nodes.check_serving(name, self.network_id).can_serve

    def can_take(self, name: str) -> bool:
        # A node whose speaker is restarting still gets packets, but cannot send gratuitous ARP.  So it cannot
        # take a VIP over.  Without a record, however, it may already be the owner, and stays eligible.
        is_eligible = self.nodes.can_get_packets if self.recorded_owner is None else self.nodes.can_respond
        return is_eligible(name, self.network_id)

    def rank(self) -> Iterator[RankedNode]:
        return rank_nodes(self.vip, ClusterFacts(self.nodes.find_doubts(self.network_id), self.can_take))

    def find_living_owner(self) -> str | None:
        """Return the owner if it still gets packets, and still is a candidate."""
        owner = self.recorded_owner
        # After a restart of all speakers, the placed node has the VIP, whatever has happened to that node.
        if owner is None and self.vip.tiers and self._can_serve(self.vip.placed_on):
            owner = self.vip.placed_on
        is_alive = owner and self.nodes.can_get_packets(owner, self.network_id)
        return owner if is_alive and owner in self.vip.candidates else None

    def explain_loss(self) -> MoveCause | None:
        """Return why the former owner cannot keep the VIP; None if it can, or there was none."""
        if not (former := self.recorded_owner or self.vip.placed_on):
            return None
        if not self.nodes.is_reachable(former) and not self.nodes.can_get_packets(former, self.network_id):
            return MoveCause.OWNER_FAILED
        if former not in self.vip.candidates:
            return MoveCause.NO_CANDIDATE
        return MoveCause.UNHEALTHY if self._can_serve(former) is False else None

    def may_obey_placement(self) -> bool:
        """Return whether the placed node serves the VIP, and no preference would draw the VIP on at once."""
        placed_on = self.vip.placed_on
        if placed_on not in self.vip.candidates or not self.nodes.can_respond(placed_on, self.network_id):
            return False
        has_failed = any(each.name == placed_on and each.reason in _FAILED_TESTS for each in self.vip.doubts)
        return (
            bool(self._can_serve(placed_on))
            and not has_failed
            and self.keep_or_prefer(placed_on).node == placed_on
        )

    def replace_failing(self, owner: str, cause: MoveCause) -> Choice:
        """Return the first node that is known to do better.  Any other move resets connections in vain."""
        doubt = find_worst(self.vip.doubts).get(owner) if self._can_serve(owner) is not False else None
        doubt = doubt or Doubt(owner, Reason.UNHEALTHY)
        better = (
            each for each in self.rank() if each.severity < doubt.severity and self._can_serve(each.name)
        )
        return _choose(best, cause) if (best := next(better, None)) else _choose(doubt, None)

    def keep_or_prefer(self, owner: str) -> Choice:
        """Return the working owner, unless a better tier has a node without a doubt."""
        stays = Choice(owner, Reason.PLACED if owner == self.vip.placed_on else Reason.STAYS)
        tiers = split_into_tiers(self.vip.candidates, self.vip.tiers)
        if not (preferred := set(chain(*takewhile(lambda tier: owner not in tier, tiers)))):
            return stays
        best = next((each for each in self.rank() if each.name in preferred), None)
        if best is None:
            return stays
        # A node that has given the VIP up without the API server may have chosen a less preferred successor.
        holds = [each for each in self.vip.doubts if each.reason == Reason.MUST_LEAVE]
        if obstacles := [best, *holds] if best.severity else holds:
            ends = [each.until for each in obstacles]
            return Choice(owner, Reason.WAITS, max(ends) if all(ends) else 0.0)
        return _choose(best, MoveCause.PREFERRED)


def _elect_as_metallb(nodes: Nodes, available: Iterable[str]) -> str | None:
    """Return the first node, but a hung one only if there is no other.

    MetalLB's speakers have no health checks, and all speakers must elect the same node.  While one of them
    runs, no node counts as hung.
    """
    first_hung = None
    for name in available:
        if name not in nodes.hung:
            return name
        first_hung = first_hung or name
    return first_hung


def find_only_node(names: Collection[str]) -> str:
    """Return the name if there is exactly one, as for `only_pod_node`; otherwise ""."""
    return next(iter(names)) if len(names) == 1 else ""
