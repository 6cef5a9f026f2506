"""Tests `Broadcasts`, the queue of messages to gossip, which has at most one message about each member.

`take(overhead, limit, transmit_limit)` returns the messages for one packet of `limit` bytes, in which each
costs its length and `overhead`.  A message leaves the queue after `transmit_limit` packets, or when it is
replaced or pruned.  `finished` then returns its token, a number that the caller of `queue` has chosen.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from memberlist.broadcasts import Broadcasts


def test_the_least_sent_message_comes_first_then_the_longest_then_the_newest() -> None:
    queue = Broadcasts()
    queue.queue("sent", b"x" * 50)
    assert queue.take(0, 1000, 9) == [b"x" * 50]
    for name, message in (("old", b"old"), ("new", b"new"), ("long", b"longer")):
        queue.queue(name, message)
    assert queue.take(0, 1000, 9) == [b"longer", b"new", b"old", b"x" * 50]


def test_newer_news_about_a_name_replaces_the_older() -> None:
    queue = Broadcasts()
    queue.queue("a", b"first", token=1)
    queue.queue("b", b"other", token=2)
    queue.queue("a", b"second")
    assert queue.finished() == [1]
    assert sorted(queue.take(0, 1000, 9)) == [b"other", b"second"]
    assert queue.finished() == []


@pytest.mark.parametrize(("overhead", "taken"), [(2, 4), (3, 3)])
def test_the_overhead_counts(overhead: int, taken: int) -> None:
    queue = Broadcasts()
    for number in range(4):
        queue.queue(f"n{number}", bytes(18))
    assert len(queue.take(overhead, 80, 9)) == taken


def test_a_message_is_removed_after_its_last_transmission() -> None:
    queue = Broadcasts()
    for number in range(4):
        queue.queue(f"n{number}", bytes(18), token=number)
    assert [len(queue.take(3, 80, 2)) for _ in range(4)] == [3, 3, 2, 0]
    assert len(queue) == 0
    assert sorted(queue.finished()) == [0, 1, 2, 3]


def test_a_message_too_large_for_a_packet_blocks_no_other() -> None:
    queue = Broadcasts()
    queue.queue("big", bytes(200))
    queue.queue("small", bytes(10))
    assert queue.take(2, 100, 9) == [bytes(10)]
    assert len(queue) == 2
    assert queue.take(2, 300, 9) == [bytes(200), bytes(10)]


def test_prune_drops_the_most_sent_message_first() -> None:
    queue = Broadcasts()
    queue.queue("unsent", b"old", token=1)
    queue.queue("sent", b"new and longer", token=2)
    assert queue.take(0, len(b"new and longer"), 9) == [b"new and longer"]
    queue.prune(1)  # the number of messages to keep
    assert queue.finished() == [2]
    assert queue.take(0, 100, 9) == [b"old"]


def test_prune_keeps_the_newest_of_equal_messages() -> None:
    queue = Broadcasts()
    for number in range(3):
        queue.queue(f"n{number}", b"%d" % number, token=number)
    queue.prune(1)  # the number of messages to keep
    assert queue.finished() == [0, 1]
    assert queue.take(0, 100, 9) == [b"2"]


@given(
    st.lists(st.tuples(st.sampled_from("abcdef"), st.binary(max_size=60)), max_size=20),
    st.integers(0, 5),
    st.integers(0, 200),
    st.integers(1, 4),
)
def test_every_message_is_sent_exactly_as_often_as_allowed(
    items: list[tuple[str, bytes]], overhead: int, limit: int, transmits: int
) -> None:
    queue = Broadcasts()
    newest: dict[str, bytes] = {}
    for name, message in items:
        queue.queue(name, message)
        newest[name] = message
    sent: list[bytes] = []
    while taken := queue.take(overhead, limit, transmits):
        assert sum(len(one) + overhead for one in taken) <= limit
        sent += taken
    # A message fits if there is room beyond its overhead and it does not exceed that room.
    fits = [m for m in newest.values() if overhead < limit and len(m) + overhead <= limit]
    assert sorted(sent) == sorted(fits * transmits)
    assert len(queue) == len(newest) - len(fits)
