"""The data plane checks the BFD sessions that it is given, and retries those that cannot start.

In a `BfdPeer`, `receive` and `transmit` are 10 to 60000 ms, `multiplier` is 2 to 255, and `minimum_ttl` is 1
to 254.
"""

from __future__ import annotations

import errno
import math
import random
from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from bgp_lite.bfd.driver import Driver
from speaker.dataplane import bfd
from speaker.ipc.messages import BfdPeer, MessageError


@pytest.mark.parametrize(
    ("peers", "why"),
    [
        ([BfdPeer("")], "address '' is not an IP address"),
        ([BfdPeer("nonsense")], "is not an IP address"),
        ([BfdPeer("192.0.2.1", local="x")], "local 'x' is not an IP address"),
        ([BfdPeer("192.0.2.1", device="x" * 16)], "is not an interface name"),
        ([BfdPeer("192.0.2.1", receive=9)], "receive_interval"),
        ([BfdPeer("192.0.2.1", transmit=60001)], "transmit_interval"),
        ([BfdPeer("192.0.2.1", multiplier=1)], "detect_multiplier"),
        ([BfdPeer("192.0.2.1", minimum_ttl=0)], "minimum_ttl"),
        ([BfdPeer("192.0.2.1"), BfdPeer("192.0.2.1", receive=50)], "appears twice"),
        ([BfdPeer(f"10.0.{n >> 8}.{n & 255}") for n in range(257)], "at most 256"),
    ],
)
def test_invalid_sessions_are_refused_with_the_reason(peers: list[BfdPeer], why: str) -> None:
    with pytest.raises(MessageError, match=why):
        bfd.validate_peers(tuple(peers))


@given(
    st.lists(
        # The fields: address, local, device, multihop, receive, transmit, multiplier, passive, minimum_ttl.
        st.builds(
            BfdPeer,
            st.sampled_from(["192.0.2.1", "fe80::1", ""]) | st.text(),
            st.text(max_size=20),
            st.text(max_size=20),
            st.booleans(),
            st.integers(),
            st.integers(),
            st.integers(),
            st.booleans(),
            st.integers(),
        ),
        max_size=4,
    )
)
def test_any_session_is_valid_or_raises_message_error(peers: list[BfdPeer]) -> None:
    try:
        bfd.validate_peers(tuple(peers))
    except MessageError:
        return
    assert all(10 <= peer.receive <= 60000 for peer in peers)


ROUTER = BfdPeer("192.0.2.1", local="203.0.113.9")


@pytest.fixture
def attempts(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The times of the attempts to start a session.  Each fails, as if the node lacked the source address."""
    times: list[float] = []

    def refuse(*_: Any) -> Any:
        times.append(trio.current_time())
        raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")

    monkeypatch.setattr(Driver, "add", refuse)
    return times


def make_sessions(changed: Callable[[], None] = lambda: None) -> bfd.Sessions:
    return bfd.Sessions(changed=changed, happened=lambda *_: None, rng=random.Random(1))


async def test_no_timer_runs_without_a_session(nursery: trio.Nursery) -> None:
    nursery.start_soon(make_sessions().run)
    await trio.testing.wait_all_tasks_blocked()
    assert trio.lowlevel.current_statistics().seconds_to_next_deadline == math.inf


async def test_a_session_that_cannot_start_is_tried_again_until_it_is_removed(
    attempts: list[float], nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    sessions = make_sessions()
    nursery.start_soon(sessions.run)
    sessions.set_peers((ROUTER,))
    await trio.sleep(3.5 * bfd.RETRY_INTERVAL)
    sessions.set_peers(())
    await trio.sleep(10 * bfd.RETRY_INTERVAL)
    assert attempts == [number * bfd.RETRY_INTERVAL for number in range(4)]


async def test_a_session_that_cannot_start_is_reported_as_down_with_the_reason(attempts: list[float]) -> None:
    has_changed = trio.Event()
    sessions = make_sessions(has_changed.set)
    sessions.set_peers((ROUTER,))
    assert has_changed.is_set()
    (status,) = (await sessions.snapshot()).peers
    assert (status.state, status.ups) == ("Down", 0)
    assert "Cannot assign requested address" in str(status.problem)


async def test_a_session_is_not_started_again_by_an_unchanged_list_of_peers(attempts: list[float]) -> None:
    sessions = make_sessions()
    sessions.set_peers((ROUTER,))
    sessions.set_peers((ROUTER,))
    assert len(attempts) == 1
    assert sessions
    sessions.set_peers(())
    assert not sessions
