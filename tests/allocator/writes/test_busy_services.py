"""Tests when a Service stops being busy.  Its write is for a deleted Service, so it needs no API."""

from unittest.mock import Mock

import trio.testing

from allocator.addresses.status_write import StatusWrite
from allocator.writes.queue import WriteQueue


async def test_a_write_that_ends_during_a_pass_leaves_its_service_busy_until_the_next(nursery):
    queue = WriteQueue(Mock(), {}, written=Mock(), refused=Mock(), wake=Mock())
    queue.put(StatusWrite(service="default/web", uid="1", resource_version="1", addresses=(), pool=""), 0.0)
    nursery.start_soon(queue.run)
    await trio.testing.wait_all_tasks_blocked()
    assert (queue.busy, queue.in_flight) == ({"default/web"}, 0)
    assert queue.take_finished((), 0) == {"default/web"}
    assert (queue.busy, queue.in_flight) == (set(), 0)
