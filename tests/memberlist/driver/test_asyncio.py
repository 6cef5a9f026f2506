"""Tests `open_member` with the habits of asyncio programs, such as leaving a block in another task.

`config(name)` has settings for a free port on loopback, and `address_of(member)` is the text for `join`.
`PATIENCE` is a timeout that only a failing test reaches.
"""

import asyncio
import time
from contextlib import AsyncExitStack

import pytest

from memberlist import ConfigError, Member, open_member
from tests.memberlist.local_members import address_of, config, member_names
from tests.tools.waiting import PATIENCE


def test_members_may_be_closed_by_other_tasks_and_in_any_order() -> None:
    """Fixtures of tests do this, and objects with the methods `start` and `stop`."""

    async def main() -> None:
        stacks = [AsyncExitStack() for _ in range(2)]
        a, b = [
            await asyncio.create_task(stack.enter_async_context(open_member(config(name))))
            for stack, name in zip(stacks, "ab", strict=True)
        ]
        assert await b.join([address_of(a)]) == 1
        for stack in stacks:
            await asyncio.create_task(stack.aclose())
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(main())


def test_a_timeout_ends_a_call_or_the_whole_block() -> None:
    async def main() -> None:
        async with open_member(config("a")) as a:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(a.events()), 0.01)
            assert member_names(a) == ["a"]
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1), open_member(config("a", port=a.address[1])):
                await asyncio.sleep(PATIENCE)
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(main())


def test_a_loop_may_have_a_coarse_clock() -> None:
    """uvloop's clock has only milliseconds, and stands still while code runs."""

    class Loop(asyncio.SelectorEventLoop):
        def time(self) -> float:
            return int(super().time())

    async def main() -> None:
        async with open_member(config("a")) as a, open_member(config("b")) as b:
            await b.join([address_of(a)])
            assert 0 < await b.ping("a", PATIENCE) < PATIENCE
            assert 0 <= time.monotonic() - b.members()[0].changed_at < PATIENCE

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(main())


def test_a_member_that_cannot_be_opened_is_a_plain_error() -> None:
    async def main() -> None:
        async with open_member(config("a")) as a:
            with pytest.raises(ConfigError, match="Address already in use"):
                async with open_member(config("b", port=a.address[1])):
                    raise AssertionError

    asyncio.run(main())


def test_a_member_that_fails_ends_the_block(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the program would go on without a cluster, and not notice it."""

    async def fail(member: Member) -> None:
        await asyncio.sleep(0.01)
        raise RuntimeError("a fault of this library")

    monkeypatch.setattr(Member, "_run", fail)

    async def main() -> None:
        with pytest.raises(ExceptionGroup) as caught:
            async with open_member(config("a")):
                await asyncio.sleep(PATIENCE)
        assert caught.value.subgroup(RuntimeError)
        task = asyncio.current_task()
        assert task is not None
        assert not task.cancelling()

    asyncio.run(main())
