"""Tests the self-check that sends ARP requests for VIPs, and reports missing, double and wrong replies.

`A`, `B` and `C` are the speakers as senders of a reply.  A fault needs two rounds in a row.  The owner does
not hear its own reply, but counts itself as a replier.  `VipMonitor` takes (own name, seconds in which each
VIP is queried once), and a `Query` is (VIP, owner, candidates).  Rounds are 5 s apart, or 0.7 s if urgent.
`evaluate(now, present_owner_of)` judges the queries whose time is up, and returns new and ended faults.
`got_replies_only_from_others(vip, mac, since)` says that a later query got a reply, but not from `mac`.
`last_repliers_and_fault` returns the last query's senders (by name, or else MAC) and the open fault or "".
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.self_check.monitor import (
    MAX_QUERIES,
    MAX_RATE,
    MAX_REPLIES,
    RECHECK_AFTER,
    REPLY_TIMEOUT,
    ROUND_INTERVAL,
    CheckResult,
    Finding,
    Query,
    VipMonitor,
)

VIP = "192.0.2.1"
A, B, C = (Sender(f"02:00:00:00:00:0{n}", name) for n, name in enumerate("abc"))
A_TOO = Sender("02:00:00:00:01:00", "a")  # a second interface of a
# A host that is no speaker, and one that may be a speaker, even the owner, so that its reply is no fault.
STRANGER, UNKNOWN = Sender("02:00:00:00:00:99"), Sender("02:00:00:00:00:98", certain=False)


@dataclass
class MonitoredVip:
    """Monitor of the speaker `me`, which queries one VIP repeatedly."""

    me: str
    owner: str
    candidates: tuple[str, ...] = ("a", "b", "c")
    now: float = 0.0
    monitor: VipMonitor = field(init=False)

    def __post_init__(self) -> None:
        self.monitor = VipMonitor(self.me, 60.0, random.Random(1))

    def query(self, *senders: Sender, owner_after: str | None = None) -> list[Finding]:
        self.monitor.note_query_sent(Query(VIP, self.owner, self.candidates), self.now)
        for sender in senders:
            self.monitor.handle_reply(VIP, sender)
        self.now += ROUND_INTERVAL
        return self.monitor.evaluate(self.now, lambda _: owner_after or self.owner)

    def query_twice(self, *senders: Sender) -> list[Finding]:
        assert self.query(*senders) == [], "once may be a handover"
        return self.query(*senders)


@pytest.mark.parametrize(
    ("me", "owner", "senders", "result", "mac"),
    [
        ("b", "a", (), CheckResult.UNANSWERED, ""),
        ("b", "a", (A, C), CheckResult.TWICE, C.mac),  # `mac`: the first sender that is not the owner
        ("b", "a", (A, STRANGER), CheckResult.TWICE, STRANGER.mac),
        ("b", "a", (B, C), CheckResult.TWICE, B.mac),
        ("b", "a", (C,), CheckResult.WRONG_HOST, C.mac),
        ("b", "a", (STRANGER,), CheckResult.WRONG_HOST, STRANGER.mac),
        ("a", "a", (STRANGER,), CheckResult.TWICE, STRANGER.mac),
    ],
)
def test_a_fault_is_reported_once_and_so_is_its_end(me, owner, senders, result, mac):
    monitored = MonitoredVip(me, owner)
    (finding,) = monitored.query_twice(*senders)
    assert isinstance(finding, Finding)
    assert (finding.result, finding.mac) == (result, mac)
    assert all(sender.name in finding.why for sender in senders)
    for _ in range(5):
        assert monitored.query(*senders) == []
        assert monitored.monitor.last_repliers_and_fault(VIP)[1] == result.value
    correct = () if me == owner else (A,)
    (finding,) = monitored.query(*correct)
    assert isinstance(finding, Finding)
    assert finding.result is CheckResult.OK
    assert monitored.monitor.last_repliers_and_fault(VIP) == (("a",), "")


@pytest.mark.parametrize(
    "senders", [(A,), (A, A_TOO), (UNKNOWN,)], ids=["owner", "two interfaces", "unknown"]
)
def test_correct_replies_are_not_reported(senders: tuple[Sender, ...]) -> None:
    monitored = MonitoredVip("b", "a")
    for _ in range(5):
        assert monitored.query(*senders) == []
    assert monitored.monitor.last_repliers_and_fault(VIP)[0] == tuple(
        sorted({sender.name for sender in senders})
    )


def test_silence_is_no_fault_for_a_node_that_is_no_candidate() -> None:
    monitored = MonitoredVip("z", "a")  # z may be on another LAN, where no reply arrives
    for _ in range(5):
        assert monitored.query() == []
    (finding,) = monitored.query_twice(C)
    assert isinstance(finding, Finding)
    assert finding.result is CheckResult.WRONG_HOST


def test_a_query_is_ignored_if_the_vip_has_moved() -> None:
    monitored = MonitoredVip("b", "a")
    monitored.query()
    assert monitored.query(owner_after="c") == []
    assert monitored.query() == [], "and counts anew"
    assert len(monitored.query()) == 1


def test_two_different_faults_do_not_confirm_each_other() -> None:
    monitored = MonitoredVip("b", "a")
    assert monitored.query() == []
    assert monitored.query(C) == []
    assert monitored.query() == []


def test_replies_without_a_query_are_ignored() -> None:
    monitor = VipMonitor("a", 60.0, random.Random(1))
    monitor.handle_reply(VIP, B)
    assert monitor.evaluate(ROUND_INTERVAL, lambda _: "a") == []
    assert monitor.last_repliers_and_fault(VIP) == ((), "")


def test_the_number_of_replies_is_bounded() -> None:
    monitored = MonitoredVip("b", "a")
    monitored.monitor.note_query_sent(Query(VIP, "a", ("a", "b")), 0.0)
    for number in range(1000):
        monitored.monitor.handle_reply(VIP, Sender(f"02:00:00:00:{number >> 8:02x}:{number & 255:02x}"))
    monitored.monitor.evaluate(ROUND_INTERVAL, lambda _: "a")
    assert len(monitored.monitor.last_repliers_and_fault(VIP)[0]) == MAX_REPLIES


@given(st.integers(0, 500), st.floats(60.0, 3600.0), st.integers(0, 2**32))
def test_all_vips_are_queried_in_turn_at_a_bounded_rate(count: int, interval: float, seed: int) -> None:
    monitor = VipMonitor("a", interval, random.Random(seed))
    addresses = {f"10.0.{n >> 8}.{n & 255}" for n in range(count)}
    asked: dict[str, int] = dict.fromkeys(addresses, 0)
    round_takes = max(interval, count / MAX_RATE) / ROUND_INTERVAL  # rounds for one query of each VIP
    for tick in range(int(2 * round_takes) + 3):
        chosen = monitor.choose_vips_to_query(addresses, tick * ROUND_INTERVAL)
        assert len(chosen) <= MAX_QUERIES
        assert len(chosen) == len(set(chosen))
        for address in chosen:
            asked[address] += 1
    # The loop lasts a little longer than two queries of each VIP, in a new random order each time.
    assert all(1 <= times <= 3 for times in asked.values()), "as good as equally often"


def test_a_suspected_fault_is_queried_again_soon_and_first() -> None:
    monitor = VipMonitor("b", 3600.0, random.Random(1))  # so long that no regular query is due
    monitor.note_query_sent(Query(VIP, "a", ("a", "b")), 0.0)
    assert monitor.evaluate(ROUND_INTERVAL, lambda _: "a") == []
    assert monitor.choose_vips_to_query({VIP, "192.0.2.2"}, ROUND_INTERVAL + RECHECK_AFTER - 0.1) == []
    assert monitor.choose_vips_to_query({VIP, "192.0.2.2"}, ROUND_INTERVAL + RECHECK_AFTER) == [VIP]


def test_removed_vips_are_forgotten() -> None:
    monitored = MonitoredVip("b", "a")
    monitored.query(A)
    for number in range(200):
        monitored.monitor.choose_vips_to_query(frozenset({"192.0.2.2"}), number * ROUND_INTERVAL)
    assert monitored.monitor.last_repliers_and_fault(VIP)[0] == ()


def test_pauses_between_rounds_vary() -> None:
    monitor = VipMonitor("a", 60.0, random.Random(1))
    pauses = {monitor.time_to_next_round() for _ in range(100)}
    assert len(pauses) > 50
    assert all(0.8 * ROUND_INTERVAL <= pause <= 1.2 * ROUND_INTERVAL for pause in pauses)


def test_the_next_round_comes_sooner_while_replies_are_awaited_or_a_vip_must_be_checked() -> None:
    monitor = VipMonitor("b", 60.0, random.Random(1))
    monitor.note_query_sent(Query(VIP, "a", ("a", "b")), 0.0)
    assert REPLY_TIMEOUT < monitor.time_to_next_round() < 1
    assert monitor.evaluate(REPLY_TIMEOUT, lambda _: "a") == []
    assert monitor.time_to_next_round() < 1, "no host has replied, so the VIP is queried again"
    assert monitor.choose_vips_to_query({VIP}, RECHECK_AFTER + REPLY_TIMEOUT) == [VIP]
    assert monitor.time_to_next_round() > 1
    monitor.check_soon(VIP, 9.0)  # requests a query at 9 s
    assert monitor.time_to_next_round() < 1


def test_each_vip_is_queried_once_per_interval() -> None:
    monitor, vips = VipMonitor("b", 60.0, random.Random(1)), {f"192.0.2.{n}" for n in range(100)}
    now, number = 0.0, 0
    while now < 3600:
        now += monitor.time_to_next_round()
        monitor.evaluate(now, lambda _: "a")
        for address in monitor.choose_vips_to_query(vips, now):
            monitor.note_query_sent(Query(address, "a", ("a", "b")), now)
            monitor.handle_reply(address, A)
            number += 1
    assert 57 <= number / len(vips) <= 63


def test_each_evaluation_is_noted_with_its_time() -> None:
    monitored = MonitoredVip("b", "a")
    assert monitored.monitor.evaluated_at(VIP) is None
    for _ in range(3):
        monitored.monitor.newly_checked_vips.clear()
        monitored.query(A)
        assert monitored.monitor.evaluated_at(VIP) == monitored.now
        assert monitored.monitor.newly_checked_vips == {VIP}


def test_another_host_that_no_longer_replies_has_given_the_vip_up() -> None:
    monitored = MonitoredVip("b", "a")
    monitored.query(A, STRANGER)
    assert not monitored.monitor.got_replies_only_from_others(VIP, STRANGER.mac, 0.0)
    claimed_at = monitored.now
    assert not monitored.monitor.got_replies_only_from_others(VIP, STRANGER.mac, claimed_at), (
        "the replies are older"
    )
    monitored.query()
    assert not monitored.monitor.got_replies_only_from_others(VIP, STRANGER.mac, claimed_at), (
        "no reply shows nothing"
    )
    monitored.query(A)
    assert monitored.monitor.got_replies_only_from_others(VIP, STRANGER.mac, claimed_at)


def test_the_speakers_of_a_large_cluster_share_the_queries_and_ask_for_their_own_vips() -> None:
    monitor, vips = VipMonitor("b", 60.0, random.Random(1)), {str(number) for number in range(5000)}
    mine = {str(number) for number in range(50)}
    # 1000 speakers share 20 queries a second, so each sends 20 in 1000 s.  This one monitors only `mine`.
    chosen = [
        vip
        for now in range(0, 1000, 5)
        for vip in monitor.choose_vips_to_query(vips, now, 1000, mine.__contains__)
    ]
    assert 16 <= len(chosen) <= 21, "1,000 speakers send 20 queries a second"
    assert len(set(chosen) & mine) == min(len(chosen), len(mine))
