"""Runs a session with one router until an `async with` block ends, in trio and asyncio programs."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

import anyio
import anyio.lowlevel

from bgp_lite.config import PeerConfig
from bgp_lite.driver.peer import Driver
from bgp_lite.errors import Cease
from bgp_lite.session import Changed, Session

FIRST_ROUTES: Final = 5.0
"""Seconds after which the routes count as complete, even if the program has not called `wait_sent`."""


@asynccontextmanager
async def open_session(
    config: PeerConfig, changed: Callable[[Changed], None] = lambda _: None
) -> AsyncIterator[Driver]:
    """Run a session with a router until the `async with` block ends.  It connects again if it fails.

    `changed` is called when the state of the session changes.  At the end, the router withdraws the routes.
    To end with another NOTIFICATION, or to drain the traffic, call `Driver.stop` inside the block.

    With `config.restart_time` (graceful restart), the router keeps the routes until this program is back or
    that time has passed.  It removes those that the program has not announced again by its first call of
    `Driver.wait_sent`, or within `FIRST_ROUTES`.
    """
    session = _run_session(Driver(Session(config, rng=random.SystemRandom()), changed))
    if hasattr(anyio.lowlevel.current_token().native_token, "create_task"):  # it is a loop of asyncio
        from bgp_lite.driver.own_task import in_own_task

        # asyncio programs may enter and leave the block in different tasks, which a task group forbids.
        session = in_own_task(session)
    async with session as driver:
        yield driver


@asynccontextmanager
async def _run_session(driver: Driver) -> AsyncIterator[Driver]:
    failure: BaseException | None = None
    # If the block is cancelled, the driver goes on until it has sent the last message.
    running = anyio.CancelScope(shield=True)

    async def run() -> None:
        with running:
            await driver.run()

    async def complete() -> None:
        await anyio.sleep(FIRST_ROUTES)
        driver.complete()

    # With graceful restart, the end-of-RIB makes the router remove the routes of an earlier start.  So hold
    # it back until `complete`.
    keeps_routes = driver.session.config.restart_time is not None
    driver.session.rib.is_complete = not keeps_routes
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(run)
        tasks.start_soon(complete)
        try:
            yield driver
        except anyio.get_cancelled_exc_class():
            raise
        except BaseException as problem:  # noqa: BLE001 - raised below, so that no ExceptionGroup wraps it
            failure = problem
        finally:
            with anyio.CancelScope(shield=True):
                # None sends no NOTIFICATION, which would make the router drop the routes.
                await driver.stop(None if keeps_routes else Cease.ADMIN_SHUTDOWN)
            running.cancel()
            tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure
