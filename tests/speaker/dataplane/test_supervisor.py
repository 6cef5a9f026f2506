"""Tests the supervision of control plane processes.  They are real; the clock omits pauses of the machine.

The data plane starts the control plane as a child, and talks to it over a socket pair.  It sends `Hello`
(protocol, node, generation, gossip enabled, number of starts), and then what is in the `Outbox`: snapshots
such as the health report "pulse", and events.  The scripts report back in `Seeds`, only because that message
carries any strings.  `_wait_until_hung(socket, has_progress)` returns once the child has, for `HANG_TIMEOUT`
(25 s), neither read a message nor made progress.  Progress is any CPU use before the child's first message.
"""

from __future__ import annotations

import itertools
import os
import signal
import socket
import sys
from collections.abc import Awaitable
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from speaker.dataplane import child_process, supervisor
from speaker.dataplane.reports.outbox import Outbox
from speaker.dataplane.supervisor import BACKOFF_MAX, BACKOFF_RESET_AFTER, HANG_TIMEOUT, Supervisor
from speaker.ipc.messages import DataPlaneEvent, DataPlaneHealth, Hello, LazyControlPlaneMessage, Seeds
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import PATIENCE, until

pytestmark = on_steady_clock

HEALTH = DataPlaneHealth(1.0, 0.0, 0.0, 0, 0)  # the values do not matter

PRELUDE = """
import os, socket, sys, time
sys.path.insert(0, {root!r})
from speaker.ipc.messages import *
sock = socket.socket(fileno=int(os.environ["CRIER_DATAPLANE_FD"]))
def read():
    header = b""
    while len(header) < HEADER:
        header += sock.recv(HEADER - len(header)) or sys.exit()
    body = b""
    while len(body) < frame_length(header):
        body += sock.recv(frame_length(header) - len(body)) or sys.exit()
    return decode(body)
"""


class Supervised:
    """A control plane process that runs `script`, and the messages that it has sent."""

    def __init__(self, script: str) -> None:
        root = str(Path(__file__).parents[3])
        self.received: list[LazyControlPlaneMessage] = []
        self.outbox = Outbox({"pulse": self._pulse})
        self.controlplane = Supervisor(
            partial(
                child_process.start, (sys.executable, "-c", PRELUDE.format(root=root) + script), os.environ
            ),
            self.outbox,
            hello=lambda starts: Hello(1, "a", 7, True, starts),
            handle=self._handle,
        )

    async def _pulse(self) -> DataPlaneHealth:
        return HEALTH

    async def _handle(self, message: LazyControlPlaneMessage) -> None:
        self.received.append(message)

    async def until_received(self, count: int) -> None:
        await until(lambda: self.received, lambda taken: len(taken) >= count)


async def run_until(supervised: Supervised, end: Awaitable[None]) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(supervised.controlplane.run)
        await end
        await supervised.controlplane.stop()


async def test_hello_is_the_first_message_and_snapshots_follow() -> None:
    supervised = Supervised(
        "said = [read(), read(), read()]\nsock.sendall(encode(Seeds(tuple(repr(m) for m in said))))\nread()\n"
    )
    event = DataPlaneEvent(1.0, "took_over", "192.0.2.1")
    supervised.outbox.add_event(event)
    await run_until(supervised, supervised.until_received(1))
    assert supervised.received == [Seeds((repr(Hello(1, "a", 7, True, 1)), repr(HEALTH), repr(event)))]


async def test_a_message_can_arrive_byte_by_byte() -> None:
    supervised = Supervised(
        "for byte in encode(Seeds(('10.0.0.1',))): sock.sendall(bytes([byte])); time.sleep(0.001)\n"
        "time.sleep(60)"
    )
    await run_until(supervised, supervised.until_received(1))
    assert supervised.received == [Seeds(("10.0.0.1",))]


async def test_a_lack_of_descriptors_ends_only_the_controlplane(monkeypatch: pytest.MonkeyPatch) -> None:
    real = supervisor.pidfd_open

    def fail_once(_pid: int) -> int:
        monkeypatch.setattr(supervisor, "pidfd_open", real)
        raise OSError("Too many open files")

    monkeypatch.setattr(supervisor, "pidfd_open", fail_once)
    supervised = Supervised("time.sleep(60)")
    await run_until(supervised, until(lambda: supervised.controlplane.starts == 2))


def has_ended(pid: int) -> bool:
    try:
        return ") Z " in Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError:  # its parent has noticed the end already
        return True


async def test_a_message_is_applied_completely_even_if_the_controlplane_ends() -> None:
    class Slow(Supervised):
        async def _handle(self, message: LazyControlPlaneMessage) -> None:
            assert isinstance(message, Seeds)
            while not has_ended(int(message.addresses[0])):
                await trio.lowlevel.checkpoint()
            for _ in range(20):
                await trio.lowlevel.checkpoint()
            await super()._handle(message)

    supervised = Slow("sock.sendall(encode(Seeds((str(os.getpid()),))))")
    await run_until(supervised, supervised.until_received(1))
    assert supervised.received


@pytest.mark.parametrize(
    "ending",
    [
        "sys.exit(3)",
        "os.kill(os.getpid(), 9)",
        "os.kill(os.getpid(), 35)",  # a signal without a name
        "sock.close(); time.sleep(60)",
        "sock.shutdown(2); time.sleep(60)",
        "sock.sendall(bytes(4)); time.sleep(60)",  # a frame of length 0
        "sock.sendall(b'\\xff' * 4); time.sleep(60)",  # too long a frame
        "sock.sendall(b'\\0\\0\\0\\1x'); time.sleep(60)",  # an invalid body
        "sock.sendall(encode(DataPlaneHealth(1, 0, 0, 0, 0))); time.sleep(60)",  # the wrong direction
    ],
)
@pytest.mark.variants
async def test_a_control_plane_that_fails_in_any_way_is_restarted(ending: str) -> None:
    hello = "first = read()\nsock.sendall(encode(Seeds((str(first.controlplane_starts),))))\n"
    supervised = Supervised(f"{hello}{ending}")
    await run_until(supervised, supervised.until_received(3))
    assert supervised.received[:3] == [Seeds(("1",)), Seeds(("2",)), Seeds(("3",))]


async def test_a_missing_program_is_tried_again_with_backoff(autojump_clock: trio.testing.MockClock) -> None:
    supervised = Supervised("")
    supervised.controlplane._start = partial(child_process.start, ("/nonexistent/controlplane",), os.environ)
    starts: list[float] = []

    async def five_starts() -> None:
        while len(starts) < 5:
            if supervised.controlplane.starts > len(starts):
                starts.append(trio.current_time())
            await trio.sleep(0.01)

    await run_until(supervised, five_starts())
    waits = [after - before for before, after in itertools.pairwise(starts)]
    # The backoff begins at 0.1 s and doubles.  0.02 s allow for the polling above.
    assert all(wait >= backoff - 0.02 for wait, backoff in zip(waits, (0.1, 0.2, 0.4, 0.8), strict=True))


def test_a_hung_control_plane_is_restarted_before_the_kubelet_restarts_the_pod() -> None:
    assert BACKOFF_MAX <= BACKOFF_RESET_AFTER  # the longest pause, and the run time that resets the pauses
    assert HANG_TIMEOUT < 30  # seconds after which the kubelet restarts the pod, with its data plane


async def test_a_control_plane_that_reads_nothing_counts_as_hung(autojump_clock):
    ours, theirs = socket.socketpair()
    slow_reads = 4
    with ours, theirs:
        async with trio.open_nursery() as nursery:

            @nursery.start_soon
            async def read_ever_so_slowly() -> None:
                for _ in range(100):
                    ours.send(b"news")
                for _ in range(slow_reads):
                    await trio.sleep(HANG_TIMEOUT - 1)
                    theirs.recv(4)

            why = await supervisor._wait_until_hung(ours, lambda: False)
    assert why == "read nothing for 25 s"
    last_read = slow_reads * (HANG_TIMEOUT - 1)
    # The socket is checked every 2.25 s: at 96.75 s the last read is noticed, and at 121.75 s the hang.
    assert last_read + HANG_TIMEOUT <= trio.current_time() < last_read + HANG_TIMEOUT + 1


async def test_a_control_plane_that_reads_at_once_never_counts_as_hung(autojump_clock):
    ours, theirs = socket.socketpair()
    with ours, theirs, trio.move_on_after(600) as ten_minutes:
        async with trio.open_nursery() as nursery:

            @nursery.start_soon
            async def read_each_pulse_a_little_later() -> None:
                while True:
                    ours.send(b"pulse")
                    await trio.sleep(0.01)
                    theirs.recv(5)
                    await trio.sleep(0.99)

            raise AssertionError(await supervisor._wait_until_hung(ours, lambda: False))
    assert ten_minutes.cancelled_caught


@pytest.fixture
def quick_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "HANG_TIMEOUT", 0.5)
    monkeypatch.setattr(supervisor, "_CHECK_INTERVAL", 0.05)


@pytest.mark.usefixtures("quick_checks")
async def test_a_control_plane_may_work_on_its_start_for_longer_than_it_may_hang() -> None:
    supervised = Supervised(
        # Uses the CPU for three times the hang timeout.
        "while time.process_time() < 1.5: pass\nsock.sendall(encode(Seeds(())))\nwhile True: read()"
    )
    await run_until(supervised, supervised.until_received(1))
    assert supervised.controlplane.starts == 1


@pytest.mark.usefixtures("quick_checks")
@pytest.mark.parametrize("script", ["time.sleep(600)", "sock.sendall(encode(Seeds(())))\nwhile True: pass"])
async def test_a_start_that_stands_still_and_a_loop_after_the_start_count_as_hung(script: str) -> None:
    supervised = Supervised(script)
    await run_until(supervised, until(lambda: supervised.controlplane.starts, lambda starts: starts > 1))
    assert supervised.controlplane.starts > 1


async def test_a_control_plane_that_ignores_sigterm_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "STOP_TIMEOUT", 0.1)
    supervised = Supervised(
        "import signal\nsignal.signal(signal.SIGTERM, lambda *_: None)\n"
        "sock.sendall(encode(Seeds((str(os.getpid()),))))\nwhile True: time.sleep(60)"
    )
    await run_until(supervised, supervised.until_received(1))
    (message,) = supervised.received
    assert isinstance(message, Seeds)
    with pytest.raises(ProcessLookupError):
        os.kill(int(message.addresses[0]), signal.SIG_DFL)  # signal 0 only tests that the process exists


async def test_a_hanging_controlplane_leaves_its_stack_in_the_log(monkeypatch, capfd):
    supervised = Supervised(
        "from speaker.controlplane import main\n"
        "def endless_hook(): sock.sendall(encode(Seeds(()))); time.sleep(600)\n"
        "main.speaker_settings.parse_or_exit = endless_hook\n"
        "main.main()"
    )

    async def hang_after_first_message(*_):
        await supervised.until_received(supervised.controlplane.starts)
        return "hangs"

    monkeypatch.setattr(supervisor, "_wait_until_hung", hang_after_first_message)
    monkeypatch.setattr(supervisor, "STACK_DUMP_TIMEOUT", PATIENCE)
    await run_until(supervised, until(lambda: supervised.controlplane.starts == 2))
    assert "in endless_hook" in capfd.readouterr().err
