"""The state table of a VIP: for each phase and result of `decide`, the next phase and the actions.

Each row names the failure that it prevents, and `test_table.py` has a test for that failure.

A *phase* is this speaker's state for one VIP.  In `Owned`, `StandingIn` (proxy ARP for a node whose speaker
is down) and `HandingOver` (until a peer, the *successor*, responds), it replies to ARP.  In `Idle`, `Waiting`
(for a record), `Probing` (duplicate address detection) and `InUse` (by another host), it does not.  The
*record* is a versioned value in gossip that names the VIP's owner.  A *rival* is a second speaker that
responds.

The less obvious results: FOLLOW, a peer responds; AWAIT_TURN, a peer should, and gets more time; RELEASE,
write a record without a responder; ASSIGN, write it for a peer; REASSERT, outbid a rival's record; YIELD,
leave the address to another host.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from speaker.dataplane.ownership.actions import Actions, Step
from speaker.dataplane.ownership.decision import Result
from speaker.dataplane.ownership.state import (
    HandingOver,
    Idle,
    InUse,
    Owned,
    Phase,
    Probing,
    StandingIn,
    Waiting,
)


class Row(NamedTuple):
    """A transition: in one of `phases`, one of `results` leads to `next_phase`, and runs `actions`."""

    phases: tuple[type[Phase], ...]
    results: tuple[Result, ...]
    next_phase: type[Phase] | None
    """None: the phase and its timers stay."""
    actions: tuple[Callable[[Actions, Step], None], ...]
    prevents: str
    """The failure that this row prevents."""


_NOT_RESPONDING: Final = (Idle, Waiting, Probing, InUse)
_RESPONDING: Final = (Owned, StandingIn, HandingOver)
_BEGIN: Final = (Actions.note_takeover, Actions.start_responding, Actions.write_record, Actions.report_start)
_STOP: Final = (Actions.stop_responding, Actions.report_stop)

# fmt: off
TABLE: Final = (
    # ---- This speaker does not respond.
    Row(_NOT_RESPONDING, (Result.FOLLOW, Result.STAY_OUT, Result.AWAIT_TURN), Idle,
        (Actions.stop_responding, Actions.decide_later),
        "Split brain, or all speakers wait for a peer that never starts."),
    Row(_NOT_RESPONDING, (Result.RELEASE,), Idle,
        (Actions.stop_responding, Actions.release_record),
        "All peers follow a speaker that runs, but does not respond."),
    Row(_NOT_RESPONDING, (Result.ASSIGN,), Idle,
        (Actions.stop_responding, Actions.assign_owner),
        "The VIP leaves a node whose speaker runs."),
    Row((Idle,), (Result.AWAIT_RECORD,), Waiting,
        (Actions.query_predecessors,),
        "A node that returns takes its VIPs back."),
    Row((Waiting,), (Result.AWAIT_RECORD,), None,
        (Actions.drop_queries,),
        "A speaker that has failed delays the failover."),

    # ---- The address is new.
    Row((Idle, Waiting, InUse), (Result.PROBE,), Probing,
        (Actions.start_probes,),
        "A new Service takes the address of another host unnoticed."),
    Row((Probing,), (Result.PROBE,), None,
        (Actions.update_interfaces,),
        "Each change of the members starts the probes again."),
    Row((Probing,), (Result.YIELD,), InUse,
        (Actions.stop_responding, Actions.probe_later),
        "The other host loses its address, or the Service never gets it."),
    Row((InUse,), (Result.YIELD,), None,
        (),
        "Each change of the members delays the next probes."),

    # ---- This speaker starts to respond.
    Row((Idle, Waiting, Probing, StandingIn), (Result.RESPOND,), Owned,
        _BEGIN,
        "No node gets the packets."),
    Row((Idle, Waiting, Probing, HandingOver), (Result.STAND_IN,), StandingIn,
        _BEGIN,
        "The restart of a speaker moves a VIP, or leaves it without ARP replies."),
    Row((HandingOver,), (Result.RESPOND,), Owned,
        (*_BEGIN, Actions.repeat_gratuitous),
        "A successor that is no longer wanted starts later, or keeps the clients."),

    # ---- This speaker keeps responding.
    Row((Owned,), (Result.RESPOND,), None,
        (Actions.update_interfaces, Actions.note_placement, Actions.mark_record_alone),
        "A node that was alone keeps the VIPs of its peers."),
    Row((StandingIn,), (Result.STAND_IN,), None,
        (Actions.update_interfaces, Actions.note_placement),
        "A new interface gets no ARP replies."),
    Row(_RESPONDING, (Result.AWAIT_TURN,), None,
        (Actions.decide_later,),
        "This speaker yields to a rival that has failed."),
    Row(_RESPONDING, (Result.REASSERT,), None,
        (Actions.reassert_record,),
        "The VIP ends on the side of a partition that had no clients."),

    # ---- This speaker stops responding.
    Row((Owned, StandingIn), (Result.HAND_OVER,), HandingOver,
        (Actions.query_successor,),
        "A move leaves a gap."),
    Row((HandingOver,), (Result.HAND_OVER,), None,
        (Actions.query_successor,),
        "This speaker waits for a successor that has failed."),
    Row((HandingOver,), (Result.FOLLOW,), Idle,
        (*_STOP, Actions.decide_later),
        "Split brain after a handover."),
    Row((Owned, StandingIn), (Result.FOLLOW,), Idle,
        (Actions.broadcast_record, *_STOP, Actions.decide_later),
        "Split brain after a partition, or hosts keep the loser's MAC address."),
    Row(_RESPONDING, (Result.RELEASE,), Idle,
        (*_STOP, Actions.release_record),
        "All peers follow a speaker that cannot respond."),
)
# fmt: on

ROWS: Final = {(phase, result): row for row in TABLE for phase in row.phases for result in row.results}
"""`TABLE` by phase and result.  `decide` returns no result for which the phase has no row."""
