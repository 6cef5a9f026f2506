"""Tests to which peers the BPF program may forward packets, with simulated replies to test frames.

A *path* leads from an interface to a MAC address of a peer, and counts once a test frame has returned.  A
working peer without a path is *unreached*, and is looked for with exponential backoff.  A path is tested
every 10 s, or every 0.2 s after a miss (`RETRY_INTERVAL`) or while gossip lacks its peer (*unwatched*).
After two misses, or at once if gossip loses it, the peer is *silent* (not `answers`) until it replies, and
its connections wait.  After `WAIT` (the *long wait*) it is *dead*, and they are reset.  After an announced
shutdown, it is dead within 0.8 s of its power-off.  `search_order` lists the peers asked for an unknown flow.

`keeps` says that a speaker has the program, and `balances` that it takes a *share* of the new flows.  If
`set_ports` gives it ports, one must accept a test SYN, and again after `retest_service`.  `hears_lan` is
False while this node receives no `frames` at all; that time does not count as a peer's silence.  The BPF map
`members` has the node of each MAC address.  `lan.now += ...` is a pause of this process, without any test.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.documents.port_clients import Port
from speaker.features.persistence.kernel.keys import index_key
from speaker.features.persistence.kernel.layout import Order, Peer, PeerKey
from speaker.features.persistence.kernel.node_ids import NO_NODE, node_id
from speaker.features.persistence.path_state import MIN_SHUTDOWN_MISSES, RETRY_INTERVAL
from speaker.features.persistence.paths import (
    MAX_ASKED,
    MAX_TEST_RATE,
    MAX_TESTS,
    MAX_UNWATCHED_TEST_RATE,
    SHORT_TEST_INTERVAL,
    Paths,
)
from speaker.ipc.absences import Absence, NodeState, OwnSide
from speaker.ipc.messages import LanLink, MemberStatus

ETH0 = LanLink(2, "eth0", b"a:eth0")
WAIT = 5.0
RETRANSMISSIONS = (0.0, 0.2, 0.6, 1.4, 3.0, 6.2, 12.6)
"""Seconds after its first attempt at which a client of Linux sends a segment."""
WEB, DNS = Port("10.0.0.1", "TCP", 80), Port("10.0.0.2", "TCP", 53)


def mac(name):
    return name.encode().rjust(6, b"_")


@dataclass
class Lan:
    """Node a, and others whose kernels reply at the MAC addresses in `replying`."""

    names: list[str] = field(default_factory=lambda: ["b", "c"])
    links: tuple[LanLink, ...] = (ETH0,)
    balances: bool = False
    now: float = 0.0
    frames: int = 1
    hears_lan: bool = True

    def __post_init__(self):
        self.paths = Paths("a", WAIT, random.Random(1))
        self.paths.set_links(self.links)
        self.macs = {name: (mac(name),) for name in self.names}
        self.replying = {(link.index, mac(name)) for link in self.links for name in self.names}
        # `refused`: the (MAC address, port) pairs that accept no test SYN.  `confirming`: the MAC addresses
        # whose replies say that the peer can confirm a forwarded datagram.
        self.refused, self.sent, self.confirming = set(), [], set()
        self.gossip()

    def gossip(self, unreachable="", away="", shut_down="", **more):
        """Tell `Paths` the members.  `away`: only the speaker is down.  All nodes that are not named run."""
        states = {"balances": self.balances, "keeps": True, **more}
        away, shut_down = set(away), set(shut_down)
        members = [
            MemberStatus(
                name,
                "",
                0,
                "left" if name in shut_down else "alive",
                name not in (*unreachable, *away, *shut_down),  # `reachable`
                away=name in away,
                **states,
            )
            for name in ("a", *self.names)
        ]
        self.paths.set_members(members, self.macs, self.now, shut_down)

    def cut(self, name):
        self.replying.discard((ETH0.index, mac(name)))

    def heal(self, name):
        self.replying.add((ETH0.index, mac(name)))

    def run(self, seconds):
        end = self.now + seconds
        while (due := max(self.now, self.paths.next_deadline())) <= end:
            self.now, before = due, (self.paths.version, self.map_entries())
            tests = self.paths.tick(  # returns the tests to send
                due, {link.index: self.frames for link in self.paths.find_links_with_silent_paths()}
            )
            self.frames += self.hears_lan
            self.sent += tests
            heard = (
                t
                for t in tests
                if (t.link.index, t.mac) in self.replying and (t.mac, t.port) not in self.refused
            )
            confirming = {test.number for test in tests if test.mac in self.confirming}
            self.paths.handle_replies([test.number for test in heard], due, confirming)
            # The entries must not change without a new `version`.
            assert self.paths.version != before[0] or self.map_entries() == before[1]
        self.now = end

    def measure_death(self, name):
        """Cut a node off, and return the seconds until its connections no longer wait for it."""
        self.cut(name)
        begin = self.now
        while node_id(name) in {each.node for each in self.paths.list_known()} and self.now < begin + 60:
            self.run(0.05)
        return self.now - begin

    def map_entries(self):
        return self.paths.list_entries() if len(self.names) < 100 else None  # the BPF maps; slow if large

    def search_order(self, link=ETH0):
        entries = self.paths.list_entries()
        nodes = Order.unpack(entries["orders"][index_key(link.index)]).nodes
        keys = [PeerKey(nodes[at : at + 8], link.index) for at in range(0, len(nodes), 8)]
        peers = [Peer.unpack(entries["peers"][key.pack()]) for key in keys if key.node != NO_NODE]
        return [peer.mac.lstrip(b"_").decode() for peer in peers]

    def nodes_with(self, field):
        """Return the nodes whose entry has this field set."""
        peers = self.map_entries()["peers"]
        entries = {name: peers.get(PeerKey(node_id(name), ETH0.index).pack()) for name in self.names}
        return "".join(
            name for name, entry in entries.items() if entry and getattr(Peer.unpack(entry), field)
        )

    def taking_new(self):
        return self.nodes_with("takes_new")  # the peers to which the BPF program sends new flows


def test_a_peer_that_reports_a_failed_interface_is_silent_until_it_replies():
    """Gossip uses another LAN, and still reaches it.  Its UDP flows must not wait for two missed tests."""
    lan = Lan()
    lan.run(1.0)
    lan.cut("b")
    lan.gossip(unable=(7,))  # the interface of c is on another LAN
    lan.run(0.0)
    assert lan.nodes_with("answers") == "c"
    lan.gossip(unable=(7,), lacks_kube_proxy=True)
    assert lan.nodes_with("answers") == "c"


def test_a_node_is_asked_only_after_it_has_replied():
    lan = Lan()
    lan.cut("c")
    assert lan.search_order() == []
    lan.run(1.0)
    assert (lan.search_order(), lan.paths.find_unreached_nodes()) == (["b"], ["c"])
    lan.heal("c")
    lan.run(2.0)
    assert (sorted(lan.search_order()), lan.paths.find_unreached_nodes()) == (["b", "c"], [])


def test_a_speaker_without_the_program_gets_no_test():
    lan = Lan()
    lan.gossip(keeps=False)
    lan.run(60.0)
    assert (lan.sent, lan.paths.find_unreached_nodes()) == ([], [])


def test_each_interface_finds_its_own_mac_address_of_a_node():
    """Node b has two.  eth0 and its VLAN reach one, eth1 the other, and eth2 none."""
    vlan, second, third = (
        LanLink(3, "eth0.7", ETH0.mac),
        LanLink(4, "eth1", b"a:eth1"),
        LanLink(5, "eth2", b"a:eth2"),
    )
    lan = Lan(["b"], (ETH0, vlan, second, third))
    lan.macs["b"] = (mac("b1"), mac("b"))
    lan.replying = {(2, mac("b")), (3, mac("b")), (4, mac("b1"))}
    lan.gossip()
    lan.run(1.0)
    assert [lan.search_order(link) for link in lan.links] == [["b"], ["b"], ["b1"], []]


def test_a_new_mac_address_replaces_the_old_one():
    lan = Lan(["b"])
    lan.run(1.0)
    lan.macs["b"], lan.replying = (mac("new"),), {(ETH0.index, mac("new"))}
    lan.gossip()
    lan.run(1.0)
    assert lan.search_order() == ["new"]
    assert list(lan.map_entries()["members"]) == [mac("new")]


def test_the_program_still_replies_to_a_dead_node_until_that_is_deleted():
    """Such a node may return while this speaker is down, and would reset this node's connections."""
    lan = Lan(["b", "c", "d", "e"])
    lan.paths.set_nodes(frozenset("acde"))
    lan.run(1.0)
    for name in "bcd":
        lan.cut(name)
        lan.names.remove(name)  # gossip forgets the node
        lan.gossip()
        lan.run(WAIT + 1.0)
    assert lan.search_order() == ["e"]
    assert lan.map_entries()["members"] == {mac(name): node_id(name) for name in "cde"}
    lan.paths.set_nodes(frozenset("ace"))
    assert lan.map_entries()["members"].keys() == {mac("c"), mac("e")}

    lan.names.append("renamed")
    lan.macs["renamed"] = (mac("c"),)
    lan.gossip()
    assert lan.map_entries()["members"][mac("c")] == node_id("renamed")


@pytest.mark.parametrize("gossip_sees_the_return", [False, True])
def test_a_pause_of_this_node_does_not_join_two_short_outages_of_another(gossip_sees_the_return):
    lan = Lan()
    lan.run(1.0)
    lan.cut("b")
    lan.gossip(unreachable="b")
    lan.run(1.0)
    lan.now += 2 * WAIT  # meanwhile, b returns and fails again
    if gossip_sees_the_return:
        lan.gossip()
        lan.gossip(unreachable="b")
    lan.run(WAIT - 2.0)
    assert lan.search_order() == ["c", "b"]
    lan.run(2.0)
    assert lan.search_order() == ["c"]


def test_a_cut_of_this_node_does_not_add_to_the_silence_of_another():
    lan = Lan()
    lan.run(1.0)
    lan.cut("b")
    lan.gossip(unreachable="b")
    lan.run(1.0)
    lan.hears_lan = False
    lan.cut("c")
    lan.gossip(unreachable="bc")
    lan.run(3 * WAIT)
    assert sorted(lan.search_order()) == ["b", "c"]
    lan.hears_lan = True
    lan.run(WAIT + 1.0)
    assert lan.search_order() == []


@pytest.mark.parametrize("silent", ["b", "c"])
def test_a_silent_node_is_asked_last_until_it_is_dead(silent):
    lan = Lan()
    lan.run(1.0)
    lan.cut(silent)
    lan.gossip(unreachable=silent)
    other = "bc".replace(silent, "")
    for seconds in (0.0, WAIT - 2 * RETRY_INTERVAL):
        lan.run(seconds)
        assert lan.search_order() == [other, silent]
        assert lan.nodes_with("answers") == other
        assert lan.paths.count_up_and_silent() == (1, 1)
    lan.run(3 * RETRY_INTERVAL)
    assert (lan.search_order(), lan.nodes_with("mac")) == ([other], other)
    lan.heal(silent)
    lan.gossip()
    lan.run(0.0)
    assert lan.nodes_with("answers") == "bc"


def test_a_node_whose_kernel_replies_keeps_its_connections_without_a_speaker():
    lan = Lan()
    lan.run(1.0)
    lan.gossip(unreachable="b")
    lan.run(60.0)
    lan.names.remove("b")  # gossip forgets it
    lan.gossip()
    lan.run(600.0)
    assert "b" in lan.search_order()
    assert mac("b") in lan.map_entries()["members"]
    lan.cut("b")
    lan.run(WAIT + 3.0)  # the wait begins after two misses
    assert lan.search_order() == ["c"]


def shut_down(name="b", **settings):
    """Return a LAN on which a node has announced its shutdown, and still has power."""
    lan = Lan(**settings)
    lan.run(1.0)
    lan.gossip(shut_down=[name])
    return lan


def find_reset(first_attempt, death):
    """Return when a client gets its reset: at its first transmission after the node counts as dead."""
    return next(first_attempt + each for each in RETRANSMISSIONS if first_attempt + each >= death)


@pytest.mark.parametrize("settings", [{}, {"balances": True}, {"names": ["b"]}])
@pytest.mark.parametrize("delay", [0.0, 0.01, 2.0, 2.07, 2.13, 60.0])
def test_connections_of_a_node_that_has_shut_down_are_reset_within_2_s_of_the_power_off(delay, settings):
    lan = shut_down(**settings)
    lan.run(min(delay, 30.0))
    if delay > 30.0:
        lan.names.remove("b")  # gossip forgets it
        lan.gossip()
        lan.run(delay - 30.0)
    assert "b" in lan.search_order()
    death = lan.measure_death("b")
    assert max(find_reset(tick / 100, death) for tick in range(200)) <= 2.0


def test_a_node_that_has_shut_down_keeps_its_connections_although_it_misses_some_tests():
    lan = shut_down()
    for _ in range(20):
        lan.cut("b")
        lan.sent.clear()
        while sum(test.mac == mac("b") for test in lan.sent) < MIN_SHUTDOWN_MISSES - 1:  # too few for death
            lan.run(0.01)
        lan.heal("b")
        lan.run(1.0)
        assert lan.nodes_with("answers") == "bc"


def test_a_pause_of_this_process_and_a_lost_test_do_not_end_the_wait_for_a_node_that_shuts_down():
    lan = shut_down()
    lan.now += 1.0
    lan.cut("b")
    lan.run(0.15)
    lan.heal("b")
    lan.run(1.0)
    assert lan.nodes_with("answers") == "bc"


@pytest.mark.parametrize("state", [{}, {"away": "b"}])
def test_a_node_that_comes_back_after_its_shutdown_gets_the_long_wait_again(state):
    lan = shut_down()
    lan.run(3.0)
    lan.gossip(**state)
    lan.run(3.0)
    lan.gossip(unreachable="b")
    assert lan.measure_death("b") >= WAIT


@pytest.mark.parametrize("sign", ["no frame arrives", "all other nodes are silent"])
def test_after_a_fault_of_the_switch_a_node_that_shuts_down_gets_the_long_wait_once(sign):
    """The ports of a switch do not come back at the same moment."""
    lan = shut_down(names=["b"] if sign == "no frame arrives" else ["b", "c"])
    lan.run(1.0)
    lan.replying, lan.hears_lan = set(), sign != "no frame arrives"
    lan.gossip(unreachable="c", shut_down="b")
    lan.run(1.5)
    lan.heal("c")
    lan.hears_lan = True
    lan.gossip(shut_down="b")
    lan.run(WAIT - 2.0)
    assert "b" in lan.search_order()
    lan.heal("b")
    lan.run(1.0)
    assert lan.measure_death("b") < 1.0  # its reply has restored the short wait


@pytest.mark.parametrize("delay", [2.0, 2.5, 3.1])
def test_a_node_that_dies_long_after_its_speaker_holds_its_clients_up_no_longer_than_any_other(delay):
    """If it counted as dead only after the retransmission at 6.2 s, the clients would hang for 13 s."""
    lan = Lan()
    lan.run(1.0)
    lan.gossip(unreachable="b")
    lan.run(delay)
    death = lan.measure_death("b")
    assert (death >= WAIT, find_reset(0.0, death)) == (True, 6.2)


@pytest.mark.parametrize("count", [1, 20, 100, 999])
def test_in_a_large_cluster_nodes_that_shut_down_cause_few_tests_and_wake_ups(count):
    lan = Lan([f"n{number}" for number in range(1000)])
    lan.run(1.0)
    lan.gossip(shut_down=lan.names[:count])
    lan.run(2.0)
    lan.sent.clear()
    wake_ups, end = set(), lan.now + 10.0
    while (due := lan.paths.next_deadline()) <= end:
        wake_ups.add(due)
        lan.run(due - lan.now)
    # In 10 s: the tests of the nodes that shut down, each at least once per interval, and the regular tests.
    assert len(lan.sent) <= 10 * (max(MAX_UNWATCHED_TEST_RATE, count / SHORT_TEST_INTERVAL) + MAX_TEST_RATE)
    assert len(wake_ups) <= 10 * 6  # per second: 5 for the nodes that shut down, and 1 for all others
    assert lan.measure_death("n0") < (1.0 if count <= 20 else 3.0)  # more nodes get rarer tests


def test_a_pause_of_this_process_declares_no_node_dead():
    lan = Lan()
    lan.run(1.0)
    lan.cut("b")
    lan.gossip(unreachable="b")
    lan.run(0.5)
    lan.heal("b")
    lan.now += 60.0
    lan.run(0.0)
    assert lan.nodes_with("answers") == "bc"


def test_a_node_that_hears_nothing_declares_no_node_dead():
    """Cut off, it has taken all VIPs.  When it is back, it must not reset their connections."""
    lan = Lan()
    lan.run(1.0)
    lan.replying, lan.hears_lan = set(), False
    lan.gossip(unreachable="bc")
    lan.run(600.0)
    lan.heal("c")
    lan.hears_lan = True
    lan.run(WAIT - 3 * RETRY_INTERVAL)
    assert lan.search_order() == ["c", "b"]
    lan.run(5 * RETRY_INTERVAL)
    assert lan.search_order() == ["c"]


def test_a_path_that_fails_is_noticed_although_gossip_uses_another_network():
    lan = Lan(balances=True)
    lan.run(1.0)
    assert lan.taking_new() == "bc"
    lan.cut("b")
    lan.run(11.0)  # the next regular test, and a second miss
    assert (lan.taking_new(), lan.search_order()) == ("c", ["c", "b"])


def test_a_speaker_that_starts_goes_on_with_the_paths_of_the_last_one():
    old = Lan(balances=True)
    old.paths.set_ports({"b": [WEB], "c": [WEB]})
    old.run(1.0)
    new = Lan(balances=True)
    new.paths = Paths("a", WAIT, random.Random(2))
    new.paths.set_links([ETH0])
    new.paths.restore(old.paths.list_known())
    new.paths.set_ports({"b": [WEB], "c": [WEB]})
    new.gossip(away="b")
    assert new.map_entries() == old.map_entries()


def test_a_node_has_a_share_only_while_it_accepts_a_syn():
    lan = Lan(balances=True)
    lan.paths.set_ports({"b": [WEB], "c": [WEB]})
    lan.refused = {(mac("c"), WEB)}
    assert lan.paths.find_nodes_taking_new_flows() == set()
    lan.run(2.0)
    assert (
        lan.paths.find_nodes_taking_new_flows(),
        lan.taking_new(),
        lan.paths.find_nodes_refusing_syns(),
    ) == ({"b"}, "b", ["c"])
    lan.refused = {(mac("b"), WEB)}
    lan.paths.retest_service("b", [WEB])
    lan.run(5.0)
    assert (
        lan.paths.find_nodes_taking_new_flows(),
        lan.taking_new(),
        lan.paths.find_nodes_refusing_syns(),
    ) == ({"c"}, "c", ["b"])
    assert lan.nodes_with("answers") == "bc", "open connections go on"


def test_a_node_keeps_its_share_if_only_one_of_its_services_is_broken():
    lan = Lan(balances=True)
    lan.paths.set_ports({"b": [WEB, DNS]})
    lan.run(1.0)
    lan.refused = {(mac("b"), WEB)}  # after a miss, the next SYN goes to the other port
    lan.paths.retest_service("b", [WEB])
    for _ in range(100):
        lan.run(0.1)
        assert lan.taking_new() == "bc"


def test_a_node_that_serves_gets_a_further_syn_only_on_a_port_whose_clients_fail():
    lan = Lan(balances=True)
    lan.paths.set_ports({"b": [WEB, DNS]})
    lan.run(60.0)
    lan.paths.retest_service("b", [DNS])
    lan.run(60.0)
    assert [test.port for test in lan.sent if test.port] == [WEB, DNS]


def test_a_silent_node_gets_no_new_connections_and_one_without_a_speaker_does():
    lan = Lan(balances=True)
    lan.run(1.0)
    lan.cut("b")
    lan.gossip(unreachable="b", away="c")
    # The BPF program skips b at once, but the shares are planned with b until it is dead.
    assert (lan.taking_new(), lan.paths.find_nodes_taking_new_flows()) == ("c", {"b", "c"})
    lan.run(WAIT + 1.0)
    assert lan.paths.find_nodes_taking_new_flows() == {"c"}


def test_in_a_large_cluster_tests_and_searches_stay_bounded():
    lan = Lan([f"n{number}" for number in range(1000)])
    assert len(lan.paths.tick(0.0, {})) == MAX_TESTS  # the limit for one call
    lan.run(1.0)
    lan.sent.clear()
    lan.run(200.0)
    assert 1000 <= len(lan.sent) <= 200 * MAX_TEST_RATE  # each node, but at most 20 tests a second
    lan.paths.search_first([node_id("n500")], lan.now)  # as after it has lost a VIP
    lan.gossip(unreachable=["n7"])
    order = lan.search_order()
    assert (len(order), order[0], order[-1]) == (MAX_ASKED, "n500", "n7")  # a search asks only so many


@given(
    st.lists(
        st.lists(st.sampled_from([ETH0.mac, *map(mac, "bcd")]), min_size=1, max_size=3),
        min_size=3,
        max_size=3,
    )
)
def test_the_search_order_has_an_end_whatever_mac_addresses_the_nodes_report(reported):
    lan = Lan(["b", "c", "d"])
    lan.macs = dict(zip(lan.names, map(tuple, reported), strict=True))
    lan.replying.add((ETH0.index, ETH0.mac))
    lan.gossip()
    lan.run(1.0)
    assert len(lan.search_order()) <= 3


ETH1 = LanLink(3, "eth1", b"a:eth1")


def test_no_test_leaves_by_an_interface_that_no_advertisement_uses():
    lan = Lan(links=(ETH0, ETH1))
    lan.paths.limit_to_interfaces({"eth1"})
    lan.run(30.0)
    assert ({test.link for test in lan.sent}, lan.paths.find_unreached_nodes()) == ({ETH1}, [])
    lan.paths.limit_to_interfaces(None)  # all interfaces
    lan.run(1.0)
    assert sorted(lan.search_order(ETH0)) == ["b", "c"]


@pytest.mark.parametrize(
    ("shared", "users"), [(b"shared", "abc"), (b"shared", "ab"), (bytes.fromhex("00005e000133"), "a")]
)
def test_no_frame_has_a_mac_address_that_other_hosts_use_too(shared, users):
    """The nodes in `users` report `shared` in gossip.  00:00:5e:00:01:33 is a virtual MAC address of VRRP."""
    lan = Lan(links=(ETH0, LanLink(3, "vrrp.51", shared)))
    lan.macs = {name: (shared,) * (name in users) + (mac(name),) for name in "abc"}
    lan.gossip()
    lan.run(30.0)
    assert {(test.link, test.mac) for test in lan.sent} == {(ETH0, mac("b")), (ETH0, mac("c"))}
    assert shared not in lan.map_entries()["members"]


def test_a_second_interface_on_the_lan_listens_and_a_port_of_a_bond_does_not():
    """A further MAC address of a peer is `listening` if it returns test frames, too."""
    lan = Lan(["b"])
    lan.macs["b"] += (mac("eth1"), mac("port"))
    lan.replying.add((ETH0.index, mac("eth1")))
    lan.gossip()
    lan.run(1.0)
    assert (lan.search_order(), list(lan.map_entries()["listening"])) == (["b"], [mac("eth1")])


def test_datagrams_are_resent_only_if_all_nodes_that_reply_can_confirm_them():
    """With `confirms`, the BPF program resends a datagram that no peer confirms.  Old peers confirm none."""
    lan = Lan()

    def confirms():
        return Order.unpack(lan.map_entries()["orders"][index_key(ETH0.index)]).confirms

    for knowing, expected in (("b", False), ("bc", True), ("c", False)):
        lan.confirming = {mac(name) for name in knowing}
        lan.run(11.0)  # every path is tested again
        assert confirms() == expected


@pytest.mark.parametrize("sign", ["another path returns", "its own state changes"])
def test_a_node_looks_for_missing_paths_as_soon_as_its_interface_works_again(sign):
    lan = Lan(names=["b", "c"] if sign == "another path returns" else ["b"])
    lan.cut("b")
    lan.run(1.0)
    lan.cut("c")
    lan.hears_lan = False
    lan.run(70.0)  # the backoff for b grows far beyond 1 s
    assert lan.paths.find_unreached_nodes() == ["b"]
    for name in "bc":
        lan.heal(name)
    if sign == "its own state changes":
        # Any change of its own gossip status counts, here that of its networks without an interface.
        own = MemberStatus("a", "", 0, "alive", reachable=True, unable=(7,), keeps=True)
        lan.paths.set_members(
            [own, MemberStatus("b", "", 0, "alive", reachable=True, keeps=True)], lan.macs, lan.now
        )
    lan.run(1.0)
    assert lan.paths.find_unreached_nodes() == []


@pytest.mark.parametrize(("unreachable", "without_path"), [("", {"b"}), ("b", set())])
def test_a_silent_path_speaks_against_persistence_only_while_its_node_works(unreachable, without_path):
    lan = Lan()
    lan.run(9.0)
    lan.cut("b")
    lan.gossip(unreachable)
    lan.run(3.0)
    assert lan.paths.find_nodes_without_path() == without_path


@pytest.mark.parametrize("shut_down", ["", "b"])
def test_a_silence_counts_only_from_the_end_of_this_nodes_own_outage(shut_down):
    """Frames still arrive, as on one side of an even split."""
    lan = Lan()
    lan.run(1)
    lan.cut("b")
    lan.gossip(unreachable="b", shut_down=shut_down)
    lan.paths.set_absences((), OwnSide.CUT_OFF, lan.now)
    lan.run(30)
    assert lan.paths.count_up_and_silent() == (1, 1)
    lan.paths.set_absences((), OwnSide.CONNECTED, lan.now)
    assert lan.measure_death("b") == pytest.approx(WAIT, abs=2 * RETRY_INTERVAL)


@pytest.mark.parametrize(("state", "seconds"), [(NodeState.DEAD, 0), (NodeState.REPLYING, WAIT)])
def test_the_path_to_a_silent_node_waits_for_the_data_planes_conclusion(state, seconds):
    lan = Lan()
    lan.run(1)
    lan.cut("b")
    lan.gossip(unreachable="b")
    lan.paths.set_absences([Absence("b", NodeState.SILENT)], OwnSide.CONNECTED, lan.now)
    lan.run(30)
    assert lan.paths.count_up_and_silent() == (1, 1)
    lan.paths.set_absences([Absence("b", state)], OwnSide.CONNECTED, lan.now)
    assert lan.measure_death("b") == pytest.approx(seconds, abs=2 * RETRY_INTERVAL)


def test_a_path_that_works_outlives_the_conclusion_that_its_node_is_dead():
    lan = Lan()
    lan.run(1)
    lan.paths.set_absences([Absence("b", NodeState.DEAD)], OwnSide.CONNECTED, lan.now)
    lan.run(30)
    assert lan.paths.count_up_and_silent() == (2, 0)


@pytest.mark.parametrize("replies_again", [True, False])
def test_a_dead_node_counts_as_silent_until_a_search_would_find_it_again(replies_again):
    lan = Lan()
    lan.paths.set_nodes("abc")
    lan.run(1)
    assert not lan.paths.find_silent_nodes()
    lan.gossip(unreachable="b")
    assert lan.paths.find_silent_nodes() == {"b"}
    lan.measure_death("b")
    lan.names.remove("b")  # gossip forgets it
    lan.gossip()
    assert lan.paths.find_silent_nodes() == {"b"}
    lan.names.append("b")
    lan.gossip()
    lan.run(1)
    assert lan.paths.find_silent_nodes() == {"b"}
    if replies_again:
        lan.heal("b")
    lan.run(4)
    assert not lan.paths.find_silent_nodes()
