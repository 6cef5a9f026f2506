"""The state table of a VIP: for each phase and result of `decide`, the next phase and the actions.

Each row names the failure that it prevents, and `test_table.py` has a test for that failure.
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
    phases: tuple[type[Phase], ...]
    results: tuple[Result, ...]
    next_phase: type[Phase] | None
    """None: the phase and its timers stay."""
    actions: tuple[Callable[[Actions, Step], None], ...]
    prevents: str
    """The failure that this row prevents."""


_SILENT: Final = (Idle, Waiting, Probing, InUse)
_ANSWERING: Final = (Owned, StandingIn, HandingOver)
_BEGIN: Final = (Actions.note_take_over, Actions.start_answering, Actions.write_record, Actions.report_start)
_STOP: Final = (Actions.stop_answering, Actions.report_stop)

# fmt: off
TABLE: Final = (
    # ---- This speaker does not answer.
    Row(_SILENT, (Result.FOLLOW, Result.STAY_OUT, Result.AWAIT_TURN), Idle,
        (Actions.stop_answering, Actions.decide_later),
        "Two nodes answer, or all wait for a speaker that never begins."),
    Row(_SILENT, (Result.RELEASE,), Idle,
        (Actions.stop_answering, Actions.release_record),
        "All others follow a speaker that runs, but does not answer."),
    Row(_SILENT, (Result.APPOINT,), Idle,
        (Actions.stop_answering, Actions.appoint_owner),
        "The VIP leaves a node whose speaker runs."),
    Row((Idle,), (Result.AWAIT_RECORD,), Waiting,
        (Actions.ask_predecessors,),
        "A node that returns takes its VIPs back."),
    Row((Waiting,), (Result.AWAIT_RECORD,), None,
        (Actions.drop_questions,),
        "A speaker that has failed delays the take-over."),

    # ---- The address is new.
    Row((Idle, Waiting, InUse), (Result.PROBE,), Probing,
        (Actions.start_probes,),
        "A new Service takes the address of another host unnoticed."),
    Row((Probing,), (Result.PROBE,), None,
        (Actions.update_interfaces,),
        "Each change of the members starts the probes again."),
    Row((Probing,), (Result.YIELD,), InUse,
        (Actions.stop_answering, Actions.probe_later),
        "The other host loses its address, or the Service never gets it."),
    Row((InUse,), (Result.YIELD,), None,
        (),
        "Each change of the members delays the next probes."),

    # ---- It begins to answer.
    Row((Idle, Waiting, Probing, StandingIn), (Result.ANSWER,), Owned,
        _BEGIN,
        "No node gets the packets."),
    Row((Idle, Waiting, Probing, HandingOver), (Result.STAND_IN,), StandingIn,
        _BEGIN,
        "The restart of a speaker moves a VIP, or leaves it without answers."),
    Row((HandingOver,), (Result.ANSWER,), Owned,
        (*_BEGIN, Actions.announce_again),
        "A successor that is no longer wanted begins later, or keeps the clients."),

    # ---- It goes on.
    Row((Owned,), (Result.ANSWER,), None,
        (Actions.update_interfaces, Actions.note_place, Actions.mark_record),
        "A node that was alone keeps the VIPs of the others."),
    Row((StandingIn,), (Result.STAND_IN,), None,
        (Actions.update_interfaces, Actions.note_place),
        "A new interface gets no answers."),
    Row(_ANSWERING, (Result.AWAIT_TURN,), None,
        (Actions.decide_later,),
        "It stops for a speaker that has failed."),
    Row(_ANSWERING, (Result.INSIST,), None,
        (Actions.outbid_record,),
        "The VIP ends on the side of a partition that had no clients."),

    # ---- It stops.
    Row((Owned, StandingIn), (Result.HAND_OVER,), HandingOver,
        (Actions.ask_successor,),
        "A move leaves a gap."),
    Row((HandingOver,), (Result.HAND_OVER,), None,
        (Actions.ask_successor,),
        "It waits for a successor that has failed."),
    Row((HandingOver,), (Result.FOLLOW,), Idle,
        (*_STOP, Actions.decide_later),
        "Two nodes answer after a hand-over."),
    Row((Owned, StandingIn), (Result.FOLLOW,), Idle,
        (Actions.spread_record, *_STOP, Actions.decide_later),
        "Two nodes answer after a partition, or hosts keep the loser's MAC address."),
    Row(_ANSWERING, (Result.RELEASE,), Idle,
        (*_STOP, Actions.release_record),
        "All others follow a speaker that cannot answer."),
)
# fmt: on

ROWS: Final = {(phase, result): row for row in TABLE for phase in row.phases for result in row.results}
"""`TABLE` by phase and result.  `decide` returns no result for which the phase has no row."""
