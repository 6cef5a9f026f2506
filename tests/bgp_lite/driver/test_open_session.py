"""Tests `open_session` in trio and asyncio programs, and `open_blocking_session`, all in the same way.

The fixture `opened` opens a session in each of the three ways.  The test plays the router on loopback:
`router.accept` takes the connection and sends OPEN and KEEPALIVE.  With graceful restart (`restart_time`), a
router keeps the routes unless it gets a NOTIFICATION, and drops old ones at the end-of-RIB.
`driver.wait_sent` waits until all routes were sent.  `PATIENCE` is a timeout that only a failing test
reaches.
"""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import TypeAlias

import pytest
from anyio.from_thread import start_blocking_portal

from bgp_lite import Cease, PeerConfig, State, Timeout, UsageError, open_blocking_session, open_session
from bgp_lite.driver.blocking import BlockingDriver
from bgp_lite.wire.codec import Framer, decode, encode
from bgp_lite.wire.messages import Keepalive, Message, Notification, Update
from tests.bgp_lite.simulated_router import ROUTER_OPEN
from tests.tools.places import free_port
from tests.tools.waiting import PATIENCE, wait_until

STOPPED = Notification(6, Cease.ADMIN_SHUTDOWN)  # 6 is the error code Cease
Open: TypeAlias = Callable[[PeerConfig], AbstractContextManager[BlockingDriver]]


@contextmanager
def in_loop(backend: str, config: PeerConfig) -> Iterator[BlockingDriver]:
    with (
        start_blocking_portal(backend) as portal,
        portal.wrap_async_context_manager(open_session(config)) as driver,
    ):
        yield BlockingDriver(driver, portal)  # lets the test call the async driver from its own thread


@pytest.fixture(params=["trio", "asyncio", "blocking"])
def opened(request: pytest.FixtureRequest) -> Open:
    return open_blocking_session if request.param == "blocking" else partial(in_loop, request.param)


def config(port: int, **settings: int) -> PeerConfig:
    return PeerConfig(
        peer="127.0.0.1", port=port, local_as=65001, peer_as=65000, router_id="10.0.0.2", **settings
    )


class Router:
    """The router at the other end."""

    def __init__(self) -> None:
        self.server = socket.create_server(("127.0.0.1", 0))
        self.server.settimeout(PATIENCE)
        self.port = self.server.getsockname()[1]
        self._peer: socket.socket | None = None
        self._framer = Framer()

    def accept(self) -> None:
        self.hang_up()
        self._peer = self.server.accept()[0]
        self._peer.settimeout(PATIENCE)
        self._peer.sendall(encode(ROUTER_OPEN) + encode(Keepalive()))

    def next(self, kind: type[Message]) -> Message | None:
        """Return the next message of this type, or None if the connection has ended before it."""
        assert self._peer is not None
        while True:
            while (frame := self._framer.next_frame()) is not None:
                if isinstance(message := decode(*frame), kind):
                    return message
            data = self._peer.recv(65536)
            if not data:
                return None
            self._framer.feed(data)

    def hang_up(self) -> None:
        if self._peer is not None:
            self._peer.close()
        self._framer = Framer()


@pytest.fixture
def router() -> Iterator[Router]:
    made = Router()
    yield made
    made.hang_up()
    made.server.close()


def test_a_route_is_announced_until_the_block_ends(opened: Open, router: Router) -> None:
    with opened(config(router.port)) as driver:
        driver.announce("192.0.2.10")
        router.accept()
        driver.wait_sent(PATIENCE)
        assert driver.state is State.ESTABLISHED
        update = router.next(Update)
        assert isinstance(update, Update)
        assert [str(prefix) for prefix in update.announced] == ["192.0.2.10/32"]
    assert router.next(Notification) == STOPPED


def test_with_graceful_restart_the_session_ends_without_a_notification(opened: Open, router: Router) -> None:
    with opened(config(router.port, restart_time=60)) as driver:
        router.accept()
        driver.wait_sent(PATIENCE)
    assert router.next(Notification) is None


def test_an_error_in_the_block_is_raised_as_it_is(opened: Open, router: Router) -> None:

    def fail() -> None:
        with opened(config(router.port)) as driver:
            router.accept()
            driver.wait_sent(PATIENCE)
            driver.announce("192.0.2.300")

    with pytest.raises(UsageError, match=r"'192\.0\.2\.300' is not an IP address"):
        fail()
    assert router.next(Notification) == STOPPED


def test_a_router_that_does_not_answer_is_named(opened: Open) -> None:
    with opened(config(free_port())) as driver:  # nothing listens there
        while not driver.last_error:  # until the first connection attempt has failed
            with suppress(Timeout):
                driver.wait_sent(0.01)
        with pytest.raises(Timeout, match=r"127\.0\.0\.1.*Connection refused"):
            driver.wait_sent(0)


def test_an_asyncio_program_opens_and_closes_in_different_tasks(router: Router) -> None:
    """The second half cancels the task that has opened a session, as Ctrl-C does."""

    async def main() -> None:
        session = open_session(config(router.port))
        driver = await asyncio.create_task(session.__aenter__())
        await asyncio.to_thread(router.accept)
        await driver.wait_sent(PATIENCE)
        await asyncio.create_task(session.__aexit__(None, None, None))
        assert await asyncio.to_thread(router.next, Notification) == STOPPED

        async def work() -> None:
            async with open_session(config(router.port)) as driver:
                await asyncio.to_thread(router.accept)
                await driver.wait_sent(PATIENCE)
                up.set()
                await asyncio.sleep(PATIENCE)

        up = asyncio.Event()
        task = asyncio.create_task(work())
        await up.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await asyncio.to_thread(router.next, Notification) == STOPPED

    asyncio.run(main())


def test_a_late_first_route_comes_before_the_end_of_rib(
    opened: Open, router: Router, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Turn off the timer that would release the end-of-RIB after 5 s, so that only `wait_sent` does.
    monkeypatch.setattr("bgp_lite.driver.opening.FIRST_ROUTES", math.inf)
    with opened(config(router.port, restart_time=120)) as driver:
        router.accept()
        wait_until(lambda: driver.state is State.ESTABLISHED)
        driver.announce("192.0.2.10")
        driver.wait_sent(PATIENCE)
        first, second = router.next(Update), router.next(Update)
    assert isinstance(first, Update)
    assert isinstance(second, Update)
    assert first.announced
    assert second.end_of_rib
