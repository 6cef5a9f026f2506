"""Questions to the kernels of nodes whose speaker is away, and the nodes that keep their VIPs."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.dataplane.peers.away_nodes import (
    AWAY_REPORT_TTL,
    MAX_EARLY_PINGS,
    MAX_LOST_PINGS,
    ArpPingTimes,
    AwayNodes,
    Peer,
    Target,
)

B = Target(b"\x0a\x00\x00\x02", b"bbbbbb")
SOON = MAX_LOST_PINGS * ArpPingTimes().interval + 0.02
"""Seconds after which a dead node must be known."""


def peers(
    *, reachable: bool = True, suspected: bool = False, has_left: bool = False, stands_in: bool = True
) -> list[Peer]:
    return [Peer("b", (B,), reachable, suspected, has_left), Peer("c", (), stands_in=stands_in)]


def joined(stand_in_time: float = 300.0) -> AwayNodes:
    nodes = AwayNodes("a", stand_in_time)
    nodes.update(peers(), frozenset(), 0.0)
    return nodes


def ask(nodes: AwayNodes, begin: float, end: float, answers: Callable[[float], bool]) -> int:
    """Let time pass; return the number of questions."""
    now, count = begin, 0
    while (now := max(now, nodes.next_deadline())) < end:
        for target in nodes.tick(now):
            count += 1
            if answers(now):
                nodes.handle_arp_reply(target, "eth0")
    return count


def yes(_: float) -> bool:
    return True


def no(_: float) -> bool:
    return False


def test_nothing_is_sent_while_all_speakers_answer() -> None:
    assert joined().next_deadline() == float("inf")


def test_a_node_that_answers_keeps_its_vips_until_its_kernel_falls_silent() -> None:
    nodes = joined()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    assert "b" in nodes.present, "there was no time for an answer"
    ask(nodes, 1.0, 5.0, yes)
    assert nodes.present == {"a", "c"}
    assert nodes.nodes == {"b": {"eth0": B.mac}}
    ask(nodes, 5.0, 5.0 + SOON, no)
    assert nodes.nodes == {}
    assert nodes.next_deadline() == float("inf")


def test_of_two_interfaces_in_one_subnet_the_first_counts_while_it_answers() -> None:
    nodes, second = AwayNodes("a", 300.0), Target(b"\x0a\x00\x00\x03", b"cccccc")
    for reachable, now in ((True, 0.0), (False, 1.0)):
        nodes.update([Peer("b", (B, second), reachable)], frozenset(), now)

    def answer(until: float, *order: Target) -> None:
        while (now := nodes.next_deadline()) < until:
            if nodes.tick(now):
                for target in order:
                    nodes.handle_arp_reply(target, "eth0")

    for order in ((B, second), (second, B)):
        answer(nodes.next_deadline() + SOON, *order)
        assert nodes.nodes == {"b": {"eth0": B.mac}}
    answer(nodes.next_deadline() + SOON, second)
    assert nodes.nodes == {"b": {"eth0": second.mac}}


def test_a_hardware_address_counts_only_on_the_interface_where_it_answers() -> None:
    nodes, second = AwayNodes("a", 300.0), Target(b"\x0a\x07\x00\x02", b"cccccc")
    for reachable, now in ((True, 0.0), (False, 1.0)):
        nodes.update([Peer("b", (B, second), reachable)], frozenset(), now)
    while not nodes.nodes:
        nodes.tick(nodes.next_deadline())
        nodes.handle_arp_reply(second, "eth1")
    assert nodes.nodes == {"b": {"eth1": second.mac}}
    assert nodes.targets("b") == (second,)


def test_a_node_that_was_lost_keeps_no_vip_until_its_speaker_is_back() -> None:
    """A machine that boots answers ARP long before it forwards packets."""
    nodes = joined()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    ask(nodes, 1.0, 1.0 + SOON, no)
    nodes.update(peers(reachable=False), frozenset(), 2.0)
    assert ask(nodes, 2.0, 3.0, yes) == 0
    assert nodes.nodes == {}
    nodes.update(peers(), frozenset(), 4.0)
    nodes.update(peers(reachable=False), frozenset(), 5.0)
    ask(nodes, 5.0, 6.0, yes)
    assert "b" in nodes.nodes


def test_a_suspected_node_is_asked_before_gossip_has_decided() -> None:
    nodes = joined()
    nodes.update(peers(suspected=True), frozenset(), 1.0)
    ask(nodes, 1.0, 1.1, no)
    assert "b" in nodes.present
    nodes.update(peers(reachable=False), frozenset(), 1.1)
    assert "b" not in nodes.present, "the answer is known already"
    assert nodes.nodes == {}


def test_the_first_speaker_that_suspects_a_node_lets_the_others_ask_it_too() -> None:
    nodes = joined()
    assert nodes.handle_silent_speaker("b", 1.0)
    assert not nodes.handle_silent_speaker("b", 1.01), "the others ask it already"


def test_short_delays_of_this_process_do_not_add_up() -> None:
    nodes = joined()
    nodes.update(peers(suspected=True), frozenset(), 1.0)
    while (now := nodes.next_deadline() + 0.002) < 1.028:
        nodes.tick(now)
    nodes.update(peers(reachable=False), frozenset(), 1.028)
    assert "b" not in nodes.present


@pytest.mark.parametrize(
    ("members", "leaving", "stand_in_time"),
    [
        (peers(reachable=False, has_left=True), set[str](), 300.0),
        (peers(reachable=False, stands_in=False), set[str](), 300.0),
        (peers(reachable=False), {"b"}, 300.0),
        (peers(reachable=False), set[str](), 0.0),
    ],
    ids=["it left", "MetalLB's speaker is a member", "the node leaves", "disabled"],
)
def test_the_vips_move_at_once_where_no_speaker_may_stand_in(
    members: Iterable[Peer], leaving: set[str], stand_in_time: float
) -> None:
    nodes = joined(stand_in_time)
    nodes.update(members, frozenset(leaving), 1.0)
    assert nodes.present == {"a", "c"}
    assert nodes.nodes == {}


@pytest.mark.parametrize("end", ["leaving", "MetalLB", "time"])
def test_a_living_node_loses_its_vips_when_it_leaves_or_after_the_stand_in_time(end: str) -> None:
    nodes = joined(10.0)
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    ask(nodes, 1.0, 9.0, yes)
    assert "b" in nodes.nodes
    if end == "time":
        ask(nodes, 9.0, 11.1, yes)
    else:
        leaving = frozenset({"b"} if end == "leaving" else ())
        nodes.update(peers(reachable=False, stands_in=end != "MetalLB"), leaving, 9.0)
    assert nodes.nodes == {}


def test_a_node_that_gossip_has_forgotten_keeps_its_vips() -> None:
    nodes = joined()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    ask(nodes, 1.0, 2.0, yes)
    nodes.forget("b")
    nodes.update([], frozenset(), 2.0)
    ask(nodes, 2.0, 3.0, yes)
    assert "b" in nodes.nodes


def started(*living: str) -> AwayNodes:
    """Return the nodes as seen by a speaker that starts while c answers for these nodes."""
    nodes = AwayNodes("a", 300.0)
    nodes.update([Peer("c", away_nodes=tuple((name, B) for name in living))], frozenset(), 1.0)
    return nodes


def test_a_speaker_that_starts_learns_from_the_others_which_nodes_live() -> None:
    nodes = started("a", "b")
    assert nodes.present == {"a", "b", "c"}, "it takes nothing over before it has asked b"
    ask(nodes, 1.0, 2.0, yes)
    assert nodes.nodes == {"b": {"eth0": B.mac}}
    assert nodes.targets("b") == (B,)


def test_a_node_that_falls_silent_is_not_learned_again() -> None:
    nodes = started("b")
    ask(nodes, 1.0, 1.5, yes)
    ask(nodes, 1.5, 1.5 + SOON, no)
    nodes.update([Peer("c", away_nodes=(("b", B),))], frozenset(), 2.0)
    assert ask(nodes, 2.0, 3.0, yes) == 0
    assert nodes.nodes == {}


def test_if_the_first_answers_are_lost_a_stand_in_knows_better() -> None:
    nodes = joined()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    ask(nodes, 1.0, 1.0 + SOON, no)
    assert nodes.present == {"a", "c"}
    nodes.update([peers(reachable=False)[0], Peer("c", away_nodes=(("b", B),))], frozenset(), 1.3)
    ask(nodes, 1.3, 2.0, yes)
    assert nodes.nodes == {"b": {"eth0": B.mac}}


def test_a_node_on_another_network_is_learned_again_only_once() -> None:
    """Its neighbors stand in for it, but this node never gets an answer."""
    nodes, count = joined(), 0
    stand_in = Peer("c", away_nodes=(("b", B),))
    for number in range(100):
        now = 1.0 + number
        nodes.update([peers(reachable=False)[0], stand_in], frozenset(), now)
        count += ask(nodes, now, now + SOON, no) > 0
    assert count == 2


def test_an_answer_counts_only_from_the_hardware_address_that_gossip_names() -> None:
    nodes = joined()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    for now in (1.0, 1.01, 1.02, 1.03):
        nodes.tick(now)
        nodes.handle_arp_reply(Target(B.address, b"forged"), "eth0")
    assert nodes.nodes == {}


@given(st.floats(ArpPingTimes().late * 1.1, 60.0))
def test_a_pause_of_this_process_does_not_make_a_node_look_dead(pause: float) -> None:
    """The answers wait in the socket, and are read after the first timers."""
    nodes = joined(1000.0)
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    ask(nodes, 1.0, 2.0, yes)
    now = nodes.next_deadline() + pause
    assert nodes.tick(now) == []
    nodes.handle_arp_reply(B, "eth0")
    ask(nodes, now, now + 1.0, yes)
    assert "b" in nodes.nodes


def test_a_lost_ping_causes_few_questions() -> None:
    nodes = joined()
    nodes.handle_silent_speaker("b", 1.0)
    assert 0 < ask(nodes, 1.0, 60.0, yes) <= MAX_EARLY_PINGS
    assert nodes.present == {"a", "b", "c"}
    assert nodes.next_deadline() == float("inf")


@pytest.mark.parametrize("speakers", [100, 1000])
def test_only_the_stand_in_of_a_large_cluster_asks_often(speakers: int) -> None:
    nodes = joined()
    nodes.update([Peer(f"n{number}") for number in range(speakers)], frozenset(), 0.0)
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    ask(nodes, 1.0, 2.0, yes)
    assert 0 < speakers * ask(nodes, 2.0, 12.0, yes) <= 10 * 1200
    nodes.stand_in("b", 12.0)
    ask(nodes, 12.0, 12.0 + SOON, no)
    assert nodes.nodes == {}


def test_the_word_of_another_speaker_counts_only_for_a_moment() -> None:
    nodes = AwayNodes("a", 300.0)
    assert nodes.handle_away_report("b", B, 1.0)
    nodes.update([Peer("c")], frozenset(), 1.0 + AWAY_REPORT_TTL)
    assert nodes.present == {"a", "c"}
    nodes.handle_away_report("b", B, 3.0)
    nodes.update([], frozenset(), 3.0)
    ask(nodes, 3.0, 4.0, yes)
    assert nodes.nodes == {"b": {"eth0": B.mac}}


def test_new_times_count_from_the_next_query() -> None:
    nodes = joined()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    ask(nodes, 1.0, 2.0, yes)
    nodes.times = ArpPingTimes(interval=1.0, retry_interval=0.5)
    assert ask(nodes, 2.0, 12.0, yes) == 10
    ask(nodes, 12.0, 15.0, no)
    assert "b" in nodes.nodes
    ask(nodes, 15.0, 16.1, no)
    assert nodes.nodes == {}


def test_a_node_that_has_failed_is_believed_again_after_a_speaker_returns() -> None:
    """It may have been on the other side of a partition."""
    nodes = joined()
    nodes.update(peers(reachable=False), frozenset(), 1.0)
    ask(nodes, 1.0, 2.0, yes)
    ask(nodes, 2.0, 3.0, no)
    assert not nodes.handle_away_report("b", B, 3.0)
    nodes.update([Peer("d")], frozenset(), 3.0)
    ask(nodes, 3.0, 4.0, yes)
    assert "b" in nodes.nodes
