"""Tests the queue of reports for the control plane.  A snapshot is only marked, and made when it is read.

A snapshot is a present state: the gossip members, or the data plane's health ("pulse").  Events are queued.
"""

from __future__ import annotations

import pytest
import trio

from speaker.dataplane.reports.outbox import Outbox
from speaker.ipc.messages import MAX_EVENTS, DataPlaneEvent, DataPlaneHealth, EncodedDataPlaneMessage, Members

HEALTH = DataPlaneHealth(1.0, 0.0, 0.0, 0, 0)  # the values do not matter


class Sources:
    """Counts how often each snapshot is made."""

    def __init__(self) -> None:
        self.snapshots: list[str] = []
        self.outbox = Outbox({"members": self.members, "pulse": self.pulse})

    async def members(self) -> Members:
        self.snapshots.append("members")
        return Members((), joined=len(self.snapshots) > 1)

    async def pulse(self) -> DataPlaneHealth:
        self.snapshots.append("pulse")
        return HEALTH


def event(number: int) -> DataPlaneEvent:
    return DataPlaneEvent(float(number), "took_over", "192.0.2.1")


async def test_a_new_control_plane_gets_every_snapshot_and_then_the_events() -> None:
    sources = Sources()
    outbox = sources.outbox
    outbox.add_event(event(1))
    outbox.request_all_snapshots()
    received: list[EncodedDataPlaneMessage] = [await outbox.next() for _ in range(3)]
    assert received == [Members((), joined=False), HEALTH, event(1)]


async def test_a_snapshot_is_made_once_when_it_is_read() -> None:
    sources = Sources()
    for _ in range(100):
        sources.outbox.request_snapshot("members")
    assert sources.snapshots == []
    assert await sources.outbox.next() == Members((), joined=False)
    assert sources.snapshots == ["members"]
    assert not sources.outbox.has_messages


async def test_the_oldest_events_are_dropped_and_counted() -> None:
    outbox = Outbox({})
    for number in range(MAX_EVENTS + 5):
        outbox.add_event(event(number))
    assert outbox.lost_event_count == 5
    assert await outbox.next() == event(5)


async def test_waiting_ends_with_the_next_message(autojump_clock: trio.testing.MockClock) -> None:
    outbox = Sources().outbox
    async with trio.open_nursery() as nursery:

        @nursery.start_soon
        async def later() -> None:
            await trio.sleep(5)
            outbox.request_snapshot("pulse")

        assert await outbox.next() == HEALTH
    assert trio.current_time() == pytest.approx(5)
