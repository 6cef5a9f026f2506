"""Tracks which speakers and nodes work, and elects the node that should own a VIP.  Does no I/O.

`Ownership` passes each new view of the gossip members to `update`, which says what has changed.  Each
decision about a VIP then asks `choose_owner` and `elect_speaker`.  No vote is needed:
speakers with the same view get the same result.

For example, 192.0.2.10 has the *candidates* node-1, node-2 and node-3: the nodes that may own it, best first.
Its *record*, which the speakers share by gossip, names node-1 as the owner.

    node-1                                        desired node   speaker that replies to ARP
    works                                         node-1         node-1
    is *away*: its kernel runs, its speaker not   node-1         node-2, with node-1's MAC address
    has failed                                    node-2         node-2
    returns after a pause (`pauses.py`)           node-1         node-1
    returns later, or after a reboot              node-2         node-2

The last line changes if node-1 is in a better *tier*, which is a group of equally preferred candidates, or if
the speakers elect as MetalLB does, without tiers.  Then node-1 gets the VIP back.

A VIP's `network_id` identifies its LAN.  An argument `interfaces` has this node's interfaces on that LAN;
None means all.  The view of the peers has three tests for a node on a LAN:

    has_interface    the node has not reported that its interfaces on this LAN have failed
    can_respond      `has_interface`, and its speaker is reachable and not stopping: it can reply for a VIP
    can_get_packets  `can_respond`, or `has_interface` and away
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from functools import lru_cache
from itertools import islice
from typing import Final

from msgspec import Struct

from crier.election.move_causes import MoveCause
from crier.election.owner import Choice, find_owner
from crier.election.ranking import ClusterFacts, Reason, rank_nodes
from crier.ops.text import short_list
from speaker.dataplane.l2.links import Interfaces
from speaker.dataplane.ownership import verdicts
from speaker.dataplane.ownership.lan_activity import LanActivity
from speaker.dataplane.ownership.partitions import CONVERGENCE_TIME, NodeHistory, is_on_lan
from speaker.dataplane.ownership.pauses import Pause, Pauses
from speaker.dataplane.ownership.provisional import ProvisionalTakeovers
from speaker.dataplane.ownership.state import Responding, VipState
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.availability import Serving
from speaker.ipc.connectivity import Connectivity, Side, find_majority
from speaker.ipc.messages import Vip
from speaker.ipc.verdicts import VerdictKind

WITNESSES: Final = 10
"""Number of running candidates that look after a VIP: they test its ARP replies, and remind the speaker that
must act.  If all speakers of a large cluster did, they would flood the LAN and that speaker.
"""


class MembershipChange(Struct, frozen=True):
    """The difference between two states of the gossip members, as sets of names."""

    lost: AbstractSet[str] = frozenset()
    """Speakers that are no longer reachable."""
    returned: AbstractSet[str] = frozenset()
    """Speakers that have become reachable."""
    interfaces_changed: AbstractSet[str] = frozenset()
    """Nodes whose working interfaces have changed."""
    no_longer_away: AbstractSet[str] = frozenset()
    """Away nodes that lose their VIPs."""
    kernel_silent: AbstractSet[str] = frozenset()
    """Those of them whose kernel is known to have stopped replying."""
    leaving: AbstractSet[str] = frozenset()
    """Those of them that are cordoned, not ready or being deleted."""
    hung: AbstractSet[str] = frozenset()
    """Away nodes that have begun to count as hung."""
    hiccup_over: AbstractSet[str] = frozenset()
    """Nodes whose speaker is still missing after their hiccup time."""
    doubts_changed: AbstractSet[str] = frozenset()
    """Nodes that have begun or ceased to be doubtful."""
    failed_check: AbstractSet[str] = frozenset()
    passed_check: AbstractSet[str] = frozenset()
    """Nodes that have begun or ceased to fail a test of kube-proxy or of the LAN."""
    forgotten: AbstractSet[str] = frozenset()
    """Dead members that gossip has removed.  They are listed only if this speaker reached too few of the
    cluster to take VIPs over, and reaches enough of the smaller cluster now.
    """

    def __bool__(self) -> bool:
        may_get_vips = self.returned or self.doubts_changed or self.passed_check
        return bool(self.may_have_lost_vips or may_get_vips or self.failed_check or self.forgotten)

    @property
    def why(self) -> str:
        """The change as a text for logs."""
        for text, names in (
            ("no answer from {}", self.lost),
            ("the speaker of {} is reachable", self.returned),
            ("the stand-in has ended: {} is cordoned, not ready or being deleted", self.leaving),
            ("no answer from the kernel of {}", self.kernel_silent),
            ("the stand-in has ended before the speaker of {} was back", self.no_longer_away),
            ("{}: " + Serving.HUNG.value, self.hung),
            ("no answer from {}", self.hiccup_over),
            ("{} lost or gained an interface", self.interfaces_changed),
            ("{} failed a health check", self.failed_check),
            ("{} passed a health check again", self.passed_check),
            ("the doubts about {} have changed", self.doubts_changed),
            ("gossip has removed {}", self.forgotten),
        ):
            if names:
                return text.format(short_list(sorted(names), most=5))
        return "nothing has changed"

    @property
    def may_have_lost_vips(self) -> AbstractSet[str]:
        return self.lost | self.no_longer_away | self.hung | self.hiccup_over | self.interfaces_changed


def _compare_views(me: str, before: PeerView, peers: PeerView) -> MembershipChange:
    reached_before, reached = before.reachable or frozenset(), peers.reachable or frozenset()
    returned = reached - reached_before
    no_longer_away = before.away_macs.keys() - peers.away_macs.keys()
    # `unable` has the network IDs for which each node has no working interface.
    interfaces_changed = {name for name, _ in before.unable.items() ^ peers.unable.items()}
    if before.own_link_hiccups != peers.own_link_hiccups:
        interfaces_changed.add(me)
    # The VIPs that this speaker was not allowed to take need a new decision, or they keep no responder.
    may_take_more = _reaches_few_peers(before.connectivity) and not _reaches_few_peers(peers.connectivity)
    return MembershipChange(
        lost=reached_before - reached,
        returned=returned,
        interfaces_changed=interfaces_changed,
        no_longer_away=no_longer_away - returned,
        kernel_silent=no_longer_away & (peers.in_hiccup | peers.down),
        leaving=no_longer_away & peers.leaving,
        hung=peers.hung - before.hung,
        hiccup_over=before.in_hiccup - peers.in_hiccup - reached,
        doubts_changed={doubt.name for doubt in {*before.doubts} ^ {*peers.doubts}},
        failed_check=peers.list_newly_failed(before),
        passed_check=before.list_newly_failed(peers),
        forgotten=before.crier_speakers - peers.crier_speakers if may_take_more else frozenset(),
    )


class OwnerElection:
    """Holds this speaker's view of its peers, and finds the owner and the responder of a VIP in that view."""

    def __init__(self, me: str, pauses: Pauses, *, has_gossip: bool) -> None:
        """Start without peers.  Without gossip, every candidate counts as reachable."""
        self.me = me
        self.has_gossip = has_gossip
        self.pauses = pauses
        self.is_stopping = False
        """True if this speaker is about to stop.  Then it takes no further VIP."""
        self.node_stays = False
        """True if this node keeps its VIPs although its speaker stops, as in an update."""
        self.preferred_successors: Mapping[str, str] = {}
        """For some VIPs, the node on which the controller would place them next, such as that of the pods."""
        self.provisional = ProvisionalTakeovers()
        """The VIPs that this node has taken over although it may itself be cut off.  They can fail back."""
        self.lan_activity = LanActivity()
        """Shows whether frames still arrive while this speaker reaches no peer."""
        self.peers = PeerView(frozenset({me}) if has_gossip else None)
        self.history = NodeHistory(me)
        """When this speaker lost and regained each node."""
        self._ended_stand_ins: AbstractSet[str] = frozenset()
        """The nodes that were away and have lost their VIPs, although their kernel may still reply."""
        self._last_taken_from: str | None = None
        self._last_takeover_interfaces: Interfaces = None
        self._takeovers_blocked_until = LONG_AGO
        """Infinity while this speaker is alone among over 50; then a time just after its peers' return."""

    def update(self, peers: PeerView, now: float) -> MembershipChange:
        """Store a new view of the peers, and return how it differs from the last view."""
        before = self.peers
        if before.reachable is None or peers.reachable is None:  # gossip is disabled
            return MembershipChange()
        change = _compare_views(self.me, before, peers)
        self._note_in_history(before, peers, change, now)
        changed = change.lost | change.returned | change.no_longer_away | change.interfaces_changed
        self.pauses.update(before, peers, sorted(changed - {self.me}), now)
        self._block_takeovers_while_alone(peers.connectivity, now, has_grown=bool(change.returned))
        self._store_view(peers)
        if peers.reachable == {self.me} and (change.lost or change.no_longer_away):
            self.lan_activity.start(now)
        self._note_ended_stand_ins(change, peers)
        return change

    def _note_in_history(
        self, before: PeerView, peers: PeerView, change: MembershipChange, now: float
    ) -> None:
        """Note each node whose speaker has come or gone, or whose kernel replies on other interfaces."""
        # `away_macs[node]` maps each local interface on which an away node replies to that node's MAC.
        replies_elsewhere = {
            name for name, macs in peers.away_macs.items() if before.away_macs.get(name) != macs
        }
        for name in change.lost | change.returned | change.no_longer_away | replies_elsewhere:
            interfaces = peers.away_macs.get(name, ())
            self.history.note(name, now, speaker_runs=name in (peers.reachable or ()), interfaces=interfaces)

    def _note_ended_stand_ins(self, change: MembershipChange, peers: PeerView) -> None:
        ended = change.leaving | (change.no_longer_away - change.kernel_silent)
        if ended or self._ended_stand_ins:
            known = (ended | self._ended_stand_ins) & peers.members.keys()
            self._ended_stand_ins = known - (peers.reachable or frozenset())

    def _block_takeovers_while_alone(
        self, connectivity: Connectivity, now: float, *, has_grown: bool
    ) -> None:
        """Block takeovers while this speaker is alone in a large cluster, and while its peers return."""
        if connectivity.is_large and connectivity.side is Side.ALONE:
            self._takeovers_blocked_until = NEVER
        elif now < self._takeovers_blocked_until and (has_grown or not connectivity.is_large):
            # Peers return one by one, within `CONVERGENCE_TIME`.  Do not take the VIPs of the last ones.
            self._takeovers_blocked_until = now + CONVERGENCE_TIME

    def leave(self, *, node_stays: bool) -> None:
        """Let this speaker take no further VIP.  `node_stays`: True if its node keeps its VIPs."""
        self.is_stopping, self.node_stays = True, node_stays
        self._store_view(self.peers)

    def _store_view(self, peers: PeerView) -> None:
        """Store the view.  A stopping speaker marks itself in it, so that it elects as its peers will."""
        if self.is_stopping:
            # `stopping` makes `can_respond` False for this node.  As an away node, it still gets packets.
            away = peers.away | {self.me} if self.node_stays else peers.away
            peers = replace(peers, stopping=self.me, away=away)
        self.peers = peers

    def note_takeover(self, address: str, node: str, interfaces: Interfaces, now: float) -> None:
        """Note that this node takes a VIP over from a node that it does not reach."""
        self._last_taken_from, self._last_takeover_interfaces = node, interfaces
        self.provisional.add(address, now)

    def had_majority(self, now: float) -> bool:
        """Return whether this speaker has the majority in the partition that caused its last takeover."""
        return (
            self.count_side(self._last_taken_from, self._last_takeover_interfaces, now).side is Side.MAJORITY
        )

    def has_majority_without(self, speaker: str) -> bool:
        """Return whether this speaker has lost that one, but still reaches the majority."""
        reached = self.peers.reachable or ()
        return speaker not in reached and len(reached) >= find_majority(self.peers.connectivity.known)

    def count_side(self, rival: str | None, interfaces: Interfaces, now: float) -> Connectivity:
        """Count the speakers on this side, and on both sides, of the partition that has cut `rival` off."""
        return self.history.count_side(self.peers.crier_speakers, rival, interfaces, now)

    def is_metallb(self, speaker: str) -> bool:
        """Return whether a speaker is not known to be Crier's.  It keeps no records, and ignores queries."""
        return speaker not in self.peers.crier_speakers

    def was_missing_recently(self, node: str, now: float, interfaces: Interfaces = None) -> bool:
        """Return whether a node was missing on these interfaces until a moment ago, or still is."""
        return self.history.find_last_outage(node, interfaces).is_recent(now)

    def can_respond(self, speaker: str, vip: Vip) -> bool:
        """Return whether a speaker runs, and an interface of its node works for the VIP."""
        return self.peers.can_respond(speaker, vip.network_id)

    def reaches_on_lan(self, node: str, vip: Vip, interfaces: Interfaces) -> bool:
        """Return whether a node's speaker can respond for the VIP, or its kernel replies on `interfaces`."""
        if not self.peers.can_get_packets(node, vip.network_id):
            return False
        return node not in self.peers.away or is_on_lan(self.peers.away_macs.get(node, ()), interfaces)

    def is_in_hiccup(self, node: str, vip: Vip) -> bool:
        """Return whether a peer has only just gone silent, or this node's link for the VIP."""
        if node == self.me:
            return vip.network_id in self.peers.own_link_hiccups
        return node in self.peers.in_hiccup

    def choose_entry(self, entries: tuple[Vip, ...]) -> Vip:
        """Return the `Vip` whose candidates count, if Services with different candidates share an address.

        `entries` are the `Vip`s of that address.  The first for which some speaker can respond is chosen.
        A fallback comes last, and not while a candidate is only away.
        """
        if len(entries) == 1:
            return entries[0]
        fallbacks = [each.fallback for each in entries if each.fallback]
        regular = [each for each in entries if each not in fallbacks]
        if any(self._has_away_candidate(each) for each in regular if fallbacks):
            fallbacks = []
        return next(filter(self.elect_speaker, (*regular, *fallbacks)), entries[0])

    def _has_away_candidate(self, vip: Vip) -> bool:
        away = (name for name in self.peers.away - self.peers.hung if name in vip.candidates)
        return any(self.peers.has_interface(name, vip.network_id) for name in away)

    def has_interface(self, entries: Iterable[Vip]) -> bool:
        """Return whether an interface of this node works for one of these entries."""
        return any(self.peers.has_interface(self.me, entry.network_id) for entry in entries)

    def list_able_to_respond(self, vip: Vip, without: str | None = None) -> Iterator[str]:
        """Yield the candidates whose speaker can respond for the VIP."""
        return (name for name in vip.candidates if name != without and self.can_respond(name, vip))

    def takeover_blocked_until(self, vip: Vip) -> float:
        """Return the time before which this speaker must not take a VIP over.  Normally it is in the past.

        A node that is cut off from 1,000 others sees them all fail.  If it took their VIPs, each would have
        two owners after the partition, and cost a broadcast.  So in a large cluster (over 50 speakers):

        - a speaker that reaches less than a tenth of the nodes takes only the VIPs of which it is one of the
          first `WITNESSES` candidates,
        - a speaker that reaches no peer takes no VIP, until a moment after the last peer has returned.
        """
        is_left_out = (
            _reaches_few_peers(self.peers.connectivity) and self.me not in vip.candidates[:WITNESSES]
        )
        return NEVER if is_left_out else self._takeovers_blocked_until

    def is_witness(self, vip: Vip) -> bool:
        """Return whether this speaker is one of the `WITNESSES` of a VIP.  In a small cluster, all are."""
        if self.takeover_blocked_until(vip) == NEVER:
            return False
        is_small = len(self.peers.reachable or ()) <= WITNESSES
        return is_small or self.me in islice(self.list_able_to_respond(vip), WITNESSES)

    def elect_speaker(self, vip: Vip, without: str | None = None) -> str | None:
        """Return the candidate whose speaker should respond for the VIP; None if none can."""
        if not vip.tiers:  # without tiers, the election is MetalLB's, which ignores the nodes' health checks
            return next(self.list_able_to_respond(vip, without), None)

        def can_take(name: str) -> bool:
            return name != without and self.can_respond(name, vip)

        cluster = ClusterFacts(self.peers.find_doubts(vip.network_id), can_take)
        return next((each.name for each in rank_nodes(vip.facts, cluster)), None)

    def is_doubtful(self, node: str, vip: Vip) -> bool:
        is_known = node in self.peers.find_doubts(vip.network_id) or any(
            each.name == node for each in vip.doubts
        )
        return is_known and bool(vip.tiers)

    def count_speakers_after(self, node: str) -> int:
        """Return how many running speakers lie between a node and this one, in the ring of their names."""
        names = _sort_names(frozenset(self.peers.reachable or (self.me,)))
        return (bisect_left(names, self.me) - bisect_right(names, node)) % len(names)

    def find_successor(self, vip: Vip) -> str | None:
        """Return the candidate that gets a VIP because this speaker stops; None if there is none."""
        preferred = self.preferred_successors.get(vip.address)
        if preferred and vip.tiers and preferred in vip.candidates and self.can_respond(preferred, vip):
            return preferred
        return self.elect_speaker(vip)

    def would_keep(self, vip: Vip) -> bool:
        """Return whether this node would remain the owner of a VIP that it has just taken over."""
        choice = find_owner(self.peers, vip.facts, vip.network_id, self.me)
        return choice is not None and choice.node == self.me

    def _find_pause(self, state: VipState, owner: str | None) -> Pause | None:
        """Return the pause of a VIP's placed node, if this node would have the VIP only until it is over."""
        vip = state.entry
        pause = self.pauses.find(vip.placement) if vip.tiers else None
        if pause is None or (owner == self.me and state.written_at < pause.began):  # it had the VIP before
            return None
        # A planned move would take the VIP from a cordoned node again.
        would_stay = vip.placement not in self.peers.leaving or vip.placement == vip.only_pod_node
        return pause if would_stay and pause.is_temporary(vip) else None

    def choose_owner(self, state: VipState) -> Choice | None:
        """Return the node that should own a VIP; None if none can.

        Normally the owner in the record keeps the VIP.  The placed node replaces it if the placement has
        changed since the takeover, if that node has only paused, or if this node was itself cut off.
        """
        vip, verdict = state.entry, state.verdict_on_owner
        must_leave = verdicts.find_cause(state)
        if (successor := verdicts.find_successor(state)) and self.can_respond(successor, vip):
            return Choice(successor, Reason.PASSED_TEST, cause=must_leave)
        peers = self.peers
        if verdict and verdict.kind is VerdictKind.SERVES and verdict.node in peers.crashed:
            peers = replace(peers, hung=peers.hung - {verdict.node})
        owner = state.record.node if state.record is not None else None
        has_new_placement = vip.placement != state.placement_at_takeover
        # Of two nodes, neither ever has a majority, and each takes the other for the one that flaps.
        may_be_own_fault = self.provisional.was_lan_silent or vip.placement not in self.peers.flapping
        is_provisional = owner == self.me and state.address in self.provisional and may_be_own_fault
        pause = self._find_pause(state, owner)
        returns = owner == self.me and pause is not None and pause.is_over
        choice = find_owner(
            peers,
            vip.facts,
            vip.network_id,
            owner,
            obeys_placement=has_new_placement or is_provisional or returns,
            must_leave=must_leave,
            only_pod_node=vip.only_pod_node,
        )
        if pause is not None and choice is not None and choice.node == self.me:
            return choice._replace(reason=Reason.TEMPORARY, until=0.0)
        return choice

    def explain_takeover(self, state: VipState, choice: Choice | None) -> str:
        """Return the `MoveCause` for which this node takes a VIP now; "" if it is the owner already."""
        former = state.record.node if state.record is not None else None
        if former == self.me:
            return state.phase.cause if isinstance(state.phase, Responding) else ""
        if choice is None or choice.cause is None:
            return self._explain_offer(state, former) if former else ""
        if choice.cause is not MoveCause.OWNER_FAILED:
            return choice.cause
        if former in self._ended_stand_ins:
            return MoveCause.STAND_IN_ENDED
        # In a cluster that boots, gossip does not know all nodes yet.
        is_known = (former or state.entry.placed_on) in self.peers.members
        return MoveCause.OWNER_FAILED if is_known else MoveCause.NO_SPEAKER

    def _explain_offer(self, state: VipState, former: str) -> MoveCause:
        """Return why a working owner hands a VIP over to this node although its placement has not changed."""
        was_owner = state.entry.placement == self.me and state.written_at > LONG_AGO
        return MoveCause.RETURNED if was_owner and former not in self.peers.leaving else MoveCause.HANDED_OVER


@lru_cache(maxsize=1)
def _sort_names(names: frozenset[str]) -> list[str]:
    return sorted(names)


def _reaches_few_peers(connectivity: Connectivity) -> bool:
    """Return whether this node reaches so few of a large cluster that the fault is probably its own."""
    return connectivity.is_large and connectivity.side in (Side.FEW, Side.ALONE)
