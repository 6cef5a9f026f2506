"""Tests how Kubernetes Events are counted and limited (`Aggregator`), and sent (`Recorder`).

`offer(object, type, reason, message, now)` returns the Event to send, or None if the limit drops it.  As in
client-go, an object may have `BURST` Events at once, and one more every `REFILL` seconds.  A repetition
within `FORGET_AFTER` seconds keeps the Event's name, and raises its count.  `recorder.record` only queues an
Event, and `run` sends the queue.  `open_embedded` starts an in-process API server.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from crier.kube import events
from crier.kube.errors import StatusWire, status_error
from crier.kube.events import BURST, MAX_MESSAGE, MAX_QUEUED, REFILL, Aggregator, Recorder, Reference
from crier.kube.resources import EVENTS
from crier.kube.retry import MAX_REFUSALS
from lab.api import FaultRule
from tests.tools.virtual import on_virtual_clock
from tests.tools.virtual.api import Embedded, open_embedded
from tests.tools.waiting import until

ABOUT = Reference("v1", "Service", "default", "web", "uid-1")  # apiVersion, kind, namespace, name, UID


def test_a_repeated_event_is_counted() -> None:
    aggregator = Aggregator()
    first = aggregator.offer(ABOUT, "Normal", "Good", "all is well", 100.0)
    second = aggregator.offer(ABOUT, "Normal", "Good", "all is well", 101.0)
    other = aggregator.offer(ABOUT, "Warning", "Bad", "it is not", 102.0)
    assert first is not None
    assert second is not None
    assert first.count == 1
    assert (second.name, second.count, second.at) == (first.name, 2, 101.0)
    assert other is not None
    assert other.name != first.name
    assert other.count == 1
    # An object with the same name but another UID is a different object.
    reborn = Reference("v1", "Service", "default", "web", "uid-2")
    same = aggregator.offer(reborn, "Normal", "Good", "all is well", 103.0)
    assert same is not None
    assert same.count == 1


def test_an_old_event_is_created_again() -> None:
    aggregator = Aggregator()
    first = aggregator.offer(ABOUT, "Normal", "Good", "well", 0.0)
    later = aggregator.offer(ABOUT, "Normal", "Good", "well", events.FORGET_AFTER + 1)
    assert first is not None
    assert later is not None
    assert first.name != later.name
    assert later.count == 1


def test_events_of_one_object_are_limited() -> None:
    aggregator = Aggregator()
    sent = [aggregator.offer(ABOUT, "Normal", "R", f"message {number}", 0.0) for number in range(100)]
    assert sum(event is not None for event in sent) == BURST
    assert aggregator.offer(ABOUT, "Normal", "R", "later", REFILL + 1) is not None
    assert aggregator.offer(ABOUT, "Normal", "R", "much too soon", REFILL + 2) is None
    assert aggregator.offer(ABOUT, "Warning", "R", "has a limit of its own", REFILL + 2) is not None
    other = Reference("v1", "Service", "default", "other", "uid-9")
    assert aggregator.offer(other, "Normal", "R", "x", 0.0) is not None


def test_long_messages_are_cut() -> None:
    made = Aggregator().offer(ABOUT, "Normal", "R", "x" * 5000, 0.0)
    assert made is not None
    assert len(made.message) == MAX_MESSAGE


@settings(deadline=None)
@given(st.lists(st.tuples(st.integers(0, 30), st.integers(0, 5), st.floats(0, 1e6)), max_size=200))
def test_names_are_never_used_twice(offers: list[tuple[int, int, float]]) -> None:
    aggregator = Aggregator()
    made = [
        aggregator.offer(
            Reference("v1", "Service", "n", f"s{who}", f"u{who}"), "Normal", "R", str(what), when
        )
        for who, what, when in offers
    ]
    names = [event.name for event in made if event is not None and event.count == 1]
    assert len(set(names)) == len(names)


# ------------------------------------------------------------------------------------ sending


@asynccontextmanager
async def recording() -> AsyncIterator[tuple[Embedded, Recorder]]:
    async with open_embedded() as lab:
        recorder = Recorder(lab.connect(), "crier-test", host="n1", clock=lambda: 1_700_000_000.0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(recorder.run)
            yield lab, recorder
            nursery.cancel_scope.cancel()


async def sent(lab: Embedded, count: int) -> list[dict[str, Any]]:
    """Wait until the sum of the events' counts in the API is `count`, and return the events."""

    async def listed() -> list[dict[str, Any]]:
        pages = lab.connect().list_pages(EVENTS, namespace="default")
        return [msgspec.json.decode(item) async for page in pages for item in page.items]

    return await until(listed, lambda found: sum(event["count"] for event in found) == count)


@on_virtual_clock
async def test_all_fields_of_an_event() -> None:
    async with recording() as (lab, recorder):
        recorder.record(ABOUT, "Warning", "AllocationFailed", "no available IPs")
        (found,) = await sent(lab, 1)
        assert found["metadata"]["name"].startswith("web.")
        assert found["involvedObject"] == {
            "apiVersion": "v1",
            "kind": "Service",
            "namespace": "default",
            "name": "web",
            "uid": "uid-1",
        }
        assert found["source"] == {"component": "crier-test", "host": "n1"}
        assert found["type"] == "Warning"
        assert found["reason"] == "AllocationFailed"
        assert found["message"] == "no available IPs"
        assert found["count"] == 1
        assert found["firstTimestamp"] == found["lastTimestamp"] == "2023-11-14T22:13:20Z"


@on_virtual_clock
async def test_a_repeated_event_about_a_node_is_counted() -> None:
    """A Node has no namespace, but its events have one."""
    async with recording() as (lab, recorder):
        for _ in range(3):
            recorder.record(Reference("v1", "Node", "", "node-1", "node-1"), "Warning", "R", "again")
        (found,) = await sent(lab, 3)
        assert (found["count"], recorder.dropped) == (3, 0)


@on_virtual_clock
async def test_a_deleted_event_is_created_again() -> None:
    async with recording() as (lab, recorder):
        for _ in range(3):
            recorder.record(ABOUT, "Normal", "R", "again")
        (found,) = await sent(lab, 3)
        assert found["count"] == 3
        await lab.connect().delete(EVENTS, found["metadata"]["name"], namespace="default")
        recorder.record(ABOUT, "Normal", "R", "again")
        (found,) = await sent(lab, 1)  # the PATCH finds no Event, and a new one starts at 1
        assert found["count"] == 1


@on_virtual_clock
async def test_an_outage_delays_events_and_a_refused_event_is_dropped() -> None:
    """The next `times` requests fail.  503 is an outage, but 500 is retried only a few times."""
    async with recording() as (lab, recorder):
        lab.faults.set(FaultRule(verb="create", resource="events", status=503, times=2))
        recorder.record(ABOUT, "Normal", "R", "late")
        await sent(lab, 1)
        lab.faults.set(FaultRule(verb="create", resource="events", status=500, times=MAX_REFUSALS))
        recorder.record(ABOUT, "Normal", "R", "refused")
        recorder.record(ABOUT, "Normal", "R", "after")
        found = await sent(lab, 2)
        assert {event["message"] for event in found} == {"late", "after"}
        assert recorder.dropped == 1


@on_virtual_clock
async def test_the_queue_is_bounded_and_counts_the_dropped_events() -> None:
    async with open_embedded() as lab:
        recorder = Recorder(lab.connect(), "crier-test")
        for number in range(MAX_QUEUED + 10):
            about = Reference("v1", "Service", "default", f"s{number}", f"u{number}")
            recorder.record(about, "Normal", "R", str(number))
        assert recorder.dropped == 10


@pytest.mark.parametrize(
    ("status", "message", "is_logged"),
    [
        (403, "unable to create new content in namespace default because it is being terminated", False),
        (404, 'namespaces "default" not found', False),
        (403, "cannot create resource", True),  # for comparison: missing RBAC rights
    ],
)
@on_virtual_clock
async def test_an_event_in_a_deleted_namespace_is_dropped_without_a_warning(
    status: int,
    message: str,
    is_logged: bool,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(*_: object) -> None:
        raise status_error(StatusWire(message=message), status)

    monkeypatch.setattr(Recorder, "_send", refuse)
    async with recording() as (_, recorder):
        recorder.record(ABOUT, "Normal", "R", "late")
        await until(lambda: recorder.dropped)
    assert any(each.levelname == "WARNING" for each in caplog.records) == is_logged
