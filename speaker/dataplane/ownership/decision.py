"""Decides whether this speaker answers for a VIP.  `decide` has all rules, and `TABLE` all changes of phase.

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

1. `outlook` collects what this speaker knows about its peers.
2. `decide` says what this speaker should do.  It changes nothing.
3. `TABLE` gives the next phase, and the actions that lead there.  `actions` performs them.

These rules assume that all speakers keep records.  `without_records` is the adapter for those that do not.
"""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

import msgspec

from speaker.dataplane.ownership.outlook import NEXT_DELAY, Outlook
from speaker.dataplane.ownership.partitions import SETTLED
from speaker.dataplane.ownership.record import NOBODY
from speaker.dataplane.ownership.state import (
    Decide,
    HandingOver,
    Idle,
    InUse,
    Owned,
    Phase,
    Probing,
    StandingIn,
    Trigger,
    VipState,
    Waiting,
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


# ================================================================================================== the rules


def decide(vip: VipState, peers: Outlook, cause: Decide, now: float) -> Decision:
    """Return what this speaker should do about a VIP."""
    if not vip.answering:
        return _decide_while_silent(vip, peers, cause, now)
    if cause.trigger is Trigger.LET_GO:
        return Decision(Result.FOLLOW, peers.record.node if peers.holder_runs else vip.owner, cause.why)
    if (peers.record.node, peers.record.speaker) != (vip.stand_in_for or peers.me, peers.me):
        return _meet_other_record(vip, peers, now)
    return _decide_while_answering(vip, peers, cause.why)


def _decide_while_silent(vip: VipState, peers: Outlook, cause: Decide, now: float) -> Decision:
    record, why = peers.record, cause.why
    if cause.trigger is Trigger.OFFER and peers.may_begin:
        return Decision(Result.ANSWER, peers.me, why)
    if peers.holder_runs:
        # Even the first candidate waits for a hand-over.  Otherwise two nodes would answer.
        return Decision(Result.FOLLOW, record.node, why, peers.holder_runs_until)
    if record.speaker == peers.me:
        return _resume(vip, peers, cause, now)
    if now < peers.stays_out_until:
        # A node that is cut off from a large cluster would take all VIPs, and fight for each later.
        return Decision(Result.STAY_OUT, None, why, peers.stays_out_until)
    if not peers.may_begin:
        return Decision(Result.STAY_OUT, peers.place, why)
    if peers.first != peers.me:
        if record == NOBODY:  # the first speaker may still send probes, so it cannot be late
            return Decision(Result.STAY_OUT, peers.place, why)
        # That speaker may know another order of the candidates.  Then each would wait for the other.
        if now < (turn_at := _find_turn(vip, peers.turn, now)):
            return Decision(Result.AWAIT_TURN, peers.place, why, turn_at)
    return _take_turn(vip, peers, cause, now)


def _resume(vip: VipState, peers: Outlook, cause: Decide, now: float) -> Decision:
    """Decide about a record that names this speaker, although it is silent.  The others wait for it.

    It has started again, or the VIP had vanished.
    """
    if not peers.may_begin:
        # A speaker that starts may answer in a moment.  The node of one that stops may keep the VIP.
        releases = peers.has_joined and not peers.is_leaving
        return Decision(Result.RELEASE if releases else Result.STAY_OUT, peers.place, cause.why)
    if peers.record.node != peers.me and peers.owner_runs:
        # It was a stand-in, and the owner's speaker is back.  To answer would move the VIP for nothing.
        return Decision(Result.APPOINT, peers.record.node, cause.why)
    return _take_turn(vip, peers, cause, now)


def _take_turn(vip: VipState, peers: Outlook, cause: Decide, now: float) -> Decision:
    """Decide how this speaker begins, when no other one answers or is expected to."""
    answer = _answer_or_stand_in(peers, cause.why)
    if cause.trigger is Trigger.PROBES_ENDED:
        return answer
    if cause.trigger is Trigger.NEW_ADDRESS:
        return Decision(Result.PROBE, answer.owner, cause.why)
    # A change of the members must not take another host's address, or cut the probes short.
    if cause.trigger is Trigger.ADDRESS_IN_USE or isinstance(vip.phase, InUse):
        return Decision(Result.YIELD, answer.owner, cause.why)
    if isinstance(vip.phase, Probing):
        return Decision(Result.PROBE, answer.owner, cause.why)
    if now < peers.listens_until and peers.record.node != peers.me:
        # It has just started.  The node in the record may work, or the record may be on its way.
        return Decision(Result.AWAIT_RECORD, answer.owner, cause.why, peers.listens_until)
    # No client waits for an untried address, so there is time even after a start or a failure.
    return Decision(Result.PROBE, answer.owner, cause.why) if peers.is_untried else answer


def _answer_or_stand_in(peers: Outlook, why: str) -> Decision:
    # The MAC address of a node on another LAN would send the clients to a host that is not there.
    if peers.place_is_away and peers.place_is_on_lan:
        why = f"the speaker of {peers.place} is away, and its node lives"
        return Decision(Result.STAND_IN, peers.place, why)
    return Decision(Result.ANSWER, peers.me, why)


def _decide_while_answering(vip: VipState, peers: Outlook, why: str) -> Decision:
    if vip.stand_in_for and not peers.owner_works and peers.may_begin:
        return Decision(Result.ANSWER, peers.me, why)  # at once, because no node gets the packets now
    if not peers.can_send:
        return Decision(Result.RELEASE, peers.place, why)  # a hand-over would only delay the next node
    if not peers.is_leaving and (peers.place == peers.me or peers.place_is_away):
        return _answer_or_stand_in(peers, why)
    if peers.node_stays:
        # A question would move the VIP.  The others know that this speaker stops, and one will stand in.  If
        # none runs, one may just be starting.  It must learn that this node keeps the VIP.
        return Decision(Result.HAND_OVER, peers.place, why)
    if peers.successor is None:
        return Decision(Result.RELEASE, peers.place, why)  # no speaker could confirm a hand-over
    return Decision(Result.HAND_OVER, peers.place, why, asks=frozenset({peers.successor}))


def _meet_other_record(vip: VipState, peers: Outlook, now: float) -> Decision:
    """Decide about a record that is higher than the one with which this speaker has begun to answer."""
    rival, node = peers.record.speaker, vip.stand_in_for or peers.me
    if rival == peers.me:
        return Decision(Result.INSIST, node, "the record is from before this speaker's last start")
    if not peers.holder_runs:
        # The rival has failed again, or gossip has not noticed its return yet.  If this speaker stopped,
        # perhaps none would answer.  If it insisted at once, it could take the VIP back.
        if now < (turn_at := _find_turn(vip, 1, now)):
            return Decision(Result.AWAIT_TURN, vip.owner, f"{rival} may return", turn_at)
        return Decision(Result.INSIST, node, f"{rival} does not run")
    is_asked = peers.is_leaving or (isinstance(vip.phase, HandingOver) and vip.phase.successor == rival)
    if not is_asked and _wins_partition(vip, peers, now):
        return Decision(Result.INSIST, node, f"{rival} was cut off")
    return Decision(Result.FOLLOW, peers.record.node, f"{rival} answers", peers.holder_runs_until)


def _wins_partition(vip: VipState, peers: Outlook, now: float) -> bool:
    """Return whether a partition separated the record's speaker from this one, whose side keeps the VIP."""
    if peers.side is Side.ALONE:
        return False  # it has probably lost its cable, and its clients with it
    if peers.record.was_alone:
        return True  # also if the partition was too short for this speaker to notice it
    if peers.parted_at is None:
        return False  # this speaker was the one that stood still, or the rival stands in for it
    if now < vip.insisted_at + SETTLED:
        return False  # if both count a majority, they would write higher and higher records
    if peers.side is Side.HALF:
        return vip.written_at < peers.parted_at  # the owner from before has served all the time
    return peers.side is Side.MAJORITY


def _find_turn(vip: VipState, turn: int, now: float) -> float:
    """Return the time at which this speaker acts in place of the one that it misses."""
    return (now if vip.missed_since is None else vip.missed_since) + turn * NEXT_DELAY


# ================================================================================================== the table


class Action(Enum):
    """A step on the way to the next phase.  `Actions` has a method with the name of each value."""

    START_ANSWERING = "start_answering"
    STOP_ANSWERING = "stop_answering"
    UPDATE_INTERFACES = "update_interfaces"
    ANNOUNCE_AGAIN = "announce_again"
    START_PROBES = "start_probes"
    PROBE_LATER = "probe_later"
    ASK_PREDECESSORS = "ask_predecessors"
    DROP_QUESTIONS = "drop_questions"
    ASK_SUCCESSOR = "ask_successor"
    DECIDE_LATER = "decide_later"
    NOTE_TAKE_OVER = "note_take_over"
    NOTE_PLACE = "note_place"
    WRITE_RECORD = "write_record"
    OUTBID_RECORD = "outbid_record"
    MARK_RECORD = "mark_record"
    RELEASE_RECORD = "release_record"
    APPOINT_OWNER = "appoint_owner"
    SPREAD_RECORD = "spread_record"
    REPORT_START = "report_start"
    REPORT_STOP = "report_stop"


class Row(NamedTuple):
    phases: tuple[type[Phase], ...]
    results: tuple[Result, ...]
    next_phase: type[Phase] | None
    """None: the phase and its timers stay."""
    actions: tuple[Action, ...]
    prevents: str
    """The failure that this row prevents."""


_R: Final = Result
_A: Final = Action
_SILENT: Final = (Idle, Waiting, Probing, InUse)
_ANSWERING: Final = (Owned, StandingIn, HandingOver)
_BEGIN: Final = (_A.NOTE_TAKE_OVER, _A.START_ANSWERING, _A.WRITE_RECORD, _A.REPORT_START)
_STOP: Final = (_A.STOP_ANSWERING, _A.REPORT_STOP)

# fmt: off
TABLE: Final = (
    # ---- This speaker does not answer.
    Row(_SILENT, (_R.FOLLOW, _R.STAY_OUT, _R.AWAIT_TURN), Idle, (_A.STOP_ANSWERING, _A.DECIDE_LATER),
        "Two nodes answer, or all wait for a speaker that never begins."),
    Row(_SILENT, (_R.RELEASE,), Idle, (_A.STOP_ANSWERING, _A.RELEASE_RECORD),
        "All others follow a speaker that runs, but does not answer."),
    Row(_SILENT, (_R.APPOINT,), Idle, (_A.STOP_ANSWERING, _A.APPOINT_OWNER),
        "The VIP leaves a node whose speaker runs."),
    Row((Idle,), (_R.AWAIT_RECORD,), Waiting, (_A.ASK_PREDECESSORS,),
        "A node that returns takes its VIPs back."),
    Row((Waiting,), (_R.AWAIT_RECORD,), None, (_A.DROP_QUESTIONS,),
        "A speaker that has failed delays the take-over."),

    # ---- The address is new.
    Row((Idle, Waiting, InUse), (_R.PROBE,), Probing, (_A.START_PROBES,),
        "A new Service takes the address of another host unnoticed."),
    Row((Probing,), (_R.PROBE,), None, (_A.UPDATE_INTERFACES,),
        "Each change of the members starts the probes again."),
    Row((Probing,), (_R.YIELD,), InUse, (_A.STOP_ANSWERING, _A.PROBE_LATER),
        "The other host loses its address, or the Service never gets it."),
    Row((InUse,), (_R.YIELD,), None, (_A.UPDATE_INTERFACES,),
        "Each change of the members delays the next probes."),

    # ---- It begins to answer.
    Row((Idle, Waiting, Probing, StandingIn), (_R.ANSWER,), Owned, _BEGIN,
        "No node gets the packets."),
    Row((Idle, Waiting, Probing, HandingOver), (_R.STAND_IN,), StandingIn, _BEGIN,
        "The restart of a speaker moves a VIP, or leaves it without answers."),
    Row((HandingOver,), (_R.ANSWER,), Owned, (*_BEGIN, _A.ANNOUNCE_AGAIN),
        "A successor that is no longer wanted begins later, or keeps the clients."),

    # ---- It goes on.
    Row((Owned,), (_R.ANSWER,), None, (_A.UPDATE_INTERFACES, _A.NOTE_PLACE, _A.MARK_RECORD),
        "A node that was alone keeps the VIPs of the others."),
    Row((StandingIn,), (_R.STAND_IN,), None, (_A.UPDATE_INTERFACES, _A.NOTE_PLACE),
        "A new interface gets no answers."),
    Row(_ANSWERING, (_R.AWAIT_TURN,), None, (_A.DECIDE_LATER,),
        "It stops for a speaker that has failed."),
    Row(_ANSWERING, (_R.INSIST,), None, (_A.OUTBID_RECORD,),
        "The VIP ends on the side of a partition that had no clients."),

    # ---- It stops.
    Row((Owned, StandingIn), (_R.HAND_OVER,), HandingOver, (_A.ASK_SUCCESSOR,),
        "A move leaves a gap."),
    Row((HandingOver,), (_R.HAND_OVER,), None, (_A.ASK_SUCCESSOR,),
        "It waits for a successor that has failed."),
    Row((HandingOver,), (_R.FOLLOW,), Idle, (*_STOP, _A.DECIDE_LATER),
        "Two nodes answer after a hand-over."),
    Row((Owned, StandingIn), (_R.FOLLOW,), Idle, (_A.SPREAD_RECORD, *_STOP, _A.DECIDE_LATER),
        "Two nodes answer after a partition, or hosts keep the loser's MAC address."),
    Row(_ANSWERING, (_R.RELEASE,), Idle, (*_STOP, _A.RELEASE_RECORD),
        "All others follow a speaker that cannot answer."),
)
# fmt: on

ROWS: Final = {(phase, result): row for row in TABLE for phase in row.phases for result in row.results}
"""`TABLE` by phase and result.  `decide` returns no result for which the phase has no row."""
