"""Records when the event loop runs its tasks, for tests of what a program costs at rest."""

from __future__ import annotations

from collections import defaultdict

import trio


class _Steps(trio.abc.Instrument):
    def __init__(self) -> None:
        self.times: dict[str, list[float]] = defaultdict(list)
        self._recording_task = trio.lowlevel.current_task()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if task is not self._recording_task:
            self.times[task.name].append(trio.current_time())


async def record_steps(seconds: float) -> dict[str, list[float]]:
    """Wait on a virtual clock.  Return the times of the other tasks' steps, by the names of the tasks.

    Steps at the same time share one wake-up.
    """
    trio.lowlevel.add_instrument(steps := _Steps())
    await trio.sleep(seconds)
    trio.lowlevel.remove_instrument(steps)
    return steps.times
