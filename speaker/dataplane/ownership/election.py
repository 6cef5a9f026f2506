"""Tracks which speakers and nodes work, and elects the node that should own a VIP.

A VIP's *candidates* are the nodes that may own it, best first.  A *tier* is a group of equally preferred
candidates.  A VIP's *record* is a versioned value in gossip that names its *owner*, the node that gets the
packets, and its *responder*, the speaker that replies to ARP for it.  A node is *away* if its kernel still
replies to ARP while its speaker is down; it keeps its VIPs then.  A takeover is *provisional* while this node
may itself be the one that is cut off.  A *network ID* is a hash of the interfaces and subnets that a VIP
uses, so it identifies the VIP's LAN.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from itertools import islice
from typing import Final

from msgspec import Struct

from crier.election.owner import find_owner, find_speaker
from crier.ops.text import some
from speaker.dataplane.l2.links import Interfaces
from speaker.dataplane.ownership.lan_activity import LanActivity
from speaker.dataplane.ownership.partitions import CONVERGENCE_TIME, NodeHistory, is_on_lan
from speaker.dataplane.ownership.provisional import ProvisionalTakeovers
from speaker.dataplane.ownership.state import VipState
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER
from speaker.dataplane.peers.metadata import Ability
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.connectivity import Connectivity, Side
from speaker.ipc.messages import Vip

WITNESSES: Final = 10
"""Number of speakers that look after a VIP: they check it after a move, and remind the speaker that must act.
"""


class MembershipChange(Struct, frozen=True):
    """The difference between two states of the gossip members, as sets of names."""

    lost: AbstractSet[str]
    returned: AbstractSet[str]
    other_interfaces: AbstractSet[str]
    """Nodes whose working interfaces have changed."""
    silent: AbstractSet[str]
    """Away nodes whose kernel has stopped replying, so that they lose their VIPs."""
    other_results: AbstractSet[str] = frozenset()
    """Nodes whose tests of kube-proxy or of the LAN have changed their result."""
    forgotten: AbstractSet[str] = frozenset()
    """Dead members that gossip has removed, if this speaker no longer counts as cut off without them."""

    def __bool__(self) -> bool:
        return bool(self.worse or self.returned or self.other_results or self.forgotten)

    @property
    def why(self) -> str:
        """The change as a text for logs."""
        for text, names in (
            ("no answer from {}", self.lost),
            ("the speaker of {} is reachable", self.returned),
            ("no answer from the kernel of {}", self.silent),
            ("{} lost or gained an interface", self.other_interfaces),
            ("{} failed or passed a test of kube-proxy or of the LAN", self.other_results),
            ("gossip has removed {}", self.forgotten),
        ):
            if names:
                return text.format(some(sorted(names), most=5))
        return "nothing has changed"

    @property
    def worse(self) -> AbstractSet[str]:
        """The nodes that may have lost their VIPs."""
        return self.lost | self.silent | self.other_interfaces


class OwnerElection:
    """Holds this speaker's view of its peers, and finds the owner and the responder of a VIP in that view."""

    def __init__(self, me: str, *, membership: bool) -> None:
        """Start without peers.  If `membership` is False, gossip is disabled, and every candidate counts as
        reachable.
        """
        self.me = me
        self.membership = membership
        self.leaving = False
        """True if this speaker is about to stop.  Then it takes no further VIP."""
        self.staying = False
        """True if this node keeps its VIPs while `leaving` is True."""
        self.preferred_successors: Mapping[str, str] = {}
        """For some VIPs, the node on which the controller would place them next, such as that of the pods."""
        self.provisional = ProvisionalTakeovers()
        self.lan_activity = LanActivity()
        """Shows whether frames still arrive while this speaker reaches no peer."""
        self.peers = PeerView(frozenset({me}) if membership else None)
        self.history = NodeHistory(me)
        """When this speaker lost and regained each node."""
        self._last_takeover: tuple[str | None, Interfaces] = None, None
        """The node from which this node last took a VIP over, and the interfaces of that VIP."""
        self._isolated_until = LONG_AGO
        """See `stays_out_until`."""

    def update(self, peers: PeerView, now: float) -> MembershipChange:
        """Store a new view of the peers, and return how it differs from the last view."""
        before = self.peers
        none: frozenset[str] = frozenset()
        # None: gossip is disabled, so nothing ever changes.
        if before.reachable is None or peers.reachable is None:
            return MembershipChange(none, none, none, none)
        lost, returned = before.reachable - peers.reachable, peers.reachable - before.reachable
        was_away, away = before.away_macs.keys(), peers.away_macs.keys()
        # `away_macs` has the local interfaces on which each away node replies.  Here they have changed.
        other_lans = {name for name in away if before.away_macs.get(name) != peers.away_macs[name]}
        for name in lost | returned | (was_away - away) | other_lans:
            interfaces = peers.away_macs.get(name, ())
            self.history.note(name, now, speaker_runs=name in peers.reachable, interfaces=interfaces)
        self._update_isolation(peers.connectivity, now, has_grown=bool(returned))
        self._set(peers)
        # This speaker has just lost its last peer.
        if (lost or was_away - away) and peers.reachable == {self.me}:
            self.lan_activity.start(now)
        # Without a new decision, no speaker would respond for the VIPs that this speaker has stayed out of.
        may_take_more = _is_cut_off(before.connectivity) and not _is_cut_off(peers.connectivity)
        return MembershipChange(
            lost=lost,
            returned=returned,
            # `unable` has the network IDs for which each node has no working interface.
            other_interfaces={name for name, _ in before.unable.items() ^ peers.unable.items()},
            silent=was_away - away - returned,
            other_results=peers.list_other_results(before),
            forgotten=before.abilities.keys() - peers.abilities.keys() if may_take_more else none,
        )

    def _update_isolation(self, connectivity: Connectivity, now: float, *, has_grown: bool) -> None:
        """Block takeovers while this speaker is alone in a large cluster, and while its peers return."""
        if connectivity.is_large and connectivity.side is Side.ALONE:
            self._isolated_until = NEVER
        elif now < self._isolated_until and (has_grown or not connectivity.is_large):
            # Peers return one by one.  This speaker must not take the VIPs of the peers that are still
            # missing.
            self._isolated_until = now + CONVERGENCE_TIME

    def leave(self, *, staying: bool) -> None:
        """Let this speaker take no further VIP.  `staying`: True if its node keeps its VIPs."""
        self.leaving, self.staying = True, staying
        self._set(self.peers)

    def _set(self, peers: PeerView) -> None:
        """Store the view.  If this speaker is leaving, it appears there as stopping, and its node perhaps as
        away.
        """
        if self.leaving:
            peers = replace(
                peers, stopping=self.me, away=peers.away | {self.me} if self.staying else peers.away
            )
        self.peers = peers

    def note_takeover(self, address: str, node: str, interfaces: Interfaces, now: float) -> None:
        """Note that this node takes a VIP over from a node that it does not reach."""
        self._last_takeover = node, interfaces
        self.provisional.add(address, now)

    def had_majority(self, now: float) -> bool:
        """Return whether this speaker is on the larger side, if a partition has caused its last takeover."""
        node, interfaces = self._last_takeover
        return self.history.count_side(self.peers.abilities, node, interfaces, now).side is Side.MAJORITY

    def can(self, speaker: str, ability: Ability) -> bool:
        return ability in self.peers.abilities.get(speaker, Ability(0))

    def has_returned(self, node: str, now: float, interfaces: Interfaces = None) -> bool:
        """Return whether a node has come back on these interfaces only a moment ago, or does not work."""
        return self.history.find_gap(node, interfaces).is_recent(now)

    def can_respond(self, speaker: str, vip: Vip) -> bool:
        """Return whether a speaker runs, and an interface of its node works for the VIP."""
        return self.peers.can_respond(speaker, vip.network_id)

    def reaches(self, node: str, vip: Vip, interfaces: Interfaces) -> bool:
        """Return whether a node's speaker can respond for the VIP, or its kernel replies on `interfaces`."""
        if not self.peers.works(node, vip.network_id):
            return False
        return node not in self.peers.away or is_on_lan(self.peers.away_macs.get(node, ()), interfaces)

    def choose_entry(self, entries: tuple[Vip, ...]) -> Vip:
        """Return the entry whose candidates count.  Services that share a VIP may differ in them.

        The first entry for which some speaker can respond is chosen.
        """
        if len(entries) == 1:
            return entries[0]
        return next(filter(self.find_speaker, entries), entries[0])

    def has_interface(self, entries: Iterable[Vip]) -> bool:
        """Return whether an interface of this node works for one of these entries."""
        return any(self.peers.has_interface(self.me, entry.network_id) for entry in entries)

    def list_speakers(self, vip: Vip, without: str | None = None) -> Iterator[str]:
        """Yield the candidates whose speaker can respond for the VIP."""
        return (name for name in vip.candidates if name != without and self.can_respond(name, vip))

    def stays_out_until(self, vip: Vip) -> float:
        """Return the time before which this speaker must not take a VIP, because it is cut off from a large
        cluster.

        After the partition, each VIP that it took would have a split brain, and cost a broadcast.  While this
        speaker reaches less than a tenth of the cluster, it takes only the VIPs for which it is among the
        first `WITNESSES` candidates.  While it reaches no peer, it takes no VIP, until a moment after the
        last peer has returned.
        """
        is_left_out = _is_cut_off(self.peers.connectivity) and self.me not in vip.candidates[:WITNESSES]
        return NEVER if is_left_out else self._isolated_until

    def is_witness(self, vip: Vip) -> bool:
        """Return whether this speaker is one of the `WITNESSES` of a VIP.  In a small cluster, all are."""
        is_small = len(self.peers.reachable or ()) <= WITNESSES
        return self.stays_out_until(vip) < NEVER and (
            is_small or self.me in islice(self.list_speakers(vip), WITNESSES)
        )

    def find_speaker(self, vip: Vip, without: str | None = None) -> str | None:
        """Return the candidate whose speaker should respond for the VIP; None if none can."""
        if not vip.tiers:  # without tiers, the election is MetalLB's, which ignores the nodes' health checks
            return next(self.list_speakers(vip, without), None)
        others = (name for name in vip.candidates if name != without)
        return find_speaker(self.peers, others, vip.network_id)

    def find_successor(self, vip: Vip) -> str | None:
        """Return the candidate that gets a VIP because this speaker stops; None if there is none."""
        preferred = self.preferred_successors.get(vip.address)
        if preferred and vip.tiers and preferred in vip.candidates and self.can_respond(preferred, vip):
            return preferred
        return self.find_speaker(vip)

    def find_desired_node(self, state: VipState) -> str | None:
        """Return the node that should own a VIP; None if none can.

        Normally the owner in the record keeps the VIP.  The first candidate replaces it in two cases: the
        controller has made another node the first candidate since the takeover, or this node's takeover is
        only provisional.
        """
        vip, node = state.entry, state.record.node if state.record is not None else None
        prefer_first = vip.candidates[0] != state.first_candidate_at_takeover or (
            node == self.me and state.address in self.provisional
        )
        return find_owner(
            self.peers, vip.candidates, vip.network_id, vip.tiers, node, prefer_first=prefer_first
        )


def _is_cut_off(connectivity: Connectivity) -> bool:
    """Return whether this node reaches so few of a large cluster that the fault is probably its own."""
    return connectivity.is_large and connectivity.side in (Side.FEW, Side.ALONE)
