"""The phases of a VIP on one node, and the events that lead from one to the next.

`TRANSITIONS` has all of them, and `docs/architecture.md` shows them as a diagram.  Only `VipState.advance`
changes a phase.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Final


class Phase(Enum):
    IDLE = "this node does not answer"
    WAITING = "no record says who has the VIP; this node asks the other speakers"
    PROBING = "the VIP is new; this node asks whether another host has the address"
    IN_USE = "another host has the address; probe again later"
    OWNED = "this node has the VIP and answers"
    STANDING_IN = "the speaker of the VIP's node is away; this node answers with that node's hardware address"
    HANDING_OVER = "another speaker must answer; this one goes on until that one does"

    @property
    def answering(self) -> bool:
        return self in (Phase.OWNED, Phase.STANDING_IN, Phase.HANDING_OVER)


class Event(Enum):
    IS_NEW = "the VIP is new"
    HAS_HOST = "another host has the address"
    HAS_NO_RECORD = "there is no record"
    MAY_ANSWER = "this node may answer"
    NODE_IS_KEPT = "the speaker of the VIP's node is away"
    MOVES = "another speaker must answer"
    ENDS = "nothing is left to do"


TRANSITIONS: Final[Mapping[Phase, Mapping[Event, Phase]]] = {
    Phase.IDLE: {
        Event.IS_NEW: Phase.PROBING,
        Event.HAS_NO_RECORD: Phase.WAITING,
        Event.MAY_ANSWER: Phase.OWNED,
        Event.NODE_IS_KEPT: Phase.STANDING_IN,
    },
    Phase.WAITING: {
        Event.MAY_ANSWER: Phase.OWNED,
        Event.NODE_IS_KEPT: Phase.STANDING_IN,
        Event.ENDS: Phase.IDLE,
    },
    Phase.PROBING: {
        Event.MAY_ANSWER: Phase.OWNED,
        Event.HAS_HOST: Phase.IN_USE,
        Event.ENDS: Phase.IDLE,
    },
    Phase.IN_USE: {
        Event.IS_NEW: Phase.PROBING,
        Event.ENDS: Phase.IDLE,
    },
    Phase.OWNED: {
        Event.MOVES: Phase.HANDING_OVER,
        Event.ENDS: Phase.IDLE,
    },
    Phase.STANDING_IN: {
        Event.MAY_ANSWER: Phase.OWNED,
        Event.MOVES: Phase.HANDING_OVER,
        Event.ENDS: Phase.IDLE,
    },
    Phase.HANDING_OVER: {
        Event.MAY_ANSWER: Phase.OWNED,
        Event.NODE_IS_KEPT: Phase.STANDING_IN,
        Event.MOVES: Phase.HANDING_OVER,
        Event.ENDS: Phase.IDLE,
    },
}
