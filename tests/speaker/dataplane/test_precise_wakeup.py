"""Tests that a near deadline gets a kernel timer, which wakes the task without trio's own timeout."""

from __future__ import annotations

import contextlib

import trio
import trio.testing

from speaker.dataplane import precise_wakeup
from speaker.dataplane.precise_wakeup import PreciseWakeup
from tests.tools.waiting import PATIENCE


async def test_the_kernel_timer_ends_each_wait(nursery, monkeypatch):
    monkeypatch.setattr(precise_wakeup, "NEAR", PATIENCE)  # every deadline counts as near
    wakeup = PreciseWakeup()
    nursery.start_soon(wakeup.run)
    await trio.testing.wait_all_tasks_blocked()
    with trio.fail_after(PATIENCE):
        # trio's timeout never fires
        monkeypatch.setattr(trio, "move_on_at", lambda _: contextlib.nullcontext())
        for _ in range(2):
            now = trio.current_time()
            # Stop the clock: if a busy machine passed the deadline before `wait`, no timer would be set.
            monkeypatch.setattr(trio, "current_time", lambda now=now: now)
            await wakeup.wait(now + 0.0005)
            monkeypatch.setattr(trio, "current_time", trio._core.current_time)
            assert trio.current_time() >= now + 0.0004
