"""Tests the way in which all other tests wait."""

from __future__ import annotations

import itertools

import pytest
import trio

from tests.tools.waiting import PATIENCE, eventually, until, wait_until


def test_a_block_is_repeated_until_all_its_assertions_pass_together() -> None:
    numbers = itertools.count(1)
    for attempt in eventually():
        with attempt:
            number = next(numbers)
            assert number % 2 == 0
            assert number % 3 == 0
    assert (number, next(numbers)) == (6, 7)


async def test_the_last_failure_is_shown(autojump_clock: trio.abc.Clock) -> None:
    async def wait() -> None:
        async for attempt in eventually():
            with attempt:
                assert trio.current_time() < 0, f"at {trio.current_time():.0f} s"

    with pytest.raises(AssertionError, match=f"at {PATIENCE:.0f} s"):
        await wait()


async def test_a_pause_during_an_attempt_does_not_end_the_wait(autojump_clock: trio.abc.Clock) -> None:
    answers = iter([False, False, True])

    async def look() -> bool:
        answer = next(answers)
        await trio.sleep(2 * PATIENCE)
        return answer

    assert await until(look)


def test_other_exceptions_end_the_wait_unless_they_are_tolerated() -> None:
    def divide(*tolerated: type[Exception]) -> float:
        divisors = itertools.count()
        for attempt in eventually(*tolerated):
            with attempt:
                result = 6 / next(divisors)
        return result

    assert divide(ZeroDivisionError) == 6
    with pytest.raises(ZeroDivisionError):
        divide()


def test_a_loop_without_its_with_block_is_refused() -> None:
    with pytest.raises(RuntimeError, match="with attempt"):
        list(eventually())


async def test_the_short_forms_return_the_result_or_show_it() -> None:
    assert wait_until(itertools.count().__next__, lambda number: number > 2) == 3
    assert await until(itertools.count().__next__) == 1
    with pytest.raises(AssertionError, match=r"the last result was \[\]"):
        wait_until(list, patience=0)
    with pytest.raises(AssertionError, match=r"the last result was \[\]"):
        await until(list, patience=0)
