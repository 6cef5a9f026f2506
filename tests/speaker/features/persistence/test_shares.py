"""Tests the hash tables with which `--balance` divides new flows among nodes by their weights.

`assign_rows(weights, size)` returns the rows of a table.  Each names a node, and a second one in case it
fails.  `find_shares` returns each node's fraction.  `choose_sizes` takes the nodes of each table, and returns
its rows: 1024, unless all together exceed `MAX_ELEMENTS`, which is 256 such tables.  `Tables.list_entries`
returns the tables as BPF map entries, and notes the `nodes_losing_rows` since its last call.  Those nodes
keep their open flows, so the *search* for an unknown flow, which asks at most 64 nodes, begins with them.
"""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from speaker.controlplane.pages.build import find_shares
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.shares import (
    MAX_ELEMENTS,
    SIZES,
    Port,
    Share,
    Tables,
    assign_rows,
    choose_sizes,
    make_weights,
)

nodes = st.dictionaries(st.from_regex(r"[a-z0-9.-]{1,20}", fullmatch=True), st.integers(1, 9), min_size=1)


@given(nodes, st.data(), st.sampled_from(SIZES))
def test_only_the_share_of_a_node_moves_if_it_goes_or_returns(weights, data, modulus):
    table = assign_rows(make_weights(weights), modulus)
    gone = data.draw(st.sampled_from(sorted(weights)))
    without = assign_rows(
        make_weights({node: weight for node, weight in weights.items() if node != gone}), modulus
    )
    if len(weights) > 1:
        # The second choice is also what the table without the node says.
        assert [second if first == gone else first for first, second in table] == [
            first for first, _ in without
        ]


def test_shares_are_even():
    for weights in ({"a": 1, "b": 1, "c": 1}, {"a": 1, "b": 2, "c": 3}, {f"node-{n}": 1 for n in range(10)}):
        found = Counter(first for first, _ in assign_rows(make_weights(weights), 1024))
        for node, portion in find_shares(make_weights(weights)).items():
            assert abs(found[node] / 1024 / portion - 1) < 0.2


def test_a_node_without_an_endpoint_gets_nothing():
    assert set(assign_rows(make_weights({"a": 0, "b": 2}), 16)) == {("b", "")}
    assert assign_rows(make_weights({}), 16) == []


def test_all_tables_fit_into_the_kernel_and_small_ones_do_not_shrink_a_large_one():
    for count in (1, 255, 256, 5000, 16000):  # the tables with 3 nodes, beside one with 200
        sizes = choose_sizes({b"large": range(200)} | {b"%d" % number: range(3) for number in range(count)})
        assert sum(sizes.values()) <= MAX_ELEMENTS
        assert sizes[b"large"] == 1024
        assert (sizes[b"0"] == 1024) is (count < 256)


def test_a_new_node_among_hundreds_takes_hashes_from_so_few_that_a_search_asks_them_all():
    def share(count):
        return {
            Port("192.0.2.1", "TCP", 80): Share(make_weights({f"n{number}": 1 for number in range(count)}))
        }

    tables = Tables()
    tables.list_entries(share(200))
    assert tables.list_entries(share(201)) == Tables().list_entries(share(201))
    before, after = (
        assign_rows(*[each.weights for each in share(count).values()], 1024) for count in (200, 201)
    )
    assert tables.nodes_losing_rows == {
        node_id(old) for (old, _), (new, _) in zip(before, after, strict=True) if old != new
    }
    assert 0 < len(tables.nodes_losing_rows) < 16  # the new node gets about 1024 / 201 rows
