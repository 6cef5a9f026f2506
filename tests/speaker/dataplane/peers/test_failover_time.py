"""Tests which failover time a speaker applies to each other node.

Each speaker publishes its `--failover-time`, 0.01 to 10 s, by gossip.  `for_member` returns None for the
default, 0.1 s.  A shorter time causes false alarms and costs CPU.  So it is `in_use` only if all speakers
have connection persistence (`persistent`), and applies only to nodes with VIPs.

A node gets three pings (`FIRST_PINGS`) from `host.silent_after` on.  At `silent_host.timeout`, the peers
that watch the node suspect it, and vote for `VOTING_TIME`.
"""

import pytest

from memberlist import Node, State
from memberlist.failover_time import VOTING_TIME, Timing
from speaker.dataplane.peers import metadata
from speaker.dataplane.peers.failover_time import FailoverTimes
from speaker.dataplane.peers.metadata import MemberMetadata
from speaker.dataplane.peers.pinger import FIRST_PINGS, PingTimes
from speaker.dataplane.peers.view import PeerView


def member(name: str, setting: float) -> Node:
    published = FailoverTimes(setting, lambda _: False).setting_for_gossip
    return node(name, metadata.encode(MemberMetadata(failover_ms=published)))


def node(name: str, meta: bytes | None) -> Node:
    return Node(name, "192.0.2.1", 7946, State.ALIVE, reachable=True, incarnation=1, meta=meta, changed_at=0)


def speaker(setting: float, *, persistent: str = "abc", with_vips: str = "abc") -> FailoverTimes:
    """Return the times of the speaker a, in a cluster with b and c."""
    times = FailoverTimes(setting, lambda name: name in with_vips)
    times.update(PeerView(frozenset("abc"), with_persistence=frozenset(persistent)))
    return times


@pytest.mark.parametrize(
    ("own", "other", "applied"),
    [(0.02, 0.02, 0.02), (0.02, 0.05, 0.05), (0.02, 0.1, None), (0.1, 0.02, None), (0.1, 2, 2), (2, 0.02, 2)],
)
def test_the_longer_time_of_two_speakers_applies(own: float, other: float, applied: float | None) -> None:
    assert speaker(own).for_member(member("b", other)) == applied


def test_an_older_speaker_counts_as_one_with_the_default() -> None:
    assert speaker(0.02).for_member(node("b", None)) is None
    assert speaker(2.0).for_member(node("b", None)) == 2.0


@pytest.mark.parametrize("persistent", ["bc", "ac", "ab"])
def test_a_short_time_needs_all_speakers_to_keep_connections(persistent: str) -> None:
    times = speaker(0.02, persistent=persistent)
    assert times.in_use == 0.1
    assert times.for_member(member("b", 0.02)) is None
    assert times.derive_ping_times() == PingTimes()


def test_a_long_time_needs_no_persistence_and_no_vips() -> None:
    assert speaker(2.0, persistent="", with_vips="").for_member(member("b", 2.0)) == 2.0


def test_only_nodes_with_vips_get_a_short_time() -> None:
    times = speaker(0.02, with_vips="b")
    assert [times.for_member(member(name, 0.02)) for name in "bc"] == [0.02, None]


def test_a_published_time_outside_the_range_counts_as_its_end() -> None:
    times = speaker(0.01)
    assert times.for_member(node("b", metadata.encode(MemberMetadata(failover_ms=1)))) == 0.01
    assert times.for_member(node("b", metadata.encode(MemberMetadata(failover_ms=2**32 - 1)))) == 10


@pytest.mark.parametrize("setting", [0.02, 0.035, 0.1, 1.0, 10.0])
def test_the_first_pings_to_a_silent_node_end_before_gossip_suspects_it(setting: float) -> None:
    timing = Timing.derive(setting, 0.08)  # the default interval of the watchers' pings
    queries = FIRST_PINGS * speaker(setting).derive_ping_times().first_interval
    assert timing.host.silent_after + queries < timing.silent_host.timeout


def test_with_the_shortest_time_the_first_pings_end_while_the_watchers_vote() -> None:
    """Shorter intervals would leave a kernel too little time to reply."""
    timing = Timing.derive(0.01, 0.08)
    queries = FIRST_PINGS * speaker(0.01).derive_ping_times().first_interval
    assert timing.host.silent_after + queries < timing.silent_host.timeout + VOTING_TIME / 4


@pytest.mark.parametrize(
    ("setting", "persistent", "in_use", "is_short"),
    [(0.02, "abc", 0.02, True), (0.02, "ab", 0.1, False), (0.1, "abc", 0.1, False), (2.0, "", 2.0, False)],
)
def test_only_a_short_time_falls_back_to_the_default(setting, persistent, in_use, is_short):
    times = speaker(setting, persistent=persistent)
    assert (times.in_use, times.is_short) == (in_use, is_short)
