"""Tests that a VIP goes to a node that can serve it: one with kube-proxy, whose ARP replies arrive.

Strings have a letter for each node.  `Ownership` is one speaker's decision about the VIP; its *record* in
gossip is (version, owner, responder).  `tiers` has the sizes of the groups of equally good candidates;
without it, the first running candidate wins, as in MetalLB.  `a=PROXY` runs speaker a with a working
kube-proxy, `NO_PROXY` without, and `OLD` as a release that does not say.  A network ID identifies a LAN.

In the second half, each `VipMonitor` sends ARP requests: a `Query` is (VIP, owner, candidates, interfaces,
controls).  A *control* asks for a node's own address (a `Target`), to show whether the LAN works.  A
*witness* is a peer that has got no reply for the VIP; `handle_missing_reply_report` returns whom to ask next.
An owner gives up if two witnesses report within `SUSPICION_TIMEOUT`, it hears another node itself, and most
speakers remain.  `decide(speakers, given_up, now)` then returns the VIP; `given_up` has (node, network ID).
"""

from __future__ import annotations

import random

import pytest

from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.effects import Effect, QuerySuccessor, SendRecord
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.peers.metadata import Ability
from speaker.dataplane.peers.pinger import Target
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.self_check.lost_replies import SUSPICION_TIMEOUT, LostRepliesTest
from speaker.dataplane.self_check.monitor import REPLY_TIMEOUT, Query, VipMonitor
from speaker.ipc.messages import DesiredState, Vip
from tests.speaker.ownership_helpers import (
    MAC,
    VIP,
    apply_state,
    desired_state,
    joined_speaker,
    set_reachable,
)

PROXY, NO_PROXY, OLD = Ability.HAS_KUBE_PROXY, Ability.LACKS_KUBE_PROXY, Ability(0)


class Cluster:
    """Speakers that lose no message.  `order`: the candidates; the controller placed the VIP on the first."""

    def __init__(self, order: str, tiers: tuple[int, ...] = (3,), **running: Ability) -> None:
        self.now = 0.0
        self.ownerships: dict[str, Ownership] = {}
        self.state = desired_state(*order, tiers=tiers)
        self.run_speakers(**running)

    def run_speakers(self, unheard: str = "", **running: Ability) -> str:
        """Let only these speakers run, and return those that respond.  `unheard` lose their ARP replies."""
        before = self.ownerships
        self.ownerships = {name: before.get(name) or Ownership(name, has_gossip=True) for name in running}
        records = [vip_record for each in before.values() for vip_record in each.records()]
        pairs = {(name, 0) for name in unheard}  # 0 is the VIP's network ID
        effects = {}
        for name, each in self.ownerships.items():
            effects[name] = set_reachable(each, set(running), self.now, speakers=running, unheard=pairs)
            effects[name] += apply_state(each, self.state, self.now) + each.handle_records(records, self.now)
            effects[name] += each.handle_first_contact(self.now)
        for name in running:
            self._perform(name, effects[name])
        return self._rest()

    def set_candidates(self, order: str) -> str:
        """Name other candidates in the API, and return the nodes that respond afterwards."""
        self.state = desired_state(*order, tiers=(len(order),))
        for name, each in self.ownerships.items():
            self._perform(name, apply_state(each, self.state, self.now))
        return self._rest()

    def _rest(self) -> str:
        for _ in range(50):
            self.now += 0.1
            for name, each in self.ownerships.items():
                self._perform(name, each.tick(self.now))
        return "".join(name for name, each in self.ownerships.items() if each.is_responding)

    def _perform(self, sender: str, effects: list[Effect]) -> None:
        for effect in effects:
            for name, each in self.ownerships.items():
                if isinstance(effect, SendRecord) and name != sender and effect.speaker in (None, name):
                    vip_record = self.ownerships[sender].record(VIP)
                    self._perform(name, each.handle_records([(VIP, vip_record)], self.now, sender))
                elif isinstance(effect, QuerySuccessor) and effect == QuerySuccessor(VIP, name):
                    self._perform(name, each.handle_query([VIP], sender, self.now))


@pytest.mark.parametrize("tiers", [(3,), (1, 2)], ids=["placed node", "better tier"])
def test_a_node_that_boots_gets_its_vip_when_its_kube_proxy_works(tiers: tuple[int, ...]) -> None:
    cluster = Cluster("bac", tiers, a=PROXY)
    assert cluster.run_speakers(a=PROXY, b=NO_PROXY) == "a"
    assert cluster.run_speakers(a=PROXY, b=PROXY) == "b"


@pytest.mark.parametrize(("a", "b"), [(NO_PROXY, NO_PROXY), (OLD, NO_PROXY), (PROXY, OLD)])
def test_a_node_gets_its_vip_unless_it_lacks_kube_proxy_and_a_peer_has_one(a: Ability, b: Ability) -> None:
    assert Cluster("bac", a=a).run_speakers(a=a, b=b) == "b"


def test_metallbs_election_does_not_ask_for_kube_proxy() -> None:
    assert Cluster("bac", (), a=PROXY).run_speakers(a=PROXY, b=NO_PROXY) == "b"


def test_a_node_without_kube_proxy_gets_no_vip_by_a_move_or_drain_unless_no_other_is_left() -> None:
    cluster = Cluster("abc", a=PROXY, b=NO_PROXY, c=PROXY)
    assert cluster.set_candidates("bac") == "a"  # the user moves the VIP to b
    assert cluster.set_candidates("bc") == "c"  # a is drained
    assert cluster.set_candidates("b") == "b", "no other one is left"


def test_a_takeover_prefers_a_node_with_kube_proxy() -> None:
    assert Cluster("abc", a=PROXY, b=NO_PROXY, c=PROXY).run_speakers(b=NO_PROXY, c=PROXY) == "c"


def test_an_owner_keeps_its_vip_while_kube_proxy_restarts_because_the_rules_stay() -> None:
    assert Cluster("abc", a=PROXY, b=PROXY).run_speakers(a=NO_PROXY, b=PROXY) == "a"


@pytest.mark.parametrize("tiers", [(3,), (1, 2)])
def test_an_unheard_owner_gives_the_vip_away_but_never_to_nobody(tiers: tuple[int, ...]) -> None:
    cluster = Cluster("abc", tiers, a=PROXY, b=PROXY, c=PROXY)
    assert cluster.run_speakers(unheard="a", a=PROXY, b=PROXY, c=PROXY) == "b"
    assert cluster.run_speakers(unheard="abc", a=PROXY, b=PROXY, c=PROXY) == "b"  # no node is better
    assert cluster.run_speakers(unheard="abc", a=PROXY) == "a"


# ------------------------------------------------------------------------------------------- the evidence

OTHER_VIP, SPEAKERS = "192.0.2.2", frozenset("abc")


def lost_replies_test(*addresses: str, in_subnet: bool = True) -> tuple[LostRepliesTest, VipMonitor]:
    """Return the parts of node a, which has `VIP`.  Node b has `addresses`.  All are on network 7."""
    ownership, monitor = joined_speaker("a", others="bc"), VipMonitor("a", 60.0, random.Random(1))
    ownership.handle_records([(each, Record(1, "b", "b")) for each in addresses], 0.0)
    vips = (
        Vip(each, (), tuple("abc"), interfaces=None, network_id=7, tiers=(3,), in_subnet=in_subnet)
        for each in (VIP, *addresses)
    )
    apply_state(ownership, DesiredState(2, tuple(vips)), 0.0)
    return LostRepliesTest(ownership, monitor), monitor


def send_control_request(monitor: VipMonitor, now: float, answers_on: str) -> None:
    """Let node a query its own VIP on eth0, and the own address of node b."""
    target = Target(bytes(4), bytes(6))  # b's IP and MAC address
    assert monitor.needs_control(VIP)  # after a report, if no peer has a VIP to query instead
    monitor.note_query_sent(Query(VIP, "a", tuple("abc"), frozenset({"eth0"}), (target,)), now)
    monitor.handle_control_reply(target, answers_on)
    monitor.evaluate(now + REPLY_TIMEOUT, lambda _: "a")  # the function returns the present owner


@pytest.mark.parametrize(("answers_on", "gives_up"), [("eth0", True), ("eth1", False)])
def test_the_only_owner_gives_up_only_if_it_hears_a_node_on_that_lan(answers_on: str, gives_up: bool) -> None:
    test, monitor = lost_replies_test()
    for witness in "bc":
        test.handle_missing_reply_report(VIP, witness, SPEAKERS, 1.0)
    assert not test.decide(SPEAKERS, set(), 1.0)
    send_control_request(monitor, 1.0, answers_on)
    assert bool(test.decide(SPEAKERS, set(), 2.0)) is gives_up


def test_an_owner_believes_two_candidates_at_about_the_same_time() -> None:
    test, monitor = lost_replies_test()
    assert test.handle_missing_reply_report(VIP, "b", SPEAKERS, 1.0) == ["c"]
    send_control_request(monitor, 1.0, "eth0")
    for witness in ("b", "a", "stranger"):  # b again, the owner itself, and no candidate
        assert test.handle_missing_reply_report(VIP, witness, SPEAKERS, 2.0) == []
    assert not test.decide(SPEAKERS, set(), 2.0)
    later = 1.0 + SUSPICION_TIMEOUT  # b's report has expired
    assert test.handle_missing_reply_report(VIP, "c", SPEAKERS, later) == ["b"]
    send_control_request(monitor, later, "eth0")
    assert not test.decide(SPEAKERS, set(), later)
    test.handle_missing_reply_report(VIP, "b", SPEAKERS, later)
    # If b has given up on network 7, only c would remain there.  Network 8 is another LAN.
    assert not test.decide(SPEAKERS, {("b", 7)}, later), "most speakers must remain"
    assert (test.decide(SPEAKERS, {("b", 8)}, later), test.network_ids) == (VIP, (7,))


@pytest.mark.parametrize(("in_subnet", "asked"), [(True, ["c"]), (False, [])])
def test_a_witness_counts_only_if_it_shares_the_subnet_of_the_vip(in_subnet: bool, asked: list[str]) -> None:
    test, _ = lost_replies_test(in_subnet=in_subnet)
    assert test.handle_missing_reply_report(VIP, "b", SPEAKERS, 1.0) == asked  # for a second opinion


@pytest.mark.parametrize("b_is_heard", [True, False])
def test_an_owner_gives_up_only_if_another_one_is_heard(b_is_heard: bool) -> None:
    test, monitor = lost_replies_test(OTHER_VIP)
    for witness in "bc":
        test.handle_missing_reply_report(VIP, witness, SPEAKERS, 1.0)
    assert not test.decide(SPEAKERS, set(), 1.0)
    # No regular query is due (`set()`), but after a report, node a tests the LAN with b's VIP.
    assert OTHER_VIP in monitor.choose_vips_to_query(set(), 1.0)
    monitor.note_query_sent(Query(OTHER_VIP, "b", tuple("abc")), 1.0)
    monitor.note_query_sent(Query(VIP, "a", tuple("abc")), 1.0)  # no stale cache answers for its own VIP
    if b_is_heard:
        monitor.handle_reply(OTHER_VIP, Sender(MAC, "b"))
    monitor.evaluate(1.0 + REPLY_TIMEOUT, {VIP: "a", OTHER_VIP: "b"}.get)
    assert bool(test.decide(SPEAKERS, set(), 2.0)) is b_is_heard


@pytest.mark.parametrize("control_works", [True, False])
def test_a_witness_reports_no_fault_if_it_hears_no_node_at_all(control_works: bool) -> None:
    monitor, target, findings = VipMonitor("b", 60.0, random.Random(1)), Target(bytes(4), bytes(6)), []
    for now in range(3):
        assert monitor.needs_control(VIP) is (now > 0)  # after a query without a reply
        monitor.note_query_sent(Query(VIP, "a", tuple("abc"), None, (target,) if now else ()), now)
        if control_works:
            monitor.handle_control_reply(target, "eth0")
        findings += monitor.evaluate(now + REPLY_TIMEOUT, lambda _: "a")
    assert [each.why for each in findings] == (["no host answers; a should"] if control_works else [])
    assert monitor.is_isolated(VIP) is not control_works  # isolated: no reply to query or control


def test_a_query_counts_as_unanswered_only_from_the_second_in_a_row_on() -> None:
    monitor, query, found = VipMonitor("b", 60.0, random.Random(1)), Query(VIP, "a", tuple("abc")), []
    for now in range(3):
        monitor.note_query_sent(query, now)
        monitor.evaluate(now + REPLY_TIMEOUT, lambda _: "a")
        found.append(monitor.unanswered_queries)
    assert found == [[], [query], [query]]
