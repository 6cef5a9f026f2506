"""Gives the lab's test client and backends real-time priority and the kernel's receive timestamps.

Both make the measured outages precise, also on a busy machine.
"""

from __future__ import annotations

import os
import socket
import struct
import time
from contextlib import suppress
from typing import Any, Final

NICENESS: Final = -10
PRIORITY: Final = 2
"""Real-time priority (SCHED_FIFO) of the test client and the backends.

It is one higher than that of Crier's own processes, so that the client never waits for them, as if it had its
own machine.
"""
_TIMESTAMPS: Final = 35  # SO_TIMESTAMPNS and SCM_TIMESTAMPNS, socket(7); Python has no name for it
_TIMESPEC: Final = struct.Struct("@ll")
_ANCILLARY: Final = socket.CMSG_SPACE(_TIMESPEC.size)
MAX_BRACKET: Final = 50e-6
"""Longest time in seconds for reading two clocks so that their times can be compared."""


def use_realtime_priority() -> None:
    """Give this process real-time priority, if the system allows it.

    Call it before threads start, because they inherit the priority.  A thread with low priority could hold
    Python's interpreter lock and delay the others.
    """
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, NICENESS)
    with suppress(OSError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(PRIORITY))


def drop_realtime_priority(pid: int) -> None:
    """Give all threads of a process normal priority.  Do nothing if it has ended."""
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            os.sched_setscheduler(int(thread), os.SCHED_OTHER, os.sched_param(0))


class Arrivals:
    """Reads datagrams together with the time at which the kernel received them.

    So the time is right even if this process reads them late.  It is converted to CLOCK_MONOTONIC.
    """

    def __init__(self) -> None:
        self._ahead = time.time() - time.monotonic()

    def calibrate(self) -> None:
        """Measure again how far the wall clock, which the timestamps use, is ahead of CLOCK_MONOTONIC."""
        before, wall_time, after = time.monotonic(), time.time(), time.monotonic()
        if after - before < MAX_BRACKET:
            self._ahead = wall_time - (before + after) / 2

    @staticmethod
    def enable_timestamps(sock: socket.socket) -> None:
        sock.setsockopt(socket.SOL_SOCKET, _TIMESTAMPS, 1)

    def receive(self, sock: socket.socket) -> tuple[bytes, float, Any]:
        """Return a datagram, its time of arrival and its sender.  Raises BlockingIOError if there is none."""
        data, ancillary, _, origin = sock.recvmsg(2048, _ANCILLARY)
        now = time.monotonic()
        for level, kind, value in ancillary:
            if level == socket.SOL_SOCKET and kind == _TIMESTAMPS and len(value) >= _TIMESPEC.size:
                seconds, nanoseconds = _TIMESPEC.unpack_from(value)
                return data, min(now, seconds + nanoseconds * 1e-9 - self._ahead), origin
        return data, now, origin
