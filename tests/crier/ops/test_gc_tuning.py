"""Tests the tuning of Python's garbage collector, which keeps its pauses short.

After a full collection that takes longer than `limit` seconds, `gc.freeze` exempts the survivors from later
ones.  `gc.collect(1)` is a young collection.
"""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator

import pytest
import trio
import trio.testing

from crier.ops.gc_tuning import FROZEN_CHECK_INTERVAL, collect_regularly, freeze_after_slow_collections


@pytest.fixture(autouse=True)
def restore_collector() -> Iterator[None]:
    before = list(gc.callbacks)
    gc.unfreeze()
    yield
    gc.callbacks[:] = before
    gc.freeze()  # as tests/tools/suite.py does, so that later collections are quick


def is_frozen(container: object) -> bool:
    """`gc.get_freeze_count` cannot tell, because Python 3.12 freezes its immortal objects by itself."""
    return all(each is not container for each in gc.get_objects())


def test_a_slow_collection_freezes_the_objects_that_survive_it() -> None:
    callback = freeze_after_slow_collections(limit=0.0)
    kept = [[number] for number in range(1000)]
    gc.collect()
    assert is_frozen(kept)
    gc.callbacks.remove(callback)
    gc.unfreeze()
    freeze_after_slow_collections(limit=60.0)
    gc.collect()
    assert not is_frozen(kept)


class Cycle:
    def __init__(self) -> None:
        self.self = self


async def test_a_cycle_is_freed_at_the_next_interval(autojump_clock: trio.testing.MockClock) -> None:
    gc.collect(1)  # `collect_regularly` skips its turn unless a young collection has run since a full one
    cycle = weakref.ref(Cycle())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(collect_regularly, 2.0)
        await trio.sleep(3.0)
        assert cycle() is None
        nursery.cancel_scope.cancel()


async def test_frozen_cycles_are_freed_once_they_are_many(autojump_clock: trio.testing.MockClock) -> None:
    gc.freeze()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(collect_regularly, FROZEN_CHECK_INTERVAL / 2)
        await trio.sleep(2 * FROZEN_CHECK_INTERVAL)
        for count, is_freed in ((1, False), (gc.get_freeze_count() // 2, True)):
            in_use = [Cycle() for _ in range(count)]
            gc.freeze()
            cycle = weakref.ref(in_use[0])
            del in_use
            await trio.sleep(2 * FROZEN_CHECK_INTERVAL)
            assert (cycle() is None) == is_freed
        nursery.cancel_scope.cancel()


def test_a_young_collection_freezes_nothing() -> None:
    freeze_after_slow_collections(limit=0.0)
    gc.collect(1)
    assert gc.get_freeze_count() == 0
