"""Tests the pings with which speaker a finds out whether node b works although its speaker is down.

Such a node is *away*, and keeps its VIPs.  `macs_by_away_node` has the away nodes with their MAC address on
each interface.  `update` takes the changed peers (others stay as they were), the `leaving` (e.g. cordoned)
nodes, and the time.  A `Peer` starts with (name, targets, reachable); a `Target` is (IP, MAC address).

A lost speaker stays in `running_speakers` until the first three pings, 8 ms apart, are over.  Later pings are
30 ms apart, or 10 ms after a lost one, and six lost ones mean death.  An away node's *stand-in* does proxy
ARP for it, for at most `stand_in_time` seconds, the second argument of `AwayNodes`.  `stands_in=False` is a
speaker of MetalLB, which would take the VIPs anyway.  A peer can report an away node in `Peer.away_nodes`, or
by `handle_away_report`, which returns True if the next `update` should start pings.  A report revives no dead
node, except once if that node has never replied.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.dataplane.peers.away_nodes import AWAY_REPORT_TTL, MAX_EARLY_PINGS, AwayNodes
from speaker.dataplane.peers.peer import Peer
from speaker.dataplane.peers.pinger import MAX_LOST_PINGS, PingTimes, Target

B = Target(b"\x0a\x00\x00\x02", b"bbbbbb")
DETECTION_TIME = MAX_LOST_PINGS * PingTimes().interval + 0.02


def peers(
    *, reachable: bool = True, suspected: bool = False, has_left: bool = False, stands_in: bool = True
) -> list[Peer]:
    return [Peer("b", (B,), reachable, suspected, has_left), Peer("c", (), stands_in=stands_in)]


def away_nodes(stand_in_time: float = 300.0) -> AwayNodes:
    nodes = AwayNodes("a", stand_in_time)
    nodes.update(peers(), frozenset(), 0.0)
    return nodes


def run_pings(nodes: AwayNodes, begin: float, end: float, gets_reply: Callable[[float], bool]) -> int:
    """Let time pass, and return the number of pings.  `gets_reply(now)`: whether node b replies."""
    now, count = begin, 0
    while (now := max(now, nodes.next_deadline())) < end:
        for target in nodes.tick(now).get("b", ()):
            count += 1
            if gets_reply(now):
                nodes.handle_reply(target, "eth0")
    return count


def replies(_: float) -> bool:
    return True


def is_silent(_: float) -> bool:
    return False


def test_nothing_is_sent_while_all_speakers_reply() -> None:
    assert away_nodes().next_deadline() == float("inf")


def test_a_node_that_replies_keeps_its_vips_until_its_kernel_falls_silent() -> None:
    nodes = away_nodes()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    assert "b" in nodes.running_speakers, "there was no time for a reply"
    run_pings(nodes, 1.0, 5.0, replies)
    assert nodes.running_speakers == {"a", "c"}
    assert nodes.macs_by_away_node == {"b": {"eth0": B.mac}}
    run_pings(nodes, 5.0, 5.0 + DETECTION_TIME, is_silent)
    assert nodes.macs_by_away_node == {}
    run_pings(nodes, 5.0 + DETECTION_TIME, 5.4, is_silent)
    assert (nodes.down, nodes.next_deadline()) == ({"b"}, float("inf"))


def test_of_two_interfaces_in_one_subnet_the_first_counts_while_it_replies() -> None:
    nodes, second = AwayNodes("a", 300.0), Target(b"\x0a\x00\x00\x03", b"cccccc")
    for reachable, now in ((True, 0.0), (False, 1.0)):
        nodes.update([Peer("b", (B, second), reachable)], frozenset(), now)

    def reply_in_order(until: float, *order: Target) -> None:
        while (now := nodes.next_deadline()) < until:
            if nodes.tick(now):
                for target in order:
                    nodes.handle_reply(target, "eth0")

    for order in ((B, second), (second, B)):
        reply_in_order(nodes.next_deadline() + DETECTION_TIME, *order)
        assert nodes.macs_by_away_node == {"b": {"eth0": B.mac}}
    reply_in_order(nodes.next_deadline() + DETECTION_TIME, second)
    assert nodes.macs_by_away_node == {"b": {"eth0": second.mac}}


def test_a_mac_address_counts_only_on_the_interface_where_it_replies() -> None:
    nodes, second = AwayNodes("a", 300.0), Target(b"\x0a\x07\x00\x02", b"cccccc")
    for reachable, now in ((True, 0.0), (False, 1.0)):
        nodes.update([Peer("b", (B, second), reachable)], frozenset(), now)
    while not nodes.macs_by_away_node:
        nodes.tick(nodes.next_deadline())
        nodes.handle_reply(second, "eth1")
    assert nodes.macs_by_away_node == {"b": {"eth1": second.mac}}
    assert nodes.list_replying_targets("b") == (second,)


def test_a_node_that_was_lost_keeps_no_vip_until_its_speaker_is_back() -> None:
    """A machine that boots replies to ARP long before it forwards packets."""
    nodes = away_nodes()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    run_pings(nodes, 1.0, 1.0 + DETECTION_TIME, is_silent)
    nodes.update(peers(reachable=False), frozenset(), 2.0)
    assert run_pings(nodes, 2.0, 3.0, replies) == 0
    assert nodes.macs_by_away_node == {}
    nodes.update(peers(), frozenset(), 4.0)
    nodes.update(peers(reachable=False), frozenset(), 5.0)
    run_pings(nodes, 5.0, 6.0, replies)
    assert "b" in nodes.macs_by_away_node


def test_a_suspected_node_is_pinged_before_gossip_has_decided() -> None:
    nodes = away_nodes()
    nodes.update(peers(suspected=True), frozenset(), 1.0)
    run_pings(nodes, 1.0, 1.1, is_silent)
    assert "b" in nodes.running_speakers
    nodes.update(peers(reachable=False), frozenset(), 1.1)
    assert "b" not in nodes.running_speakers, "the reply is known already"  # the first pings were lost
    assert nodes.macs_by_away_node == {}


def test_the_first_speaker_that_suspects_a_node_lets_the_others_ping_it_too() -> None:
    nodes = away_nodes()
    assert nodes.handle_silent_speaker("b", 1.0)  # after one lost gossip ping; True means "tell the others"
    assert not nodes.handle_silent_speaker("b", 1.01), "the others ask it already"  # i.e. they ping b


def test_short_delays_of_this_process_do_not_add_up() -> None:
    nodes = away_nodes()
    nodes.update(peers(suspected=True), frozenset(), 1.0)
    # Each timer is 2 ms late.  The first pings must still be over after 28 ms, when gossip may give up on b.
    while (now := nodes.next_deadline() + 0.002) < 1.028:
        nodes.tick(now)
    nodes.update(peers(reachable=False), frozenset(), 1.028)
    assert "b" not in nodes.running_speakers


@pytest.mark.parametrize(
    ("members", "leaving", "stand_in_time"),
    [
        (peers(reachable=False, has_left=True), set[str](), 300.0),  # b has left gossip on purpose
        (peers(reachable=False, stands_in=False), set[str](), 300.0),
        (peers(reachable=False), {"b"}, 300.0),
        (peers(reachable=False), set[str](), 0.0),
    ],
    ids=["it left", "MetalLB's speaker is a member", "the node leaves", "disabled"],
)
def test_the_vips_move_at_once_where_no_speaker_may_stand_in(members, leaving, stand_in_time):
    nodes = away_nodes(stand_in_time)
    nodes.update(members, frozenset(leaving), 1.0)
    assert nodes.running_speakers == {"a", "c"}
    assert nodes.macs_by_away_node == {}


@pytest.mark.parametrize("end", ["leaving", "MetalLB", "time"])
def test_a_living_node_loses_its_vips_when_it_leaves_or_after_the_stand_in_time(end: str) -> None:
    nodes = away_nodes(10.0)
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    run_pings(nodes, 1.0, 9.0, replies)
    assert "b" in nodes.macs_by_away_node
    if end == "time":
        run_pings(nodes, 9.0, 11.1, replies)
    else:
        leaving = frozenset({"b"} if end == "leaving" else ())
        nodes.update(peers(reachable=False, stands_in=end != "MetalLB"), leaving, 9.0)
    assert nodes.macs_by_away_node == {}


def test_a_node_that_gossip_has_forgotten_keeps_its_vips() -> None:
    nodes = away_nodes()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    run_pings(nodes, 1.0, 2.0, replies)
    nodes.forget("b")
    nodes.update([], frozenset(), 2.0)
    run_pings(nodes, 2.0, 3.0, replies)
    assert "b" in nodes.macs_by_away_node


def test_a_dead_node_that_gossip_has_forgotten_takes_no_memory() -> None:
    nodes = away_nodes()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    run_pings(nodes, 1.0, 2.0, is_silent)
    nodes.forget("b")
    assert "b" not in nodes._nodes


def report_away(nodes: AwayNodes, names: Iterable[str], now: float) -> None:
    """Deliver a peer's report that these nodes are away, and have b's addresses."""
    for name in names:
        nodes.handle_away_report(name, B, now)
    nodes.update([], frozenset(), now)


def started(*living: str) -> AwayNodes:
    """Return the nodes as seen by a speaker that has just started, to which c reports `living` as away."""
    nodes = AwayNodes("a", 300.0)
    nodes.update([Peer("c")], frozenset(), 1.0)
    report_away(nodes, living, 1.0)
    return nodes


def test_a_speaker_that_starts_learns_from_the_others_which_nodes_live() -> None:
    nodes = started("a", "b")  # a ignores the report about itself; b counts until its first pings are over
    assert nodes.running_speakers == {"a", "b", "c"}, "it takes nothing over before it has asked b"
    run_pings(nodes, 1.0, 2.0, replies)
    assert nodes.macs_by_away_node == {"b": {"eth0": B.mac}}
    assert nodes.list_replying_targets("b") == (B,)


def test_a_node_that_falls_silent_is_not_learned_again() -> None:
    nodes = started("b")
    run_pings(nodes, 1.0, 1.5, replies)
    run_pings(nodes, 1.5, 1.5 + DETECTION_TIME, is_silent)
    report_away(nodes, "b", 2.0)
    assert run_pings(nodes, 2.0, 3.0, replies) == 0
    assert nodes.macs_by_away_node == {}


def test_a_node_whose_first_replies_were_lost_is_pinged_again_after_a_report() -> None:
    nodes = away_nodes()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    run_pings(nodes, 1.0, 1.0 + DETECTION_TIME, is_silent)
    assert nodes.running_speakers == {"a", "c"}
    report_away(nodes, "b", 1.3)
    run_pings(nodes, 1.3, 2.0, replies)
    assert nodes.macs_by_away_node == {"b": {"eth0": B.mac}}


def test_a_node_on_another_network_is_learned_again_only_once() -> None:
    """Its neighbors stand in for it, but this node never gets a reply."""
    nodes, count = away_nodes(), 0
    for number in range(100):
        now = 1.0 + number
        nodes.update(peers(reachable=False), frozenset(), now)
        report_away(nodes, "b", now)
        count += run_pings(nodes, now, now + DETECTION_TIME, is_silent) > 0
    assert count == 2  # when gossip loses b, and after the first report


def test_a_reply_counts_only_from_the_mac_address_that_gossip_names() -> None:
    nodes = away_nodes()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    for now in (1.0, 1.01, 1.02, 1.03):
        nodes.tick(now)
        nodes.handle_reply(Target(B.address, b"forged"), "eth0")
    assert nodes.macs_by_away_node == {}


@given(st.floats(0.02, 60.0))
def test_a_pause_of_this_process_does_not_make_a_node_look_dead(pause: float) -> None:
    """Only pings that were sent can be lost."""
    nodes = away_nodes(1000.0)
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    run_pings(nodes, 1.0, 2.0, replies)
    now = nodes.next_deadline() + pause
    run_pings(nodes, now, now + 1.0, replies)
    assert "b" in nodes.macs_by_away_node


def test_a_lost_gossip_ping_causes_few_pings() -> None:
    nodes = away_nodes()
    nodes.handle_silent_speaker("b", 1.0)  # starts pings, although gossip still reaches b
    assert 0 < run_pings(nodes, 1.0, 60.0, replies) <= MAX_EARLY_PINGS
    assert nodes.running_speakers == {"a", "b", "c"}
    assert nodes.next_deadline() == float("inf")


@pytest.mark.parametrize("speakers", [100, 1000])
def test_only_the_stand_in_of_a_large_cluster_pings_often(speakers: int) -> None:
    nodes = away_nodes()
    nodes.update([Peer(f"n{number}") for number in range(speakers)], frozenset(), 0.0)
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    run_pings(nodes, 1.0, 2.0, replies)
    # All speakers together send at most 1200 pings a second.
    assert 0 < speakers * run_pings(nodes, 2.0, 12.0, replies) <= 10 * 1200
    nodes.ping_at_full_rate("b", 12.0)  # this speaker becomes the stand-in
    run_pings(nodes, 12.0, 12.0 + DETECTION_TIME, is_silent)
    assert nodes.macs_by_away_node == {}


def test_the_report_of_another_speaker_counts_only_for_a_moment() -> None:
    nodes = AwayNodes("a", 300.0)
    assert nodes.handle_away_report("b", B, 1.0)
    nodes.update([Peer("c")], frozenset(), 1.0 + AWAY_REPORT_TTL)  # too late: b gets no pings
    assert nodes.running_speakers == {"a", "c"}
    nodes.handle_away_report("b", B, 3.0)
    nodes.update([], frozenset(), 3.0)
    run_pings(nodes, 3.0, 4.0, replies)
    assert nodes.macs_by_away_node == {"b": {"eth0": B.mac}}


def test_new_times_count_from_the_next_ping() -> None:
    nodes = away_nodes()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    run_pings(nodes, 1.0, 2.0, replies)
    nodes.times = PingTimes(interval=1.0, retry_interval=0.5)
    assert run_pings(nodes, 2.0, 12.0, replies) == 10
    run_pings(nodes, 12.0, 15.0, is_silent)  # too short for six lost pings, 0.5 s apart
    assert "b" in nodes.macs_by_away_node
    run_pings(nodes, 15.0, 16.1, is_silent)
    assert nodes.macs_by_away_node == {}


def test_a_report_about_a_failed_node_counts_again_after_any_speaker_joins() -> None:
    """The new speaker d may mean the end of a partition, and b may work on the other side."""
    nodes = away_nodes()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    run_pings(nodes, 1.0, 2.0, replies)
    run_pings(nodes, 2.0, 3.0, is_silent)
    assert not nodes.handle_away_report("b", B, 3.0)
    nodes.update([Peer("d")], frozenset(), 3.0)
    run_pings(nodes, 3.0, 4.0, replies)
    assert "b" in nodes.macs_by_away_node
