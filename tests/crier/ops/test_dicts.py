"""Compares a family of copies of a `CopyOnWriteDict` with plain dictionaries."""

from __future__ import annotations

import random

import pytest

from crier.ops.dicts import CommonKeys, CopyOnWriteDict, find_changed_keys, put_as_newest, set_or_remove


@pytest.mark.parametrize("seed", range(10))
def test_copies_behave_like_those_of_a_dict(seed):
    rng, pairs = random.Random(seed), [(CopyOnWriteDict(), {})]
    for _ in range(2000):
        ours, plain = rng.choice(pairs[-4:])
        if rng.random() < 0.02:
            pairs.append((ours.copy(), plain.copy()))
        key, value = f"key-{rng.randrange(400)}", rng.choice((None, 1, 2))
        set_or_remove(ours, key, value)
        set_or_remove(plain, key, value)
        assert (ours.get(key), key in ours, len(ours)) == (plain.get(key), key in plain, len(plain))
    for ours, plain in pairs:
        assert ours == plain == dict(zip(ours, ours.values(), strict=True)) == dict(ours.items())
        other, other_plain = rng.choice(pairs)
        assert (ours == other) == (plain == other_plain)
        changed = {key for key, _ in plain.items() ^ other_plain.items()}
        assert find_changed_keys(ours, other) == find_changed_keys(plain, other) == changed


@pytest.mark.parametrize("seed", range(5))
def test_the_common_keys_follow_both_mappings(seed):
    rng, common, mappings = random.Random(seed), CommonKeys(), [CopyOnWriteDict(), CopyOnWriteDict()]
    for _ in range(200):
        at = rng.randrange(2)
        mappings[at] = mappings[at].copy()
        set_or_remove(mappings[at], rng.randrange(8), rng.choice((None, 1, 2)))
        assert common.update(*mappings) == set(mappings[0]) & set(mappings[1])


def test_one_change_visits_few_of_the_keys():
    hashed = []

    class Key(int):
        def __hash__(self):
            hashed.append(self)
            return int(self)

    before = CopyOnWriteDict()
    before.update((Key(number), 0) for number in range(10_000))
    hashed.clear()
    after = before.copy()
    after[Key(5)] = 1
    assert find_changed_keys(before, after) == {5}
    assert len(hashed) < 500


def test_beyond_the_limit_the_key_that_was_put_first_goes():
    values = {}
    for number, key in enumerate("abac"):
        put_as_newest(values, key, number, limit=2)
    assert list(values.items()) == [("a", 2), ("c", 3)]
