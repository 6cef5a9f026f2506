"""Tests the table of BGP's state machine: `TRANSITIONS[state][event]` is the action and the next state.

An event without an entry is ignored.  `BROKEN` is an invalid message or a failed path.  The actions `NOTIFY`
and `UNEXPECTED` send a NOTIFICATION; `UNEXPECTED_SUBCODE` has the latter's subcode for each state.
"""

from __future__ import annotations

import itertools

import pytest

from bgp_lite.fsm import TRANSITIONS, UNEXPECTED_SUBCODE, Action, Event, State


@pytest.mark.parametrize(("state", "event"), list(itertools.product(State, Event)), ids=str)
def test_messages_count_only_with_a_connection(state: State, event: Event) -> None:
    has_connection = state in (State.OPEN_SENT, State.OPEN_CONFIRM, State.ESTABLISHED)
    assert (state in UNEXPECTED_SUBCODE) is has_connection
    action, new = TRANSITIONS[state].get(event, (None, state))
    if event in (Event.OPEN, Event.KEEPALIVE, Event.UPDATE, Event.REFRESH, Event.NOTIFICATION, Event.BROKEN):
        assert (action is not None) is has_connection
    if action in (Action.UNEXPECTED, Action.NOTIFY):
        assert has_connection
    if event is Event.STOP:
        assert new is State.IDLE


def test_every_state_can_be_reached() -> None:
    reached, frontier = {State.IDLE}, [State.IDLE]
    while frontier:
        for _, new in TRANSITIONS[frontier.pop()].values():
            if new not in reached:
                reached.add(new)
                frontier.append(new)
    assert reached == set(State)
