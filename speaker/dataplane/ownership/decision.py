"""Decides whether this speaker answers for a VIP.  `table` turns the result into a change of phase.

Theory of operation
-------------------

Each VIP has a *record*: the node that gets its packets, the speaker that answers for it, and a version.  A
speaker writes the next version when it begins to answer, and tells all others.  The highest record counts.
There is no vote, so the last node that works can still take all VIPs.

    the node in the record   the speaker in the record   what happens
    works                    runs                        It goes on, or hands the VIP over.  Others follow.
    works                    does not run                The first speaker that runs stands in for it.
    has failed, or is none                               The first speaker that runs takes the VIP over.

Speakers may disagree about which one is the first.  So each has a *turn*: if the first does not answer, the
second one does, and so on.  A speaker that must give a VIP away answers until the next one has written its
record.  So two speakers may answer for a moment, but a hand-over leaves no gap.

A speaker cannot tell a partition from a failure, so each side gets an owner.  When they meet, the one with
the lower record stops.  But if its side has won, it *insists*: it writes a record above both.

Any host can forge ARP and neighbor messages.  So no frame makes a speaker stop: only gossip does.

After each event, `machine` takes three steps:

1. `facts` collects what this speaker knows about its peers.
2. `decide` says what this speaker should do.  It changes nothing.
3. `table` gives the next phase, and the actions that lead there.  `actions` performs them.

`inputs` decides which frames, questions and timers count as an event.

These rules assume that all speakers keep records.  `without_records` is the adapter for those that do not.
"""

from __future__ import annotations

from enum import Enum

import msgspec

from speaker.dataplane.ownership.facts import NEXT_DELAY, Facts
from speaker.dataplane.ownership.partitions import SETTLED
from speaker.dataplane.ownership.record import NOBODY
from speaker.dataplane.ownership.state import (
    Decide,
    HandingOver,
    InUse,
    Probing,
    Trigger,
    VipState,
)
from speaker.dataplane.ownership.timers import NEVER
from speaker.ipc.connectivity import Side


class Result(Enum):
    """The result of `decide`.  The values label the diagram in `docs/ownership.md`."""

    FOLLOW = "follow"
    """Another speaker answers."""
    STAY_OUT = "stay out"
    """This speaker must not answer."""
    AWAIT_TURN = "await turn"
    """Another speaker should answer, but does not seem to.  It has some more time."""
    AWAIT_RECORD = "await record"
    """It is this speaker's turn, but it may not know yet that another one answers."""
    PROBE = "probe"
    """Ask the LAN whether another host has the address."""
    YIELD = "yield"
    """Leave the address to the host that has it."""
    ANSWER = "answer"
    """Answer with this node's MAC address."""
    STAND_IN = "stand in"
    """Answer with the MAC address of the owner, whose speaker is away."""
    INSIST = "insist"
    """Go on answering, although the record says something else."""
    HAND_OVER = "hand over"
    """Answer until another speaker does."""
    RELEASE = "release"
    """Tell the others that this speaker does not answer."""
    APPOINT = "appoint"
    """Write the record for the owner's speaker."""


class Decision(msgspec.Struct, frozen=True, gc=False):
    result: Result
    owner: str | None
    """The node that has the VIP, or will have it soon; None if this speaker knows none."""
    why: str
    until: float = NEVER
    """The time at which the decision ends, even if nothing happens."""
    asks: frozenset[str] = frozenset()
    """The speakers that must say whether they answer.  For a hand-over, the successor."""


def decide(vip: VipState, facts: Facts, cause: Decide, now: float) -> Decision:
    """Return what this speaker should do about a VIP."""
    if not vip.answering:
        return _decide_while_silent(vip, facts, cause, now)
    if cause.trigger is Trigger.LET_GO:
        return Decision(Result.FOLLOW, facts.record.node if facts.holder_runs else vip.owner, cause.why)
    if (facts.record.node, facts.record.speaker) != (vip.stand_in_for or facts.me, facts.me):
        return _meet_other_record(vip, facts, now)
    return _decide_while_answering(vip, facts, cause.why)


def _decide_while_silent(vip: VipState, facts: Facts, cause: Decide, now: float) -> Decision:
    record, why = facts.record, cause.why
    if cause.trigger is Trigger.OFFER and facts.may_begin:
        return Decision(Result.ANSWER, facts.me, why)
    if facts.holder_runs:
        # Even the first candidate waits for a hand-over.  Otherwise two nodes would answer.
        return Decision(Result.FOLLOW, record.node, why, facts.holder_runs_until)
    if record.speaker == facts.me:
        return _resume(vip, facts, cause, now)
    if now < facts.stays_out_until:
        # A node that is cut off from a large cluster would take all VIPs, and fight for each later.
        return Decision(Result.STAY_OUT, None, why, facts.stays_out_until)
    if not facts.may_begin:
        return Decision(Result.STAY_OUT, facts.desired_node, why)
    if facts.first != facts.me:
        if record == NOBODY:  # the first speaker may still send probes, so it cannot be late
            return Decision(Result.STAY_OUT, facts.desired_node, why)
        # That speaker may know another order of the candidates.  Then each would wait for the other.
        if now < (turn_at := _find_turn(vip, facts.turn, now)):
            return Decision(Result.AWAIT_TURN, facts.desired_node, why, turn_at)
    return _take_turn(vip, facts, cause, now)


def _resume(vip: VipState, facts: Facts, cause: Decide, now: float) -> Decision:
    """Decide about a record that names this speaker, although it is silent.  The others wait for it.

    It has started again, or the VIP had vanished.
    """
    if not facts.may_begin:
        # A speaker that starts may answer in a moment.  The node of one that stops may keep the VIP.
        releases = facts.has_joined and not facts.is_leaving
        return Decision(Result.RELEASE if releases else Result.STAY_OUT, facts.desired_node, cause.why)
    if facts.record.node != facts.me and facts.owner_runs:
        # It was a stand-in, and the owner's speaker is back.  To answer would move the VIP for nothing.
        return Decision(Result.APPOINT, facts.record.node, cause.why)
    return _take_turn(vip, facts, cause, now)


def _take_turn(vip: VipState, facts: Facts, cause: Decide, now: float) -> Decision:
    """Decide how this speaker begins, when no other one answers or is expected to."""
    answer = _answer_or_stand_in(facts, cause.why)
    if cause.trigger is Trigger.PROBES_ENDED:
        return answer
    if cause.trigger is Trigger.NEW_ADDRESS:
        return Decision(Result.PROBE, answer.owner, cause.why)
    # A change of the members must not take another host's address, or cut the probes short.
    if cause.trigger is Trigger.ADDRESS_IN_USE or isinstance(vip.phase, InUse):
        return Decision(Result.YIELD, answer.owner, cause.why)
    if isinstance(vip.phase, Probing):
        return Decision(Result.PROBE, answer.owner, cause.why)
    if now < facts.listens_until and facts.record.node != facts.me:
        # It has just started.  The node in the record may work, or the record may be on its way.
        return Decision(Result.AWAIT_RECORD, answer.owner, cause.why, facts.listens_until)
    # No client waits for an untried address, so there is time even after a start or a failure.
    return Decision(Result.PROBE, answer.owner, cause.why) if facts.is_untried else answer


def _answer_or_stand_in(facts: Facts, why: str) -> Decision:
    # The MAC address of a node on another LAN would send the clients to a host that is not there.
    if facts.desired_node_is_away and facts.desired_node_is_on_lan:
        why = f"the speaker of {facts.desired_node} is away, and its node lives"
        return Decision(Result.STAND_IN, facts.desired_node, why)
    return Decision(Result.ANSWER, facts.me, why)


def _decide_while_answering(vip: VipState, facts: Facts, why: str) -> Decision:
    if vip.stand_in_for and not facts.owner_works and facts.may_begin:
        return Decision(Result.ANSWER, facts.me, why)  # at once, because no node gets the packets now
    if not facts.can_send:
        return Decision(Result.RELEASE, facts.desired_node, why)  # a hand-over would only delay the next node
    if not facts.is_leaving and (facts.desired_node == facts.me or facts.desired_node_is_away):
        return _answer_or_stand_in(facts, why)
    if facts.node_stays:
        # A question would move the VIP.  The others know that this speaker stops, and one will stand in.  If
        # none runs, one may just be starting.  It must learn that this node keeps the VIP.
        return Decision(Result.HAND_OVER, facts.desired_node, why)
    if facts.successor is None:
        return Decision(Result.RELEASE, facts.desired_node, why)  # no speaker could confirm a hand-over
    return Decision(Result.HAND_OVER, facts.desired_node, why, asks=frozenset({facts.successor}))


def _meet_other_record(vip: VipState, facts: Facts, now: float) -> Decision:
    """Decide about a record that is higher than the one with which this speaker has begun to answer."""
    rival, node = facts.record.speaker, vip.stand_in_for or facts.me
    if rival == facts.me:
        return Decision(Result.INSIST, node, "the record is from before this speaker's last start")
    if not facts.holder_runs:
        # The rival has failed again, or gossip has not noticed its return yet.  If this speaker stopped,
        # perhaps none would answer.  If it insisted at once, it could take the VIP back.
        if now < (turn_at := _find_turn(vip, 1, now)):
            return Decision(Result.AWAIT_TURN, vip.owner, f"{rival} may return", turn_at)
        return Decision(Result.INSIST, node, f"{rival} does not run")
    is_asked = facts.is_leaving or (isinstance(vip.phase, HandingOver) and vip.phase.successor == rival)
    if not is_asked and _wins_partition(vip, facts, now):
        return Decision(Result.INSIST, node, f"{rival} was cut off")
    return Decision(Result.FOLLOW, facts.record.node, f"{rival} answers", facts.holder_runs_until)


def _wins_partition(vip: VipState, facts: Facts, now: float) -> bool:
    """Return whether a partition separated the record's speaker from this one, whose side keeps the VIP."""
    was_owner_before = facts.parted_at is not None and vip.written_at < facts.parted_at
    if facts.side is Side.ALONE:
        # Without frames from the LAN, it has probably lost its cable, and its clients with it.
        return was_owner_before and facts.rival_was_alone and facts.had_lan_traffic
    if facts.record.was_alone:
        return True  # also if the partition was too short for this speaker to notice it
    if facts.parted_at is None:
        return False  # this speaker was the one that stood still, or the rival stands in for it
    if now < vip.insisted_at + SETTLED:
        return False  # if both count a majority, they would write higher and higher records
    if facts.side is Side.HALF:
        return was_owner_before  # it has served all the time
    return facts.side is Side.MAJORITY


def _find_turn(vip: VipState, turn: int, now: float) -> float:
    """Return the time at which this speaker acts in place of the one that it misses."""
    return (now if vip.missed_since is None else vip.missed_since) + turn * NEXT_DELAY
