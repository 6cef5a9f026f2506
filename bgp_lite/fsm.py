"""The BGP finite state machine as a table (RFC 4271 §8.2.2).

`TRANSITIONS` has the events that matter in each state, each with the action that `Session` takes, and the new
state.  All others are ignored.  For example, without a connection a message can only come from one that was
closed.  A connection that the peer has opened does not count until its OPEN has arrived (`Session.choose`).
"""

from __future__ import annotations

from enum import Enum, IntEnum
from typing import Final


class State(IntEnum):
    """The state of a session."""

    IDLE = 1
    CONNECT = 2
    ACTIVE = 3
    """There is no connection.  The session waits for the retry timer, or until the peer connects."""
    OPEN_SENT = 4
    OPEN_CONFIRM = 5
    ESTABLISHED = 6


class Event(Enum):
    """An input of the state machine."""

    START = "start"
    STOP = "stop"
    RETRY = "connect retry timer expired"
    CONNECTED = "TCP connection up"
    ACCEPTED = "OPEN received on a connection that the peer opened"
    FAILED = "TCP connection failed or closed"
    OPEN = "OPEN received"
    KEEPALIVE = "KEEPALIVE received"
    UPDATE = "UPDATE received"
    REFRESH = "ROUTE-REFRESH received"
    NOTIFICATION = "NOTIFICATION received"
    HOLD_EXPIRED = "hold timer expired"
    BROKEN = "message error, or path lost"


class Action(Enum):
    """The reaction of the session to an event."""

    CONNECT = "connect"
    SEND_OPEN = "send OPEN"
    CONFIRM = "send KEEPALIVE"
    ESTABLISH = "session up"
    ALIVE = "restart the hold timer"
    CLOSE = "close"
    NOTIFY = "send the NOTIFICATION that belongs to the event, close"
    UNEXPECTED = "send NOTIFICATION 5/x, close"


UNEXPECTED_SUBCODE: Final = {State.OPEN_SENT: 1, State.OPEN_CONFIRM: 2, State.ESTABLISHED: 3}
"""Subcode of the NOTIFICATION Finite State Machine Error, by state (RFC 6608)."""

Row = dict[Event, tuple[Action, State]]

_S, _A, _E = State, Action, Event
_CONNECTED: Final[Row] = {
    **dict.fromkeys((_E.OPEN, _E.KEEPALIVE, _E.UPDATE, _E.REFRESH), (_A.UNEXPECTED, _S.ACTIVE)),
    _E.ACCEPTED: (_A.CONFIRM, _S.OPEN_CONFIRM),
    _E.STOP: (_A.NOTIFY, _S.IDLE),
    _E.FAILED: (_A.CLOSE, _S.ACTIVE),
    _E.NOTIFICATION: (_A.CLOSE, _S.ACTIVE),
    _E.HOLD_EXPIRED: (_A.NOTIFY, _S.ACTIVE),
    _E.BROKEN: (_A.NOTIFY, _S.ACTIVE),
}
"""The transitions of all states with a connection.  Each state overrides the messages that it expects."""

TRANSITIONS: Final[dict[State, Row]] = {
    _S.IDLE: {_E.START: (_A.CONNECT, _S.CONNECT)},
    _S.CONNECT: {
        _E.STOP: (_A.CLOSE, _S.IDLE),
        _E.CONNECTED: (_A.SEND_OPEN, _S.OPEN_SENT),
        _E.ACCEPTED: (_A.CONFIRM, _S.OPEN_CONFIRM),
        _E.FAILED: (_A.CLOSE, _S.ACTIVE),
    },
    _S.ACTIVE: {
        _E.STOP: (_A.CLOSE, _S.IDLE),
        _E.RETRY: (_A.CONNECT, _S.CONNECT),
        _E.ACCEPTED: (_A.CONFIRM, _S.OPEN_CONFIRM),
    },
    _S.OPEN_SENT: {**_CONNECTED, _E.OPEN: (_A.CONFIRM, _S.OPEN_CONFIRM)},
    _S.OPEN_CONFIRM: {**_CONNECTED, _E.KEEPALIVE: (_A.ESTABLISH, _S.ESTABLISHED)},
    _S.ESTABLISHED: {
        **_CONNECTED,
        **dict.fromkeys((_E.KEEPALIVE, _E.UPDATE, _E.REFRESH), (_A.ALIVE, _S.ESTABLISHED)),
    },
}
