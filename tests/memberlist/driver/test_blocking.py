"""Tests members in scripts without an event loop, which may have several threads.

An *observer* is a callback for events.  `TIMING_EVENTS` are those that a busy machine can cause at any time.
`config(name)` has settings for a free port on loopback, and `address_of(member)` is the text for `join`.
`PATIENCE` is a timeout that only a failing test reaches.
"""

import queue
import socket
import threading

import pytest

from memberlist import Event, Joined, MemberlistError, UsageError, open_blocking_member
from tests.memberlist.local_members import TIMING_EVENTS, address_of, config
from tests.tools.waiting import PATIENCE


def test_a_script_reads_events_and_its_observers_ask_for_the_members() -> None:
    with open_blocking_member(config("a")) as a, open_blocking_member(config("b")) as b:
        observed: queue.SimpleQueue[tuple[Event, int]] = queue.SimpleQueue()
        a.observe(lambda event: observed.put((event, len(a.members()))))
        events = a.events()
        assert b.join([address_of(a)]) == 1
        event, count = observed.get(timeout=PATIENCE)
        assert isinstance(event, Joined)
        assert (event, count) == (next(events), 2)
    assert [event for event in events if not isinstance(event, TIMING_EVENTS)] == []
    assert [node.name for node in a.members()] == ["a", "b"], "the last state stays readable"


def test_an_observer_must_not_wait() -> None:
    """It would wait for its own thread."""
    problems: queue.SimpleQueue[object] = queue.SimpleQueue()

    def leave(_: Event) -> None:
        try:
            a.leave()
        except UsageError as problem:
            problems.put(problem)

    with open_blocking_member(config("a")) as a, open_blocking_member(config("b")) as b:
        a.observe(leave)
        b.join([address_of(a)])
        assert "let another thread call this" in str(problems.get(timeout=PATIENCE))


def test_the_end_of_the_block_ends_the_calls_of_other_threads() -> None:
    ended: queue.SimpleQueue[object] = queue.SimpleQueue()
    with socket.create_server(("127.0.0.1", 0)) as mute:
        with open_blocking_member(config("a", tcp_timeout=10 * PATIENCE)) as a:

            def join() -> None:
                with pytest.raises(MemberlistError, match="has ended") as caught:
                    a.join([f"127.0.0.1:{mute.getsockname()[1]}"])
                ended.put(caught.value)

            threading.Thread(target=join, daemon=True).start()
            connection, _ = mute.accept()
        assert ended.get(timeout=PATIENCE)
        connection.close()
    with pytest.raises(MemberlistError, match="has ended"):
        a.leave()
