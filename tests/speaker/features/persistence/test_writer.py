"""Tests when the writer of the BPF maps starts a round although no event has woken it."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from trio.testing import wait_all_tasks_blocked

from speaker.features.persistence.writer import REVIEW_INTERVAL, MapWriter


@pytest.mark.parametrize("change", ["bgp", "replies", "time", "failure"])
async def test_a_round_needs_a_reason(change, nursery):
    world = SimpleNamespace(bgp=[], replies=True, time=1.0)
    settings = SimpleNamespace(connection_wait=5, balance=False, answer_pings=False, egress=False)
    writer = MapWriter(
        settings,
        SimpleNamespace(hello=SimpleNamespace(node="a"), links=(), addresses=None),
        Mock(),
        list_bgp_vips=lambda: world.bgp,
        takes_new_flows=lambda: True,
        sees_replies=lambda: world.replies,
    )
    program, done = Mock(), Mock()
    nursery.start_soon(lambda: writer.run(program, links_written=Mock(), done=done))

    async def count_rounds():
        done.reset_mock()
        for _ in range(3):
            writer.wake_if_outdated(world.time)
            await wait_all_tasks_blocked()
        return done.call_count

    await count_rounds()
    assert await count_rounds() == 0
    if change == "failure":
        program.has_written.side_effect = OSError("no memory"), True
        writer.wake()
        await wait_all_tasks_blocked()
    else:
        setattr(world, change, {"bgp": ["192.0.2.1"], "replies": False, "time": REVIEW_INTERVAL}[change])
    assert await count_rounds() == 1
