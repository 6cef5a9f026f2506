"""Tests that each signal that should end a program calls its stop function."""

from __future__ import annotations

import os
import signal

import pytest
import trio

from crier.ops.lifecycle import stop_on_signal
from tests.tools.waiting import PATIENCE


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGQUIT])
async def test_stop_signals(number: signal.Signals) -> None:
    received: list[signal.Signals] = []
    stopped = trio.Event()

    def stop(signal_number: signal.Signals) -> None:
        received.append(signal_number)
        stopped.set()

    async with trio.open_nursery() as nursery:
        await nursery.start(stop_on_signal, stop)
        os.kill(os.getpid(), number)
        with trio.fail_after(PATIENCE):
            await stopped.wait()
        nursery.cancel_scope.cancel()
    assert received == [number]
