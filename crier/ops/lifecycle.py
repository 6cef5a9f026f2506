"""Handles SIGTERM, SIGINT and SIGQUIT in a trio program, so that it can shut down in order."""

from __future__ import annotations

import signal
from collections.abc import Callable, Sequence
from typing import Final

import trio


def find_signals(*names: str) -> tuple[signal.Signals, ...]:
    """Return those of the signals that this system has.  Windows lacks most."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


STOP_SIGNALS: Final = find_signals("SIGTERM", "SIGINT", "SIGQUIT")


async def stop_on_signal(
    stop: Callable[[signal.Signals], None],
    which: Sequence[signal.Signals] = STOP_SIGNALS,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Call `stop` for each signal in `which`, until cancelled.

        await nursery.start(stop_on_signal, lambda _: nursery.cancel_scope.cancel())

    A second signal calls `stop` again. The program can then end faster.
    """
    with trio.open_signal_receiver(*which) as signals:
        task_status.started()
        async for number in signals:
            stop(signal.Signals(number))


async def watch_stop_signals(program: trio.Nursery) -> trio.Event:
    """Return an event that the first stop signal sets.  The second one cancels the program."""
    stopping = trio.Event()

    def stop(_: signal.Signals) -> None:
        if stopping.is_set():
            program.cancel_scope.cancel()
        stopping.set()

    await program.start(stop_on_signal, stop)
    return stopping
