"""Logs the data plane's events and sends them to the control plane, without delaying ARP replies.

An event is, for example, the takeover of a VIP.
"""

from __future__ import annotations

import time
from collections import deque
from typing import Final

import trio

from crier.ops import logs
from crier.ops.pacing import Wakeup, sleep_as_long_as_worked
from speaker.dataplane.reports.outbox import Outbox
from speaker.ipc.messages import DataPlaneEvent

log = logs.get(__name__)

MAX_WAITING: Final = 65536
_BATCH_SIZE: Final = 16
"""Number of events that are logged before other tasks run."""


class EventLog:
    """A queue of events.

    It is needed because thousands of events can happen at once, and a log line takes as long as ten ARP
    replies.
    """

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._waiting: deque[DataPlaneEvent] = deque(maxlen=MAX_WAITING)
        self._wakeup = Wakeup()

    def report(self, what: str, subject: str, why: str, mac: str = "") -> None:
        """Queue the event `what` about a VIP, member or interface.  `mac`: the other host in a conflict."""
        if len(self._waiting) == MAX_WAITING:
            self._outbox.lost_event_count += 1
        self._waiting.append(DataPlaneEvent(time.time(), what, subject, why, mac))
        self._wakeup.set()

    def forward(self, limit: int) -> None:
        """Log at most `limit` events and pass them to the control plane."""
        for _ in range(min(limit, len(self._waiting))):
            event = self._waiting.popleft()
            # The line's own time is later.  `crier drill` measures from `at`.
            log.info(event.what, subject=event.subject, why=event.why, at=event.at)
            self._outbox.add_event(event)

    async def run(self) -> None:
        """Forward events.  Never returns."""
        while True:
            if not self._waiting:
                await self._wakeup.wait()
            began = trio.current_time()
            self.forward(_BATCH_SIZE)
            # Pause as long as the logging took, so that other tasks get half of the time.
            await sleep_as_long_as_worked(began)
