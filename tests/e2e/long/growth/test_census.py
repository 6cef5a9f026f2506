"""Tests that the soak would notice a leak."""

import functools
from dataclasses import dataclass

from tests.e2e.long.growth.census import count_sizes
from tests.e2e.long.growth.verdict import BOUNDS, MEMORY, find_growth


@dataclass(slots=True)
class Table:
    leaking: dict[str, list[int]]
    steady: list[int]


def test_a_growing_field_closure_and_cache_are_found() -> None:
    table, seen, thirds = Table({"inner": []}, [1, 2]), set(), []

    @functools.cache
    def remember(number: int) -> None:
        table.leaking["inner"].append(number)
        seen.add(number)

    for count in (5, 10, 15):
        for number in range(count):
            remember(number)
        thirds.append(count_sizes((__name__,)))
    found = {line.rpartition(".")[2] for line in find_growth(*thirds)}
    assert found == {"leaking: 5, 10, 15", "seen: 5, 10, 15", "remember: 5, 10, 15"}


def test_memory_and_known_caches_may_grow_up_to_their_limits() -> None:
    name, limit = next(iter(BOUNDS.items()))
    middle = {name: 10, MEMORY: 50_000}
    assert not list(find_growth({}, middle, {name: limit, MEMORY: 52_047}))
    assert len(list(find_growth({}, middle, {name: limit + 1, MEMORY: 52_048}))) == 2
