"""The BGP finite state machine as a table (RFC 4271 §8.2.2).

`TRANSITIONS` has the events that matter in each state, each with the action that `Session` takes, and the new
state.  All others are ignored, such as a late message from a closed connection.  `ACCEPTED` occurs only if
the peer's connection wins the collision check (`Session.choose`), and so replaces the present one.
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

_CONNECTED: Final[Row] = {
    **dict.fromkeys(
        (Event.OPEN, Event.KEEPALIVE, Event.UPDATE, Event.REFRESH), (Action.UNEXPECTED, State.ACTIVE)
    ),
    Event.ACCEPTED: (Action.CONFIRM, State.OPEN_CONFIRM),
    Event.STOP: (Action.NOTIFY, State.IDLE),
    Event.FAILED: (Action.CLOSE, State.ACTIVE),
    Event.NOTIFICATION: (Action.CLOSE, State.ACTIVE),
    Event.HOLD_EXPIRED: (Action.NOTIFY, State.ACTIVE),
    Event.BROKEN: (Action.NOTIFY, State.ACTIVE),
}
"""The transitions of all states with a connection.  Each state overrides the messages that it expects."""

TRANSITIONS: Final[dict[State, Row]] = {
    State.IDLE: {Event.START: (Action.CONNECT, State.CONNECT)},
    State.CONNECT: {
        Event.STOP: (Action.CLOSE, State.IDLE),
        Event.CONNECTED: (Action.SEND_OPEN, State.OPEN_SENT),
        Event.ACCEPTED: (Action.CONFIRM, State.OPEN_CONFIRM),
        Event.FAILED: (Action.CLOSE, State.ACTIVE),
    },
    State.ACTIVE: {
        Event.STOP: (Action.CLOSE, State.IDLE),
        Event.RETRY: (Action.CONNECT, State.CONNECT),
        Event.ACCEPTED: (Action.CONFIRM, State.OPEN_CONFIRM),
    },
    State.OPEN_SENT: {**_CONNECTED, Event.OPEN: (Action.CONFIRM, State.OPEN_CONFIRM)},
    State.OPEN_CONFIRM: {**_CONNECTED, Event.KEEPALIVE: (Action.ESTABLISH, State.ESTABLISHED)},
    State.ESTABLISHED: {
        **_CONNECTED,
        **dict.fromkeys((Event.KEEPALIVE, Event.UPDATE, Event.REFRESH), (Action.ALIVE, State.ESTABLISHED)),
    },
}
