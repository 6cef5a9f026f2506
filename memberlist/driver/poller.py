"""Lets a member's main task wait until a UDP packet arrives or its next deadline passes.

To detect failures fast, an idle gossip member wakes up about 40 times a second, which takes nearly all of its
CPU time.  On Linux, a kernel timer makes this a third cheaper than the event loop's own deadlines.
"""

from __future__ import annotations

import ctypes
import os
import select
import socket
import sys
import time
from typing import Final, TypeAlias

import anyio

from memberlist.driver.clock import clock

CLOCK_MONOTONIC: Final = 1
ABSOLUTE: Final = 1
"""The flag TFD_TIMER_ABSTIME: the timer has an absolute time."""
LATEST_DEADLINE: Final = 4e9
"""Latest deadline that the timer gets, in seconds since the machine started: 127 years."""


class KernelTimer:
    """A file descriptor that is readable from a deadline on (timerfd).  Needs `has_kernel_timers()`."""

    def __init__(self) -> None:
        assert _create is not None
        self.fd: int = _create(CLOCK_MONOTONIC, os.O_NONBLOCK | os.O_CLOEXEC)
        if self.fd < 0:
            raise OSError(ctypes.get_errno(), "timerfd_create")
        self._setting = _Setting()
        self._at = 0.0
        self._offset = clock()() - time.monotonic()
        """The event loop's clock minus the kernel's monotonic clock.  `clock()` returns a function."""

    def set(self, at: float) -> None:
        """Replace the deadline.  `at` is a time on the event loop's clock."""
        if at == self._at:
            return
        self._at = at
        seconds = min(at - self._offset, LATEST_DEADLINE)
        setting = self._setting
        setting.seconds = whole = max(int(seconds), 0)
        setting.nanoseconds = max(int((seconds - whole) * 1e9), 1)  # zero would stop the timer
        _set(self.fd, ABSOLUTE, setting, None)

    def close(self) -> None:
        os.close(self.fd)


def has_kernel_timers() -> bool:
    return _create is not None


class TimerPoller:
    """Waits for a socket and a `KernelTimer` at once.  Linux only."""

    def __init__(self, udp: socket.socket) -> None:
        self._timer = KernelTimer()
        self._either = select.epoll()
        """An epoll descriptor, which is readable if the socket or the timer is."""
        self._either.register(udp, select.EPOLLIN)
        self._either.register(self._timer.fd, select.EPOLLIN)
        self._either_fd = self._either.fileno()
        self._udp = select.poll()
        self._udp.register(udp, select.POLLIN)

    def set(self, at: float) -> None:
        """Set the deadline for the current or next `wait`, on the event loop's clock."""
        self._timer.set(at)

    async def wait(self) -> None:
        """Wait until the socket is readable or the deadline has passed."""
        await anyio.wait_readable(self._either_fd)

    def readable(self) -> bool:
        """Return False if the socket has nothing to read.

        This call is much cheaper than an attempt to read.
        """
        return bool(self._udp.poll(0))

    def close(self) -> None:
        anyio.notify_closing(self._either_fd)
        self._either.close()
        self._timer.close()


class ScopePoller:
    """Replaces `TimerPoller` on systems without timerfd, with the event loop's own deadlines."""

    def __init__(self, udp: socket.socket) -> None:
        self._udp, self._at = udp, 0.0
        self._scope = anyio.CancelScope()

    def set(self, at: float) -> None:
        self._scope.deadline = self._at = at

    async def wait(self) -> None:
        with anyio.CancelScope(deadline=self._at) as self._scope:
            await anyio.wait_readable(self._udp)

    def readable(self) -> bool:
        return True

    def close(self) -> None:
        pass


Poller: TypeAlias = TimerPoller | ScopePoller


def poller(udp: socket.socket) -> Poller:
    """Return the poller that this system supports."""
    return TimerPoller(udp) if has_kernel_timers() else ScopePoller(udp)


class _Setting(ctypes.Structure):
    """The C type `struct itimerspec`.  The interval stays 0, so the timer fires once."""

    _fields_ = (
        ("interval_seconds", ctypes.c_long),
        ("interval_nanoseconds", ctypes.c_long),
        ("seconds", ctypes.c_long),
        ("nanoseconds", ctypes.c_long),
    )
    seconds: int
    nanoseconds: int


_libc: Final = ctypes.CDLL(None, use_errno=True) if sys.platform != "win32" else None
# `_Setting` assumes that `time_t` is a `long`, which is certain only on 64-bit systems.
_create = getattr(_libc, "timerfd_create", None) if ctypes.sizeof(ctypes.c_long) == 8 else None
if _libc is not None and _create is not None:
    _set = _libc.timerfd_settime
    _set.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.POINTER(_Setting), ctypes.c_void_p)
