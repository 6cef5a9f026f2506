"""Tests the choice of *watchers*: the few members that ping a member often, to notice its failure fast.

`rank(member, watcher)` is a hash, and the reachable members with the highest ranks are a member's watchers.
`WatcherAssignment.select_watched(members, reachable)` returns those that "me" must watch.  It reuses earlier
results, so the tests compare it with the plain `compute_watched`.
"""

from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from memberlist.watchers import assignment as watcher_assignment
from memberlist.watchers.assignment import WatcherAssignment, rank

ME = "me"
NAMES = [f"n{number}" for number in range(14)]


def compute_watched(names: Iterable[str], reachable: Iterable[str], watchers: int) -> list[str]:
    """Compute the members that one member must watch, in the simplest way."""
    others = list(reachable)

    def higher(name: str) -> int:
        return sum(rank(name, other) > rank(name, ME) for other in others if other != name)

    return [name for name in names if higher(name) < watchers]


def test_the_rank_never_changes() -> None:
    """Members with different versions of the library must compute the same watchers."""
    assert rank("n1", "n2").hex() == "f1beecf889ec8eff"
    assert rank("n2", "n1") != rank("n1", "n2")


SOME_NAMES = st.lists(st.sampled_from(NAMES), unique=True)


@given(st.lists(st.tuples(SOME_NAMES, SOME_NAMES), min_size=1, max_size=12), st.integers(1, 4))
def test_any_changes_lead_to_the_same_assignment_as_a_new_computation(
    history: list[tuple[list[str], list[str]]], watchers: int
) -> None:
    assignment = WatcherAssignment(ME, watchers)
    for present, reachable in history:
        assert assignment.select_watched(present, reachable) == compute_watched(present, reachable, watchers)
        # For each member, the cache has the watchers that outrank "me".
        assert assignment._higher_ranked.keys() == set(present), "it stores results only for members"
        assert all(len(higher.names) <= watchers for higher in assignment._higher_ranked.values())


@given(st.lists(st.integers(0, len(NAMES) - 1), max_size=60), st.integers(1, 4))
def test_single_changes_lead_to_the_same_assignment_as_a_new_computation(
    steps: list[int], watchers: int
) -> None:
    assignment, reachable = WatcherAssignment(ME, watchers), list(NAMES)
    for step in steps:
        name = NAMES[step]
        reachable = [n for n in reachable if n != name] if name in reachable else [*reachable, name]
        assert assignment.select_watched(NAMES, reachable) == compute_watched(NAMES, reachable, watchers)


def test_a_change_among_a_thousand_members_costs_few_hashes(monkeypatch: pytest.MonkeyPatch) -> None:
    hashes = 0

    def counted(watched: str, watcher: str) -> bytes:
        nonlocal hashes
        hashes += 1
        return rank.__wrapped__(watched, watcher)  # without the cache of `rank`

    monkeypatch.setattr(watcher_assignment, "rank", counted)
    names = [f"n{number}" for number in range(1000)]
    assignment = WatcherAssignment(ME, 3)
    assignment.select_watched(names, names)
    at_first, most_hashes = hashes, 0
    assert at_first > 10_000
    for gone in names[::50]:
        rest = [name for name in names if name != gone]
        for members in (rest, names):
            hashes = 0
            assignment.select_watched(members, members)
            most_hashes = max(most_hashes, hashes)
    assert most_hashes < at_first / 5
