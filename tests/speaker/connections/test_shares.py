"""Tests properties of the tables of shares."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from speaker.connections.shares import (
    MAX_ELEMENTS,
    MODULI,
    choose_modulus,
    divide,
    find_portions,
    weigh,
)

nodes = st.dictionaries(st.from_regex(r"[a-z0-9.-]{1,20}", fullmatch=True), st.integers(1, 9), min_size=1)


@given(nodes, st.data(), st.sampled_from(MODULI))
def test_only_the_share_of_a_node_moves_if_it_goes_or_returns(weights, data, modulus):
    table = divide(weigh(weights), modulus)
    gone = data.draw(st.sampled_from(sorted(weights)))
    without = divide(weigh({node: weight for node, weight in weights.items() if node != gone}), modulus)
    if len(weights) > 1:
        # The second choice is also what the table without the node says.
        assert [second if first == gone else first for first, second in table] == [
            first for first, _ in without
        ]


def test_shares_are_even():
    for weights in ({"a": 1, "b": 1, "c": 1}, {"a": 1, "b": 2, "c": 3}, {f"node-{n}": 1 for n in range(10)}):
        found = Counter(first for first, _ in divide(weigh(weights), 1024))
        for node, portion in find_portions(weigh(weights)).items():
            assert abs(found[node] / 1024 / portion - 1) < 0.2


def test_a_node_without_an_endpoint_gets_nothing():
    assert set(divide(weigh({"a": 0, "b": 2}), 16)) == {("b", "")}
    assert divide(weigh({}), 16) == []


def test_all_tables_together_fit_into_the_kernel():
    for tables in (1, 256, 257, 5000, 16384):
        assert choose_modulus(tables) * tables <= MAX_ELEMENTS
    assert choose_modulus(1) == 1024
