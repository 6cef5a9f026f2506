"""The loop of each task with which the speaker keeps objects in the Kubernetes API up to date.

A subclass compares the watched objects with what they should be, and writes the difference.  This loop calls
it after each change, and repeats a failed write with exponential backoff.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final

import trio

from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.ops import logs
from crier.ops.pacing import Wakeup, backoff_seconds
from speaker.settings import Settings

log = logs.get(__name__)

WATCH_TIMEOUT: Final = 5.0
"""Longest time in seconds until the watch reports a write of this speaker."""


class Writer(ABC):
    """Calls `write` after each `wake`, and again after a failure."""

    kind: str
    """The kind of the objects, such as `Lease`, for logs and metrics."""

    def __init__(self, api: Api, settings: Settings, on_error: Callable[[str], None]) -> None:
        """Create an idle writer.  `on_error` is called with the kind of each object that was not written."""
        self._api, self._settings = api, settings
        self._node = settings.node_name
        self._namespace = settings.namespace
        self._wakeup = Wakeup()
        self._on_error = on_error

    def wake(self) -> None:
        """Request a check of the objects, because something changed."""
        self._wakeup.set()

    async def run(self) -> None:
        """Write until cancelled."""
        failures = 0
        until = math.inf
        while True:
            await self._wakeup.wait(until)
            try:
                until = await self.write()
                failures = 0
            except ApiError as problem:
                failures += 1
                self._on_error(self.kind)
                log.warning("status_not_written", kind=self.kind, error=problem, failures=failures)
                await trio.sleep(backoff_seconds(failures))
                until = trio.current_time()

    @abstractmethod
    async def write(self) -> float:
        """Write all objects that differ from the wanted ones.

        Returns the time of the next check, as in `trio.current_time()`.  Raises ApiError.
        """
