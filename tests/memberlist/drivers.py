"""Runs the same test in a trio program, in an asyncio program, and with a member in a thread of its own."""

import functools
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from contextvars import ContextVar
from typing import Any

import anyio
import anyio.to_thread

import memberlist
from memberlist import BlockingMember, Config, Event, Member, open_blocking_member

DRIVERS = ("trio", "asyncio", "blocking")
AWAITED = {name for name, value in vars(Member).items() if inspect.iscoroutinefunction(value)}
_driver: ContextVar[str] = ContextVar("driver", default="trio")


def run(driver: str, program: Callable[[], Awaitable[None]]) -> None:
    """Run an async function.  `open_member` of this module uses the driver."""

    async def main() -> None:
        _driver.set(driver)
        await program()

    anyio.run(main, backend="asyncio" if driver == "asyncio" else "trio")


def with_drivers(*drivers: str) -> Callable[[Callable[..., Awaitable[None]]], Callable[..., None]]:
    """Run an async test once with each driver."""
    import pytest  # the many processes of e2e/interop/python_peer.py start faster without it

    def decorate(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
        def run_test(*, driver: str, **arguments: Any) -> None:
            run(driver, functools.partial(test, **arguments))

        wanted = inspect.signature(test)
        added = inspect.Parameter("driver", inspect.Parameter.KEYWORD_ONLY)
        functools.update_wrapper(run_test, test)
        run_test.__signature__ = wanted.replace(parameters=[*wanted.parameters.values(), added])  # type: ignore[attr-defined]
        return pytest.mark.parametrize("driver", drivers or DRIVERS)(run_test)

    return decorate


def open_member(config: Config, **options: Any) -> AbstractAsyncContextManager[Member]:
    if _driver.get() == "blocking":
        return _open_in_thread(config, **options)
    return memberlist.open_member(config, **options)


@asynccontextmanager
async def _open_in_thread(config: Config, **options: Any) -> AsyncIterator[Any]:
    context = open_blocking_member(config, **options)
    member = await anyio.to_thread.run_sync(context.__enter__)
    try:
        yield _Awaitable(member)
    finally:
        with anyio.CancelScope(shield=True):
            await anyio.to_thread.run_sync(context.__exit__, None, None, None)


class _Awaitable:
    """Awaits the methods of a `BlockingMember` in threads, so that it has the methods of a `Member`."""

    def __init__(self, member: BlockingMember) -> None:
        self._member = member

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._member, name)
        if name not in AWAITED:
            return value

        async def call(*arguments: Any, **named: Any) -> Any:
            work = functools.partial(value, *arguments, **named)
            return await anyio.to_thread.run_sync(work, abandon_on_cancel=True)

        return call

    def events(self, capacity: int = 1024) -> _Events:
        return _Events(self._member, capacity)


class _Events:
    def __init__(self, member: BlockingMember, capacity: int) -> None:
        self._events = member.events(capacity)

    def __aiter__(self) -> _Events:
        return self

    async def __anext__(self) -> Event:
        event = await anyio.to_thread.run_sync(next, self._events, None, abandon_on_cancel=True)
        if event is None:
            raise StopAsyncIteration
        return event

    def close(self) -> None:
        pass
