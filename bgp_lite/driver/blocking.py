"""Runs a session in a thread of its own, for programs without an event loop.

A `Driver` runs the BGP session with one router, and reconnects if it fails.  A *portal* is anyio's way to
call into the event loop of another thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from anyio.from_thread import BlockingPortal, start_blocking_portal

from bgp_lite.config import PeerConfig
from bgp_lite.driver.opening import open_session
from bgp_lite.driver.peer import Driver
from bgp_lite.errors import Cease
from bgp_lite.fsm import State
from bgp_lite.prefix import PrefixLike
from bgp_lite.session import Changed
from bgp_lite.wire.attributes import Path


@contextmanager
def open_blocking_session(
    config: PeerConfig, changed: Callable[[Changed], None] = lambda _: None
) -> Iterator[BlockingDriver]:
    """Do the same as `open_session`, for a program without an event loop.

    The session runs in a thread of its own, which also calls `changed` with each change of its state.
    """
    with (
        start_blocking_portal(name="bgp_lite") as portal,
        portal.wrap_async_context_manager(open_session(config, changed)) as driver,
    ):
        yield BlockingDriver(driver, portal)


class BlockingDriver:
    """A `Driver` whose methods wait for the result.  All threads may call them, except in `changed`."""

    def __init__(self, driver: Driver, portal: BlockingPortal) -> None:
        self._driver, self._portal = driver, portal

    @property
    def state(self) -> State:
        """The state of the session."""
        return self._driver.session.state

    @property
    def last_error(self) -> str:
        """The reason why the last connection ended.  Empty while the session is up."""
        return self._driver.session.last_error

    def announce(self, prefix: PrefixLike, path: Path = Path()) -> None:  # noqa: B008 - it is immutable
        """Announce a route, or change its path attributes.  Raises UsageError for an invalid route."""
        self._portal.call(self._driver.announce, prefix, path)

    def withdraw(self, prefix: PrefixLike) -> None:
        """Withdraw a route.  Do nothing if it was not announced."""
        self._portal.call(self._driver.withdraw, prefix)

    def wait_sent(self, timeout: float = 30.0) -> None:
        """Wait until all changes were sent to the router.  Raises Timeout after `timeout` seconds."""
        self._portal.call(self._driver.wait_sent, timeout)

    def stop(self, cease: Cease | None, text: str = "", *, graceful: float = 0.0) -> None:
        """End the session with a NOTIFICATION of the subcode `cease`, or with none if that is None.

        `text` is for the router's operator.  For `graceful` seconds before, the router is asked to prefer
        other paths (RFC 8326).
        """
        self._portal.call(partial(self._driver.stop, cease, text, graceful=graceful))
