"""Opens members on loopback addresses, for tests with real sockets."""

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import anyio

from memberlist import Config, Event, Member, Reachable, Refuted, Silent, Suspected, Unreachable
from tests.memberlist.drivers import open_member

PATIENCE = 60.0
"""Longest wait for an event in seconds.  Usually it comes within a second."""
DELAYS = (Silent, Unreachable, Reachable, Suspected, Refuted)
"""Events that can come at any time: a busy machine delays a member's answer, or a member is closing."""


def config(name: str, host: str = "127.0.0.1", port: int = 0, **settings: Any) -> Config:
    # a slow machine may need more than the one second of this profile
    return Config.local(name=name, bind=(host, port), **{"watch": True, "tcp_timeout": PATIENCE, **settings})


def at(member: Member) -> str:
    host, port = member.address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def names(member: Member) -> list[str]:
    return [node.name for node in member.members()]


async def next_event(events: AsyncIterator[Event]) -> Event:
    """Return the next event that is none of `DELAYS`."""
    while isinstance(event := await anext(events), DELAYS):
        pass
    return event


async def until(member: Member, condition: Callable[[], bool]) -> None:
    """Wait until the condition is true.  Check it after each event."""
    events = member.events()
    with anyio.fail_after(PATIENCE):
        while not condition():
            await anext(events)
    events.close()


@asynccontextmanager
async def cluster(*members: str, **settings: Any) -> AsyncIterator[list[Member]]:
    async with AsyncExitStack() as stack:
        opened = [await stack.enter_async_context(open_member(config(name, **settings))) for name in members]
        for member in opened[1:]:
            await member.join([at(opened[0])])
        for member in opened:
            await until(member, lambda member=member: len(names(member)) == len(opened))  # type: ignore[misc]
        yield opened
