"""Tests the pollers, with which a member waits until a UDP packet arrives or a deadline passes.

`set` changes the deadline, and `wait` waits.  `TimerPoller` uses Linux's timerfd, and `ScopePoller` the event
loop's deadlines.  The fixture `any_poller` runs a test with both.
"""

import contextlib
import socket
from collections.abc import AsyncIterator, Iterator

import pytest
import trio
import trio.testing

from memberlist.driver.poller import Poller, ScopePoller, TimerPoller, poller
from tests.tools.waiting import PATIENCE

LONG = 1000.0


@pytest.fixture
def udp() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as one:
        one.bind(("127.0.0.1", 0))
        one.setblocking(False)
        yield one


@pytest.fixture(params=[TimerPoller, ScopePoller])
async def any_poller(udp: socket.socket, request: pytest.FixtureRequest) -> AsyncIterator[Poller]:
    with contextlib.closing(request.param(udp)) as made:
        yield made


def send_packet(udp: socket.socket) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.sendto(b"x", udp.getsockname())


async def test_wait_returns_at_the_deadline(any_poller: Poller) -> None:
    with trio.fail_after(PATIENCE):
        for _ in range(3):
            at = trio.current_time() + 0.01
            any_poller.set(at)
            await any_poller.wait()
            assert trio.current_time() >= at - 1e-6


async def test_wait_returns_while_the_socket_is_readable(udp: socket.socket, any_poller: Poller) -> None:
    with trio.fail_after(PATIENCE):
        any_poller.set(float("inf"))
        send_packet(udp)
        await any_poller.wait()
        await any_poller.wait()
        assert udp.recv(10) == b"x"
        with trio.move_on_after(0.02) as scope:
            await any_poller.wait()
        assert scope.cancelled_caught


async def test_the_deadline_can_change_during_a_wait(any_poller: Poller) -> None:
    with trio.fail_after(PATIENCE):
        any_poller.set(trio.current_time() + LONG)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(any_poller.wait)
            await trio.testing.wait_all_tasks_blocked()
            any_poller.set(trio.current_time())
        # Now postpone the deadline during a wait.  If the wait has ended already, try with more time.
        for lead in (0.01, 0.1, 1.0, 10.0):  # a busy machine may take this long to set the deadline
            ended = trio.Event()

            async def wait(ended: trio.Event = ended) -> None:
                await any_poller.wait()
                ended.set()

            at = trio.current_time() + 2 * lead
            any_poller.set(at - lead)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait)
                await trio.testing.wait_all_tasks_blocked()
                if under_way := not ended.is_set():
                    any_poller.set(at)
            if under_way:
                assert trio.current_time() >= at - 1e-6
                return
        pytest.fail("no wait was ever under way")


async def test_a_deadline_in_the_past_ends_the_wait(any_poller: Poller) -> None:
    with trio.fail_after(PATIENCE):
        any_poller.set(trio.current_time() - 5.0)
        await any_poller.wait()


async def test_readable_is_true_while_a_packet_waits(udp: socket.socket, any_poller: Poller) -> None:
    for payload in (b"x", b""):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
            other.sendto(payload, udp.getsockname())
        assert any_poller.readable()
        assert udp.recv(10) == payload
    with contextlib.closing(TimerPoller(udp)) as timer:
        timer.set(trio.current_time() - 1.0)  # a passed deadline is nothing to read
        assert not timer.readable()


async def test_linux_uses_the_timer(udp: socket.socket) -> None:
    with contextlib.closing(poller(udp)) as chosen:
        assert isinstance(chosen, TimerPoller)
