"""Keeps one control plane process running and exchanges messages with it.

A faulty control plane cannot disturb the data plane.  Its messages are checked and have a limited size.  If
it does not read messages, newer ones replace them.  If it exits, hangs or sends invalid messages, it is
restarted.

A control plane is starting until it sends its first message.  On a slow machine that can take any time.  So
a control plane that is starting hangs only if it also gets no processor time.  The kubelet's probes end a
start that never ends.

This code runs in the data plane.  The control plane is its child, and watches the Kubernetes API.
"""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import struct
import termios
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from crier.ops import logs
from crier.ops.pacing import next_tick, sleep_as_long_as_worked
from crier.ops.system_calls import pidfd_open
from speaker.dataplane.child_process import ChildProcess, Process
from speaker.dataplane.reports.outbox import Outbox
from speaker.ipc.frames import FrameReader
from speaker.ipc.messages import (
    EncodedDataPlaneMessage,
    Hello,
    LazyControlPlaneMessage,
    MessageError,
    decode_from_controlplane,
    encode,
)

log = logs.get(__name__)

BACKOFF_MIN: Final = 0.1
BACKOFF_MAX: Final = 10.0
BACKOFF_RESET_AFTER: Final = 10.0
"""Seconds that a control plane must run until the backoff starts from `BACKOFF_MIN` again."""

HANG_TIMEOUT: Final = 25.0
"""A control plane that has read no message for this time in seconds is restarted.  After 30 s the kubelet
would restart the whole Pod, including the data plane."""

_CHECK_INTERVAL: Final = 2.25
"""Seconds between two checks for a hang.  The data plane sends a health report every 2 s.  With 2 s, each
check could happen just after a report was written, and never find the socket empty."""

STOP_TIMEOUT: Final = 1.8
"""Seconds from SIGTERM to SIGKILL when the control plane is stopped."""

STACK_DUMP_TIMEOUT: Final = 0.5
"""Seconds from SIGUSR1, at which a hanging control plane logs its stack and ends, to SIGKILL."""


class _StartProgress:
    """Measures the work of a control plane until it sends its first message."""

    def __init__(self, pid: int) -> None:
        # The ID of the process's CPU-time clock.  Python lacks clock_getcpuclockid(3), which has this
        # formula.
        self._clock = ~pid << 3 | 2
        self._used = 0
        """Nanoseconds of CPU time at the last call."""
        self.is_over = False

    def has_advanced(self) -> bool:
        """Return whether the control plane is starting, and has used a processor since the last call."""
        if self.is_over:
            return False
        before = self._used
        with suppress(OSError):  # it has ended
            self._used = time.clock_gettime_ns(self._clock)
        return self._used > before


class Supervisor:
    """Starts the control plane, and restarts it when it exits or hangs."""

    def __init__(
        self,
        start: Callable[[], ChildProcess],
        outbox: Outbox,
        *,
        hello: Callable[[int], Hello],
        handle: Callable[[LazyControlPlaneMessage], Awaitable[None]],
        first: ChildProcess | None = None,
    ) -> None:
        """`handle` is called with each message of the control plane, and may raise MessageError.

        `start`: starts a control plane, or raises OSError.
        `hello`: returns the first message for it, given the number of starts so far.
        `first`: the control plane that `__main__` has started.
        """
        self._start = start
        self._outbox = outbox
        self._hello = hello
        self._handle = handle
        self._first = first
        self.starts = 0
        self._scope = trio.CancelScope()
        self._stopped = trio.Event()

    async def run(self) -> None:
        """Keep a control plane running until `stop` is called."""
        with self._scope:
            await self._restart_forever()
        self._stopped.set()

    async def stop(self) -> None:
        """End the control plane within `STOP_TIMEOUT`, and do not start another one."""
        self._scope.cancel()
        await self._stopped.wait()

    async def _restart_forever(self) -> None:
        backoff = BACKOFF_MIN
        while True:
            began = trio.current_time()
            try:
                why = await self._run_one()
            except* OSError as problems:  # no memory, no descriptors, no such program
                why = f"not started: {problems.exceptions[0]}"
            lived = trio.current_time() - began
            if lived >= BACKOFF_RESET_AFTER:
                backoff = BACKOFF_MIN
            log.warning("controlplane_ended", why=why, lived=lived, restart_in=backoff)
            await trio.sleep(backoff)
            backoff = min(2 * backoff, BACKOFF_MAX)

    async def _run_one(self) -> str:
        """Start a control plane and return why it ended.  Raises OSError if it cannot be started."""
        child, self._first = self._first or self._start(), None
        process = child.process
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(child.socket))
        async with stream:
            self.starts += 1
            log.info("controlplane_started", pid=process.pid, starts=self.starts)
            # Four tasks run until the first returns a reason to end this control plane.
            causes: list[str] = []
            start = _StartProgress(process.pid)
            try:
                async with trio.open_nursery() as nursery:

                    async def end_with(task: Awaitable[str]) -> None:
                        causes.append(await task)
                        nursery.cancel_scope.cancel()

                    async def end_if_hung() -> None:
                        await end_with(_wait_until_hung(child.socket, start.has_advanced))
                        await _signal_and_wait(process, signal.SIGUSR1, STACK_DUMP_TIMEOUT)

                    nursery.start_soon(end_with, self._read_messages(stream, start))
                    nursery.start_soon(end_with, self._send_messages(stream))
                    nursery.start_soon(end_if_hung)
                    nursery.start_soon(end_with, _wait_until_exited(process))
            finally:
                # SIGTERM only if the speaker stops; a faulty control plane is killed at once
                await _end(process, terminate=not causes)
        return f"{causes[0]}; {_status(process)}"

    async def _read_messages(self, stream: trio.abc.ReceiveStream, start: _StartProgress) -> str:
        frames = FrameReader(stream)
        try:
            while (body := await frames.read()) is not None:
                start.is_over = True
                began = trio.current_time()
                message = decode_from_controlplane(body)
                # a control plane that ends now must not leave half of its desired state applied
                with trio.CancelScope(shield=True):
                    await self._handle(message)
                # Sleep as long as this message took (at most 0.1 s), so that a flood cannot starve ARP.
                await sleep_as_long_as_worked(began)
        except MessageError as problem:
            return f"sent an invalid message: {problem}"
        return "closed its socket"

    async def _send_messages(self, stream: trio.abc.SendStream) -> str:
        # The outbox queues the data plane's reports.  A new control plane needs all state again.
        self._outbox.request_all_snapshots()
        message: EncodedDataPlaneMessage = self._hello(self.starts)
        began = trio.current_time()
        while True:
            try:
                await stream.send_all(encode(message))
            except trio.BrokenResourceError:
                return "closed its socket"
            except MessageError as problem:  # too many VIPs for one report
                log.warning("report_too_large", error=problem)
            # Sleep in the same way between two messages.  After the last one, that would be a useless wakeup.
            if self._outbox.has_messages:
                await sleep_as_long_as_worked(began)
            await self._outbox.wait()
            began = trio.current_time()
            message = await self._outbox.next()


async def _wait_until_exited(process: Process) -> str:
    await _wait(process)
    return "exited"


async def _wait(process: Process) -> None:
    if process.poll() is None:
        descriptor = pidfd_open(process.pid)
        try:
            await trio.lowlevel.wait_readable(descriptor)
        finally:
            os.close(descriptor)
        process.wait()


async def _wait_until_hung(sock: socket.socket, start_has_advanced: Callable[[], bool]) -> str:
    """Wait until the control plane has for `HANG_TIMEOUT` neither read a message nor made progress with its
    start.  Return the reason.
    """
    waiting, since = 0, trio.current_time()
    while True:
        await trio.sleep_until(min(next_tick(trio.current_time(), _CHECK_INTERVAL), since + HANG_TIMEOUT))
        # TIOCOUTQ: the amount of sent data that the control plane has not read yet.
        (now_waiting,) = struct.unpack("i", fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)))
        # Fewer bytes than before, or none: the control plane reads.
        if start_has_advanced() or now_waiting == 0 or now_waiting < waiting:
            since = trio.current_time()
        waiting = now_waiting
        if trio.current_time() >= since + HANG_TIMEOUT:
            return f"read nothing for {HANG_TIMEOUT:g} s"


async def _signal_and_wait(process: Process, number: signal.Signals, seconds: float) -> None:
    process.send_signal(number)
    with trio.move_on_after(seconds, shield=True):
        await _wait(process)


async def _end(process: Process, *, terminate: bool) -> None:
    with trio.CancelScope(shield=True):
        if terminate:
            await _signal_and_wait(process, signal.SIGTERM, STOP_TIMEOUT)
        if process.returncode is None:
            process.kill()
        await _wait(process)


def _status(process: Process) -> str:
    code = process.returncode
    assert code is not None
    names = {each.value: each.name for each in signal.Signals}  # most real-time signals have none
    return f"killed by {names.get(-code, f'signal {-code}')}" if code < 0 else f"status {code}"
