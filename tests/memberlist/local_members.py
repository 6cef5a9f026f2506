"""Opens members on loopback addresses, for tests with real sockets."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from memberlist import Config, Event, Member, Reachable, Refuted, Silent, Suspected, Unreachable
from tests.memberlist.drivers import open_member
from tests.tools.waiting import PATIENCE, until

TIMING_EVENTS = (Silent, Unreachable, Reachable, Suspected, Refuted)
"""Events that can come at any time: a busy machine delays a member's answer, or a member is closing."""


def config(name: str, host: str = "127.0.0.1", port: int = 0, **settings: Any) -> Config:
    """Return settings with which no pause of the machine ends a connection, or makes a member dead."""
    patient = {"watch": True, "tcp_timeout": PATIENCE, "suspicion_mult": int(PATIENCE)}
    return Config.local(name=name, bind=(host, port), **{**patient, **settings})


def address_of(member: Member) -> str:
    host, port = member.address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def member_names(member: Member) -> list[str]:
    return [node.name for node in member.members()]


async def next_event(events: AsyncIterator[Event]) -> Event:
    """Return the next event that is none of `TIMING_EVENTS`."""
    while isinstance(event := await anext(events), TIMING_EVENTS):
        pass
    return event


@asynccontextmanager
async def open_cluster(*members: str, **settings: Any) -> AsyncIterator[list[Member]]:
    async with AsyncExitStack() as stack:
        opened = [await stack.enter_async_context(open_member(config(name, **settings))) for name in members]
        for member in opened[1:]:
            await member.join([address_of(opened[0])])
        for member in opened:
            await until(lambda member=member: len(member_names(member)) == len(opened))  # type: ignore[misc]
        yield opened
