"""Blocks the API writes of a controller that is not the leader (fencing).

A suspended process may not have noticed yet that its Lease has expired.  So each write checks the time
itself, just before it is sent.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

from crier.kube.errors import Unavailable
from crier.kube.transport import Transport, WrappedTransport
from crier.ops.clock import uptime


class Fence:
    """Allows writes only while this controller is the leader.

    Each thread enters the fence for one write.  The leader election opens the fence until the Lease expires.
    """

    def __init__(self, now: Callable[[], float] = uptime) -> None:
        self._now = now
        self._lock = threading.Lock()
        self._open_until = float("-inf")
        self._closed = False
        self._active_writes = 0

    def open_until(self, moment: float) -> None:
        """Allow writes until this time of the clock `now`."""
        with self._lock:
            self._open_until = moment

    def close(self) -> None:
        """Refuse all further writes.  Writes that are under way continue, and `active_writes` counts them."""
        with self._lock:
            self._closed = True

    @property
    def active_writes(self) -> int:
        """Number of writes under way."""
        return self._active_writes

    @contextmanager
    def enter(self) -> Iterator[None]:
        """Allow one write in the `with` block.  Raises Unavailable if the fence is closed."""
        with self._lock:
            if self._closed or self._now() >= self._open_until:
                raise Unavailable(0, "NotLeading", "this controller does not lead, so it does not write")
            self._active_writes += 1
        try:
            yield
        finally:
            with self._lock:
                self._active_writes -= 1


class FencedTransport(WrappedTransport):
    """Sends requests over another transport, but writes only while the fence is open."""

    def __init__(self, inner: Transport, fence: Fence) -> None:
        super().__init__(inner)
        self._fence = fence

    def around(self, method: str, /) -> AbstractContextManager[None]:
        """Return the context in which one request with this HTTP method is sent."""
        return nullcontext() if method == "GET" else self._fence.enter()
