"""Decides whether this speaker responds to ARP and NDP for one VIP.  Changes nothing, and does no I/O.

After each event that concerns the VIP, `machine.py` calls `collect_facts` and then `decide`, and acts on the
result.  The rules assume that all speakers keep records; `metallb_speakers.py` adapts them to MetalLB's.

The VIP's *record*, which the speakers share by gossip, names its *owner*, the node that gets the packets, and
its *responder*, the speaker that replies to ARP.  The highest version wins.  The *candidates* are the nodes
that may own the VIP, best first.  With the candidates node-1, node-2 and node-3, and node-1 in the record:

    node-1                           node-2 decides   node-3 decides
    responds                         FOLLOW           FOLLOW
    is *away*: its speaker is down   STAND_IN         AWAIT_TURN
    has failed                       RESPOND          AWAIT_TURN; after 0.5 s without a new record, RESPOND
    hands the VIP over to node-2     RESPOND          FOLLOW

node-3 waits for its *turn* and not forever, because node-2 may know another order of the candidates, and wait
for node-3.  If node-1 is away and no candidate's speaker runs, any other speaker on its LAN stands in.

A speaker cannot tell a partition from a failure, so each side gets an owner.  Afterwards, each of the two has
a *rival*.  The one with the lower record stops, unless its side has won (`_wins_partition`).  Then it
*reasserts* its ownership with a record above both.
"""

from __future__ import annotations

from enum import Enum
from itertools import islice
from typing import Final

import msgspec

from crier.election.owner import Choice
from speaker.dataplane.ownership.conflicts import PROBES
from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.election import WITNESSES, OwnerElection
from speaker.dataplane.ownership.partitions import CONVERGENCE_TIME
from speaker.dataplane.ownership.record import NO_RECORD, Record
from speaker.dataplane.ownership.state import (
    Cause,
    HandingOver,
    Idle,
    InUse,
    Probing,
    Responding,
    Trigger,
    VipState,
)
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER
from speaker.ipc.connectivity import Side

TURN_TIMEOUT: Final = 0.5
"""Seconds after a failure in which the first candidate must respond.  Then it is the second candidate's turn,
and so on.  Turns are needed because speakers may know different orders of the candidates.
"""
SLOW_START_TIME: Final = 5.0
"""Seconds that the first candidate gets for VIPs without a record if it may be starting, or if they are more
than `FEW_NEW_VIPS`, so that their probes wait for its budget of frames.
"""
FEW_NEW_VIPS: Final = 2
STAND_IN_TURN_TIMEOUT: Final = 0.05
"""The same among speakers that are no candidates, and can only stand in.  They do not know which of them are
on the VIP's LAN.  Their turns can be short, because two stand-ins give the same replies.
"""


class Result(Enum):
    """The result of `decide`.  The values label the diagram in `docs/internals/failover.md`."""

    FOLLOW = "follow"
    """A peer responds."""
    STAY_OUT = "stay out"
    """This speaker must not respond."""
    AWAIT_TURN = "await turn"
    """A peer should respond, but does not seem to.  The peer has some more time."""
    AWAIT_RECORD = "await record"
    """It is this speaker's turn, but a peer's record may still be on its way."""
    PROBE = "probe"
    """Send ARP probes, to detect another host with the address."""
    YIELD = "yield"
    """Leave the address to the host that has it."""
    RESPOND = "respond"
    """Respond with this node's MAC address."""
    STAND_IN = "stand in"
    """Respond with the MAC address of the owner, whose speaker is away."""
    REASSERT = "reassert"
    """Keep responding, and outbid the record that says otherwise."""
    HAND_OVER = "hand over"
    """Respond until a peer does."""
    RELEASE = "release"
    """Write a record which says that this speaker does not respond."""
    ASSIGN = "assign"
    """Write the record on behalf of the owner's speaker."""


class Decision(msgspec.Struct, frozen=True, gc=False):
    """What this speaker should do about a VIP, and why."""

    result: Result
    owner: str | None
    """The node that has the VIP, or will have it soon; None if this speaker knows none."""
    why: str
    until: float = NEVER
    """When the decision expires, even if nothing happens."""
    successor: str | None = None
    """In a handover, the peer that is asked by gossip to respond for the VIP."""


class Facts(msgspec.Struct, kw_only=True, gc=False):
    """The input of `decide`.  Facts that cannot matter keep their defaults."""

    me: str
    has_joined: bool
    """False while this speaker starts: until it has reached a peer, or has waited long enough for one."""
    awaits_records_until: float = LONG_AGO
    """Until when peers may still send their records to this speaker, which has just started."""
    stays_out_until: float
    """The time before which this speaker takes no VIP, because it may itself be cut off."""
    may_start: bool
    """True if this speaker is a candidate, knows its rivals, `can_send` on the LAN, and is not stopping."""
    can_send: bool
    """False if this node has no interface for the VIP, or if its kernel responds because it has the address.
    """
    is_stopping: bool
    node_stays: bool
    """True if this speaker is about to stop, and its node keeps the VIPs."""

    record: Record
    """The highest record.  Its version is 0 if there is none."""
    needs_probes: bool = False
    """True if no speaker has used the address, and another host that ARP probes find with it may keep it.
    Or if it is a peer's turn first, which may have found such a host.
    """
    owner_works: bool
    """True if the owner in the record can get the packets."""
    owner_runs: bool
    """True if the owner's speaker can respond."""
    awaits_owner: bool = False
    """True if the owner is in a hiccup, and has all ready pods, or sessions that a move would break."""
    responder_runs: bool
    """True if the responder in the record is a peer, and can respond."""
    responder_runs_until: float = NEVER
    """Until when `responder_runs` holds.  It is finite if the responder has sent a message, but gossip still
    lists it as unreachable.
    """

    choice: Choice | None = None
    """The result of the election, with its reason."""
    desired_node: str | None = None
    """The node that should have the VIP."""
    desired_node_is_away: bool = False
    """True if the desired node works without its speaker."""
    desired_node_is_on_lan: bool = False
    """True if the desired node is away, and its kernel replies on one of the VIP's interfaces."""
    elected_speaker: str | None = None
    """The speaker that should respond."""
    turn: int = 0
    """Number of peers that get the chance to respond before this speaker."""
    turn_delay: float = 0.0
    """Seconds until the turns begin.  Without a record, the first speaker may still be probing."""
    has_better_node: bool = False
    """True if this node is doubtful, and another one should replace the failed owner."""
    may_stand_in: bool = False
    """True if the owner is away on this node's LAN, and no candidate's speaker can stand in."""
    is_only_candidate: bool = False
    successor: str | None = None
    """The peer to which this speaker can hand the VIP over."""

    side: Side = Side.MAJORITY
    """The size of this speaker's side of a partition, which may have just ended; MAJORITY without one."""
    is_alone: bool = False
    """True if this speaker is alone, or was a moment ago, in a cluster of at least three.  Of two nodes, both
    are equally alone.
    """
    partitioned_at: float | None = None
    """When this speaker lost the record's responder, if that responder has returned only just now."""
    rival_was_alone: bool = False
    """True if the record's responder reached no peer during the partition."""
    had_lan_traffic: bool = False
    """True if this node received frames from the LAN during the partition, although its speaker was alone."""


# ------------------------------------------------------------------------------------------------- the rules


def decide(vip: VipState, facts: Facts, cause: Cause, now: float) -> Decision:
    """Return what this speaker should do about a VIP."""
    if not vip.is_responding:
        return _decide_while_not_responding(vip, facts, cause, now)
    # A handover ends without the successor's record: it has timed out, or the successor is MetalLB's speaker.
    if cause.trigger is Trigger.LET_GO:
        return Decision(Result.FOLLOW, facts.record.node if facts.responder_runs else vip.owner, cause.why)
    # This speaker responds, for its node or an away one, but the highest record says something else.
    if (facts.record.node, facts.record.speaker) != (vip.stand_in_for or facts.me, facts.me):
        return _resolve_split_brain(vip, facts, now)
    if facts.awaits_owner and not isinstance(vip.phase, HandingOver):
        return Decision(Result.STAND_IN if vip.stand_in_for else Result.RESPOND, facts.record.node, cause.why)
    return _decide_while_responding(facts, cause.why)


def _decide_while_not_responding(vip: VipState, facts: Facts, cause: Cause, now: float) -> Decision:
    record, why = facts.record, cause.why
    # The responder hands the VIP over to this speaker.
    if cause.trigger is Trigger.OFFER and facts.may_start:
        return Decision(Result.RESPOND, facts.me, why)
    if facts.responder_runs or facts.awaits_owner:
        # Even the first candidate waits for a handover.  Otherwise two nodes would respond.
        return Decision(Result.FOLLOW, record.node, why, facts.responder_runs_until)
    if facts.may_stand_in:
        if now < (turn_at := _find_turn(vip, facts.turn, now, STAND_IN_TURN_TIMEOUT)):
            return Decision(Result.AWAIT_TURN, record.node, why, turn_at)
        return _respond_or_stand_in(facts, why)
    if record.speaker == facts.me:
        return _resume(vip, facts, cause, now)
    if now < facts.stays_out_until:
        # A node that is cut off from a large cluster would take all VIPs, and cause a split brain for each.
        return Decision(Result.STAY_OUT, None, why, facts.stays_out_until)
    if not facts.may_start:
        return Decision(Result.STAY_OUT, facts.desired_node, why)
    # The first speaker may know another order of the candidates.  Then each would wait for the other.
    turn_at = _find_turn(vip, facts.turn, now) + facts.turn_delay
    if facts.elected_speaker != facts.me and now < turn_at:
        return Decision(Result.AWAIT_TURN, facts.desired_node, why, turn_at)
    return _take_turn(vip, facts, cause, now)


def _resume(vip: VipState, facts: Facts, cause: Cause, now: float) -> Decision:
    """Decide about a record that names this speaker as the responder, although it does not respond.

    The speaker has restarted, or the VIP had vanished.  Its peers wait for it.
    """
    if not facts.may_start:
        # Tell the peers to stop waiting.  But not while this speaker starts, because it may respond in a
        # moment; nor while it stops, because its node may keep the VIP.
        releases = facts.has_joined and not facts.is_stopping
        return Decision(Result.RELEASE if releases else Result.STAY_OUT, facts.desired_node, cause.why)
    if facts.record.node != facts.me and facts.owner_runs:
        # This speaker was a stand-in, and the owner's speaker is back.  Responding would move the VIP
        # needlessly.
        return Decision(Result.ASSIGN, facts.record.node, cause.why)
    return _take_turn(vip, facts, cause, now)


def _take_turn(vip: VipState, facts: Facts, cause: Cause, now: float) -> Decision:
    """Decide how this speaker starts, when no peer responds or is expected to."""
    respond = _respond_or_stand_in(facts, cause.why)
    if cause.trigger is Trigger.PROBES_ENDED:  # and no other host keeps the address
        return respond
    if cause.trigger is Trigger.NEW_ADDRESS:  # probably no speaker has responded for it yet
        return Decision(Result.PROBE, respond.owner, cause.why)
    # A change of the members must not take another host's address, or cut the probes short.
    if cause.trigger is Trigger.ADDRESS_IN_USE or isinstance(vip.phase, InUse):
        return Decision(Result.YIELD, respond.owner, cause.why)
    if isinstance(vip.phase, Probing):
        return Decision(Result.PROBE, respond.owner, cause.why)
    if now < facts.awaits_records_until and facts.record.node != facts.me:
        # This speaker has just started.  The owner in the record may work, or a record may be on its way.
        return Decision(Result.AWAIT_RECORD, respond.owner, cause.why, facts.awaits_records_until)
    return Decision(Result.PROBE, respond.owner, cause.why) if facts.needs_probes else respond


def _respond_or_stand_in(facts: Facts, why: str) -> Decision:
    """Stand in if the node that should own the VIP is away; otherwise take the VIP."""
    # The MAC address of a node on another LAN would send the clients to a host that is not there.
    if facts.desired_node_is_on_lan:
        why = f"the speaker of {facts.desired_node} is away, and its node lives"
        return Decision(Result.STAND_IN, facts.desired_node, why)
    return Decision(Result.RESPOND, facts.me, why)


def _decide_while_responding(facts: Facts, why: str) -> Decision:
    """Decide whether a responder with the highest record continues, hands the VIP over, or releases it."""
    if not facts.owner_works and facts.may_start and not facts.has_better_node:
        # This speaker stands in for a node that has failed.  Take over at once: no node gets the packets now.
        return Decision(Result.RESPOND, facts.me, why)
    is_useless_stand_in = facts.desired_node_is_away and not (facts.desired_node_is_on_lan or facts.may_start)
    if not facts.can_send or (is_useless_stand_in and not facts.is_stopping):
        return Decision(Result.RELEASE, facts.desired_node, why)  # a handover would only delay the successor
    if not facts.is_stopping and (facts.desired_node == facts.me or facts.desired_node_is_away):
        return _respond_or_stand_in(facts, why)
    if facts.node_stays:
        # This speaker stops, and its node keeps the VIP.  Query no successor, because that would move the
        # VIP.  The peers see by gossip that this speaker stops, and one will stand in.  Wait even if no peer
        # runs: one may just be starting, and must learn that this node keeps the VIP.
        return Decision(Result.HAND_OVER, facts.desired_node, why)
    if facts.successor is None:
        return Decision(Result.RELEASE, facts.desired_node, why)  # no peer could confirm a handover
    return Decision(Result.HAND_OVER, facts.desired_node, why, successor=facts.successor)


def _resolve_split_brain(vip: VipState, facts: Facts, now: float) -> Decision:
    """Decide what a responder does about a record that is higher than its own."""
    rival, node = facts.record.speaker, vip.stand_in_for or facts.me
    if rival == facts.me:
        return Decision(Result.REASSERT, node, "the record is from before this speaker's last start")
    if facts.is_only_candidate and facts.record.node == facts.me and facts.may_start:
        return Decision(Result.REASSERT, node, "this speaker needs no stand-in")
    if not facts.responder_runs:
        # The rival has failed again, or gossip has not noticed its return yet.  If this speaker stopped,
        # perhaps no speaker would respond.  If it reasserted at once, it could take the VIP from a working
        # rival.
        if now < (turn_at := _find_turn(vip, 1, now)):
            return Decision(Result.AWAIT_TURN, vip.owner, f"{rival} may return", turn_at)
        return Decision(Result.REASSERT, node, f"{rival} does not run")
    # A speaker that wanted to give the VIP away does not fight for it.
    has_offered = facts.is_stopping or (isinstance(vip.phase, HandingOver) and vip.phase.successor == rival)
    if not has_offered and _wins_partition(vip, facts, now):
        return Decision(Result.REASSERT, node, f"{rival} was cut off")
    return Decision(Result.FOLLOW, facts.record.node, f"{rival} answers", facts.responder_runs_until)


def _wins_partition(vip: VipState, facts: Facts, now: float) -> bool:
    """Return whether this speaker's side of a partition wins against that of the record's responder."""
    was_owner_before = facts.partitioned_at is not None and vip.written_at < facts.partitioned_at
    if facts.side is Side.ALONE:
        # A lone node wins only against another lone node.  And if no frame has reached it, it has probably
        # lost its cable, and its clients with it.
        return was_owner_before and facts.rival_was_alone and facts.had_lan_traffic
    if facts.record.was_alone:
        return True  # the rival had lost all its peers; this speaker need not have noticed that
    if facts.partitioned_at is None:
        return False  # no partition was seen: this speaker's process hung, or the rival stands in for it
    if now < vip.reasserted_at + CONVERGENCE_TIME:
        return False  # it has just reasserted; two sides that both count a majority would do so forever
    if facts.side is Side.HALF:
        return was_owner_before  # the former owner has served without interruption
    return facts.side is Side.MAJORITY


def _find_turn(vip: VipState, turn: int, now: float, timeout: float = TURN_TIMEOUT) -> float:
    """Return the time at which this speaker acts in place of the peer that it waits for.

    `turn`: the number of peers that get `timeout` each to act first, counted from the start of the wait.
    """
    return (now if vip.awaits_turn_since is None else vip.awaits_turn_since) + turn * timeout


# -------------------------------------------------------------------------------------- collecting the facts


def collect_facts(context: Context, vip: VipState, now: float) -> Facts:
    """Return the facts about a VIP."""
    election, record = context.election, vip.record or NO_RECORD
    me, peers, network_id = election.me, election.peers, vip.entry.network_id
    owner_works = peers.can_get_packets(record.node, network_id)
    has_other_responder = record.speaker not in ("", me)  # "" means that there is no responder
    is_worth_waiting = vip.entry.has_client_sessions or record.node == vip.entry.only_pod_node
    facts = Facts(
        me=me,
        has_joined=context.has_joined,
        stays_out_until=_find_end_of_block(context, vip, record),
        is_only_candidate=context.is_only_candidate(vip),
        may_start=context.may_start_responding(vip),
        can_send=vip.address not in context.node_addresses and election.has_interface(vip.entries),
        is_stopping=election.is_stopping,
        node_stays=election.node_stays and election.has_gossip,
        record=record,
        needs_probes=context.needs_probes(vip),
        owner_works=owner_works,
        owner_runs=peers.can_respond(record.node, network_id),
        awaits_owner=is_worth_waiting and _may_return_soon(context, vip, record.node),
        responder_runs=has_other_responder and peers.can_respond(record.speaker, network_id),
    )
    if has_other_responder and now < vip.responder_heard_at + TURN_TIMEOUT:
        # After a partition, the responder's record can arrive before gossip knows that the responder is back.
        facts.responder_runs, facts.responder_runs_until = True, vip.responder_heard_at + TURN_TIMEOUT
    # Skip the election if this speaker may not take the VIP anyway.  It reaches few peers then, so the search
    # for a working candidate would be slow.
    if vip.is_responding or record.speaker == me or now >= facts.stays_out_until:
        _add_election(facts, context, vip, election.choose_owner(vip))
        if vip.is_responding or (facts.may_start and not facts.responder_runs):
            _add_partition(facts, context, vip, now)
    if facts.may_start:
        facts.awaits_records_until = context.awaits_records_until
    return facts


def _may_return_soon(context: Context, vip: VipState, owner: str) -> bool:
    """Return whether nothing but a hiccup would cost the owner its VIP."""
    election = context.election
    if election.is_stopping or not election.is_in_hiccup(owner, vip.entry):
        return False
    interfaces = context.select_own_interfaces(vip)
    return owner in vip.entry.candidates and not election.reaches_on_lan(owner, vip.entry, interfaces)


def _find_end_of_block(context: Context, vip: VipState, record: Record) -> float:
    """Return the time before which this speaker must not start to respond.  Normally it is in the past."""
    election = context.election
    if context.is_only_candidate(vip):
        return LONG_AGO
    # A starting speaker has no list of members yet, so it must not replace an owner that only seems dead.
    if not context.has_joined and not election.peers.can_get_packets(record.node, vip.entry.network_id):
        return NEVER
    return election.takeover_blocked_until(vip.entry)


def _add_election(facts: Facts, context: Context, vip: VipState, choice: Choice | None) -> None:
    """Add which node should own the VIP, which speaker should respond, and this speaker's turn."""
    election = context.election
    facts.choice = choice
    facts.desired_node = desired_node = choice.node if choice else None
    if vip.is_responding and not facts.owner_works and desired_node not in (None, facts.me):
        facts.has_better_node = election.is_doubtful(facts.me, vip.entry)
    if desired_node is not None and desired_node in election.peers.away:
        facts.desired_node_is_away = True
        interfaces = context.select_own_interfaces(vip)
        facts.desired_node_is_on_lan = election.reaches_on_lan(desired_node, vip.entry, interfaces)
    desired_node_runs = desired_node is not None and election.can_respond(desired_node, vip.entry)
    facts.elected_speaker = desired_node if desired_node_runs else election.elect_speaker(vip.entry)
    if election.has_gossip:
        # The node of a stopping speaker may keep the VIP.  Then the successor is a stand-in on another node.
        facts.successor = election.find_successor(vip.entry) if election.is_stopping else desired_node
    if not (facts.responder_runs or vip.is_responding):
        _add_turn(facts, context, vip)


def _add_turn(facts: Facts, context: Context, vip: VipState) -> None:
    """Add when this speaker steps in for a missing responder: as a candidate, or only as a stand-in."""
    election = context.election
    if facts.may_start and facts.elected_speaker != facts.me:
        facts.turn = _count_turn(election, vip, facts.elected_speaker)
        if vip.record is None:
            facts.turn_delay, facts.needs_probes = _find_turn_delay(context, vip), context.probe_interval > 0
    elif facts.elected_speaker is None and facts.desired_node_is_on_lan:
        is_ready = facts.has_joined and facts.can_send and not facts.is_stopping
        is_recorded = facts.desired_node == facts.record.node
        facts.may_stand_in = is_ready and is_recorded and isinstance(vip.phase, Idle)
        facts.turn = election.count_speakers_after(facts.record.node)


def _find_turn_delay(context: Context, vip: VipState) -> float:
    """Return the seconds that the first speaker may need for a VIP without a record."""
    if not context.election.is_witness(vip.entry):
        return NEVER  # if another host keeps the address, all speakers of a large cluster would probe it
    is_quick = vip.probed_until > LONG_AGO and len(context.without_responder) <= FEW_NEW_VIPS
    return PROBES * context.probe_interval + (0.0 if is_quick else SLOW_START_TIME)


def _count_turn(election: OwnerElection, vip: VipState, first: str | None) -> int:
    """Return how many speakers get their turn before this speaker: `first`, and all better candidates."""
    running = tuple(islice(election.list_able_to_respond(vip.entry, without=first), WITNESSES))
    # To test each of 1,000 candidates would be slow.  So a speaker that is not among the first `WITNESSES`
    # (10) running ones counts all candidates before it, also the failed ones.
    queue = running if election.me in running else vip.entry.candidates
    return 1 + queue.index(election.me)


def _add_partition(facts: Facts, context: Context, vip: VipState, now: float) -> None:
    """Add what decides a split brain: this speaker's side of a partition, and when it lost the rival."""
    election, speaker = context.election, facts.record.speaker
    rival = speaker if vip.is_responding and speaker not in ("", facts.me) else None
    # After a partition, peers return one by one.  A speaker that was alone must go on saying so in the
    # records that it writes meanwhile.
    was_alone = facts.record.was_alone and speaker == facts.me
    reaches_no_peer = len(election.peers.reachable or ()) == 1  # `reachable` includes this speaker
    if rival is None and not was_alone and not reaches_no_peer:
        return
    phase = vip.phase
    interfaces = phase.interfaces if isinstance(phase, Responding) else context.select_own_interfaces(vip)
    sides = election.count_side(rival, interfaces, now)
    facts.side = sides.side
    facts.is_alone = sides.side is Side.ALONE and sides.seems_cut_off
    if rival is not None and (outage := election.history.find_last_outage(rival, interfaces)).is_recent(now):
        facts.partitioned_at = outage.began
        # Of two speakers, each was alone.
        facts.rival_was_alone = facts.record.was_alone or sides.known == 2
        # Frames from the LAN count only if they arrived while the rival was missing.
        facts.had_lan_traffic = outage.began < election.lan_activity.proven_at <= min(outage.ended, now)
