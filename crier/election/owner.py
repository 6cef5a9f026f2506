"""Elects the owner of a VIP among its candidates.  Speakers and the command `crier` use it.

`speaker/dataplane/ownership/decision.py` decides how the VIP moves to that node.

The *owner* is the node that gets the packets for the VIP.  The *candidates* are the nodes that may own it,
best first, and a *tier* is a group of equally preferred ones.  The VIP's *record* is the value in gossip that
names its present owner.  `network_id` identifies the VIP's LAN.

A move resets connections, so an owner that works stays, unless a node of a better tier can serve.  With the
candidates (node-1, node-2, node-3) and the tiers (2, 1):

    recorded owner    state                                  result
    node-2            all nodes work                         node-2, although node-1 comes first
    node-2            node-2 is down                         node-1
    node-3            node-1 has returned, and is healthy    node-1, which is in the better tier
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from typing import Protocol


class _Judgement(Protocol):
    @property
    def can_serve(self) -> bool | None:
        """True if the node can serve, False if it cannot, and None if that is not known yet."""


class Nodes(Protocol):
    """The state of the nodes in the network `network_id`.  See `speaker.ipc.availability.Availability`."""

    @property
    def hung(self) -> AbstractSet[str]:
        """The nodes whose kernel replies, but whose programs seem to stand still."""

    @property
    def flapping(self) -> AbstractSet[str]:
        """The nodes that keep failing."""

    def can_get_packets(self, node: str, network_id: int) -> bool:
        """Return whether the node can get the packets for a VIP, even if its speaker is restarting."""

    def can_respond(self, node: str, network_id: int) -> bool:
        """Return whether the node's speaker runs, and can reply to ARP and NDP on this LAN."""

    def check_serving(self, node: str, network_id: int) -> _Judgement:
        """Return the result of the node's health checks, of kube-proxy and of the LAN."""


def find_owner(
    nodes: Nodes,
    candidates: Sequence[str],
    network_id: int = 0,
    tiers: Sequence[int] = (),
    recorded_owner: str | None = None,
    *,
    prefer_first: bool = False,
    only_pod_node: str = "",
) -> str | None:
    """Return the node that should own a VIP; None if no candidate can respond for it.

    `tiers`: the sizes of the tiers, in the order of `candidates`.  If empty, MetalLB's election applies: the
    first available candidate owns the VIP.
    `recorded_owner`: the node in the VIP's record, or None without a record.  This node keeps the VIP, unless
    it cannot serve the VIP, or a node of a better tier can, and is not flapping.
    `prefer_first`: True if the first candidate shall replace a working owner, even if it is flapping.
    `only_pod_node`: the node that has all ready pods.  If it hangs, no other node could serve better.
    """
    owner = _find_living_owner(nodes, candidates, network_id, recorded_owner)
    # A node whose speaker is restarting still gets packets, but cannot send gratuitous ARP.  So it cannot
    # take a VIP over.  Without a record, however, it may already be the owner, and stays eligible.
    is_eligible = nodes.can_get_packets if recorded_owner is None else nodes.can_respond
    hangs_with_all_pods = owner == only_pod_node and owner in nodes.hung
    if hangs_with_all_pods:
        return owner
    if not tiers:
        available = (name for name in candidates if name == owner or is_eligible(name, network_id))
        return _elect_as_metallb(nodes, available)
    if prefer_first and owner and _find_healthy(nodes, candidates[:1], network_id, nodes.can_respond):
        return candidates[0]
    best = _elect_by_tier(nodes, split_into_tiers(candidates, tiers), network_id, owner, is_eligible)
    # If no node is known to be healthy, a move would reset connections for nothing.
    return best or owner or find_responding_candidate(nodes, candidates, network_id)


def _elect_by_tier(
    nodes: Nodes,
    tiers: Iterable[Sequence[str]],
    network_id: int,
    owner: str | None,
    is_eligible: Callable[[str, int], bool],
) -> str | None:
    """Return a node of the best tier in which one can serve.  Within that tier, the owner stays."""
    owner_works = owner is not None and not _has_failed_check(nodes, owner, network_id)
    held_down = nodes.flapping if owner_works else frozenset()
    for tier in tiers:
        if owner_works and owner in tier:
            return owner
        challengers = (name for name in tier if name not in held_down)
        if healthy := _find_healthy(nodes, challengers, network_id, is_eligible):
            return healthy
    return None


def _find_living_owner(
    nodes: Nodes, candidates: Sequence[str], network_id: int, recorded: str | None
) -> str | None:
    """Return the recorded owner if it still gets packets, and still is a candidate."""
    is_alive = recorded and nodes.can_get_packets(recorded, network_id)
    return recorded if is_alive and recorded in candidates else None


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


def _has_failed_check(nodes: Nodes, name: str, network_id: int) -> bool:
    """Return whether a node is known to be unhealthy.  One whose checks have no result yet is not."""
    return nodes.check_serving(name, network_id).can_serve is False


def _find_healthy(
    nodes: Nodes, names: Iterable[str], network_id: int, is_eligible: Callable[[str, int], bool]
) -> str | None:
    """Return the first eligible node that has passed its health checks."""
    for name in names:
        if is_eligible(name, network_id) and nodes.check_serving(name, network_id).can_serve:
            return name
    return None


def find_responding_candidate(nodes: Nodes, candidates: Iterable[str], network_id: int) -> str | None:
    """Return the first candidate whose speaker can respond, if possible on a healthy node.

    A health check can be wrong, so a node that has failed one is still better than no node.
    """
    first_unchecked = first_failed = None
    for name in candidates:
        if nodes.can_respond(name, network_id):
            can_serve = nodes.check_serving(name, network_id).can_serve
            if can_serve:
                return name
            if can_serve is None:
                first_unchecked = first_unchecked or name
            else:
                first_failed = first_failed or name
    return first_unchecked or first_failed


def split_into_tiers(candidates: Sequence[str], tiers: Sequence[int]) -> Iterator[Sequence[str]]:
    """Yield the tiers, given their sizes.  Candidates beyond these sizes form a last tier."""
    start = 0
    for size in (*tiers, len(candidates)):
        if tier := candidates[start : start + size]:
            yield tier
        start += size
