"""Tests `joined`: the data plane may respond for VIPs once it reaches a peer, or after `JOIN_TIMEOUT`."""

from __future__ import annotations

import trio

from memberlist import Config
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.l2.links import Excluded
from speaker.dataplane.ownership.handover import JOIN_TIMEOUT
from speaker.dataplane.settings import DataPlaneSettings
from speaker.ipc.messages import Members


async def test_a_speaker_that_reaches_no_other_one_reports_that_it_has_joined(autojump_clock: object) -> None:
    """Otherwise the only speaker of a cluster would write no ServiceL2Status."""
    plane = DataPlane(DataPlaneSettings("a"), Config.local(name="a"), Excluded(()))
    outbox, reports = plane.reports.outbox, []
    plane.ownership.handle_gossip_start(trio.current_time())
    outbox.request_snapshot("members")  # requests a first report
    async with trio.open_nursery() as nursery:
        nursery.start_soon(plane.run_timers)
        with trio.move_on_after(2 * JOIN_TIMEOUT):
            while True:
                if isinstance(message := await outbox.next(), Members):
                    reports.append(message.joined)
        nursery.cancel_scope.cancel()
    assert reports == [False, True]
