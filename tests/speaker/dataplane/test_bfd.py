"""BFD sessions of the desired state: validation, and changes without effect on unchanged sessions."""

from __future__ import annotations

import math
import random
from typing import Any

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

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
        bfd.check(tuple(peers))


@given(
    st.lists(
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
        bfd.check(tuple(peers))
    except MessageError:
        return
    assert all(10 <= peer.receive <= 60000 for peer in peers)


async def test_only_a_session_that_did_not_start_needs_a_timer(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    sessions = bfd.Sessions(changed=lambda: None, happened=lambda *_: None, rng=random.Random(1))
    tried: list[float] = []

    def add(*_: Any) -> Any:
        tried.append(trio.current_time())
        raise OSError(99, "Cannot assign requested address")

    monkeypatch.setattr(sessions._driver, "add", add)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sessions.run)
        await trio.testing.wait_all_tasks_blocked()
        assert trio.lowlevel.current_statistics().seconds_to_next_deadline == math.inf
        sessions.set_peers((BfdPeer("192.0.2.1", local="203.0.113.9"),))
        await trio.sleep(3.5 * bfd.RETRY_INTERVAL)
        assert len(tried) == 4
        nursery.cancel_scope.cancel()


async def test_a_session_that_cannot_start_is_reported_and_tried_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    changes: list[str] = []
    sessions = bfd.Sessions(
        changed=lambda: changes.append("changed"), happened=lambda *_: None, rng=random.Random(1)
    )
    added: list[str] = []

    def add(peer: Any, *_: Any) -> Any:
        added.append(peer.address)
        raise OSError(99, "Cannot assign requested address")

    monkeypatch.setattr(sessions._driver, "add", add)
    sessions.set_peers((BfdPeer("192.0.2.1", local="203.0.113.9"),))
    assert sessions
    (state,) = (await sessions.snapshot()).peers
    assert (state.state, state.ups) == ("Down", 0)
    assert "Cannot assign requested address" in str(state.problem)
    sessions.set_peers((BfdPeer("192.0.2.1", local="203.0.113.9"),))
    assert added == ["192.0.2.1"]
    sessions.set_peers(())
    assert not sessions
    assert changes == ["changed"] * 3
