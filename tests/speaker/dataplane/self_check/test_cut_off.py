"""Speakers that gossip over a second network find out which of them is cut off from the LAN.

Strings have a letter for each node: `lan.run(90, "a", "bc")` keeps a in another VLAN than b and c for 90 s.
Each speaker sends ARP requests (*queries*) for the VIPs, and compares the results with its peers by gossip.
It is cut off if it gets no replies, while a third speaker does, and no peer gets a reply for a VIP that it
owns.  Fewer than half of the speakers may conclude that.  It then lists the LAN in `cut_off_networks`, and
also in `faulty_networks`, which covers any fault of its ARP traffic.  Gossip spreads `faulty_networks` as
`unheard`, and other nodes would take its VIPs.  A node that is cut off queries again every 5 s.
"""

from __future__ import annotations

import random
from collections.abc import Iterable

import pytest

from crier.net.packets import ip_to_bytes
from memberlist import UserMessage
from speaker.dataplane.ownership.effects import CheckVipReplies, Effect, NoteVipReply, SendGossip
from speaker.dataplane.ownership.peer_protocol import PeerProtocol
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.peers.view import Peers
from speaker.dataplane.self_check.monitor import SHORT_ROUND_INTERVAL, Query, VipMonitor
from speaker.dataplane.self_check.own_node import OwnNodeTests
from speaker.ipc.messages import DesiredState, Vip
from tests.speaker.ownership_helpers import MAC, apply_state, joined_speaker, set_reachable

NETWORK = 7  # the ID by which speakers report faults of the VIPs' LAN


class Speaker:
    """One speaker's parts: who owns the VIPs, which to query, the conclusions, and the gossip messages."""

    def __init__(self, name: str, nodes: str, owners: dict[str, str]) -> None:
        self.ownership = joined_speaker(name, others=set(nodes) - {name})
        # A `Record` is (version, owner, responder).  Any node may own each VIP, and `tiers` prefers none.
        self.ownership.handle_records([(vip, Record(9, node, node)) for vip, node in owners.items()], 0.0)
        orders = {vip: (node, *nodes.replace(node, "")) for vip, node in owners.items()}
        vips = (
            Vip(vip, (), order, interfaces=None, network_id=NETWORK, tiers=(len(nodes),), in_subnet=True)
            for vip, order in orders.items()
        )
        apply_state(self.ownership, DesiredState(2, tuple(vips)), 0.0)
        self.monitor = VipMonitor(name, 60.0, random.Random(name))  # queries each VIP once in 60 s
        self.tests = OwnNodeTests(self.ownership, self.monitor)
        self.peer_protocol = PeerProtocol(self.ownership, Peers(name, {}.get, 0.0))
        self.peer_protocol.vip_text_by_bytes = {ip_to_bytes(vip): vip for vip in owners}


class Lan:
    """Nodes with one VIP for each letter of `owners`.  The VIPs do not move."""

    def __init__(self, nodes: str, owners: str) -> None:
        self.now, self.queries = 1.0, 0
        self.owners = {f"192.0.2.{number}": node for number, node in enumerate(owners, 10)}
        self.speakers = {name: Speaker(name, nodes, self.owners) for name in nodes}
        self.cached_replies: dict[str, str] = {}
        """For a node, whom its switch names in place of the first VIP's owner; "" if it drops the query."""

    def run(self, seconds: float, *vlans: str) -> str:
        """Let only nodes in the same VLAN hear each other.  Return those that are cut off in the end."""
        for _ in range(round(seconds / SHORT_ROUND_INTERVAL)):
            self.now += SHORT_ROUND_INTERVAL
            for name in self.speakers:
                self._do_round(name, next(vlan for vlan in vlans if name in vlan))
        return "".join(name for name, each in self.speakers.items() if each.tests.cut_off_networks)

    def _do_round(self, name: str, vlan: str) -> None:
        """Let a speaker read its peers' faults, evaluate its last queries, and send the next ones."""
        speaker = self.speakers[name]
        # Imitate gossip.  A speaker must know how many peers report a fault, to stay below half of all.
        unheard = {
            (other, network)
            for other, each in self.speakers.items()
            for network in each.tests.faulty_networks
        }
        if unheard != speaker.ownership.peers.unheard:
            set_reachable(speaker.ownership, set(self.speakers), self.now, unheard=unheard)
        speaker.monitor.evaluate(self.now, self.owners.get)
        self._deliver(speaker.tests.evaluate(self.now))
        for vip in speaker.monitor.choose_vips_to_query(self.owners.keys(), self.now):
            self.queries += 1
            owner = self.owners[vip]
            speaker.monitor.note_query_sent(Query(vip, owner, tuple(self.speakers)), self.now)
            if vip == min(self.owners) and name in self.cached_replies:
                for named in self.cached_replies[name]:
                    speaker.monitor.handle_reply(vip, Sender(MAC, named))
            elif owner in vlan and owner != name:
                speaker.monitor.handle_reply(vip, Sender(MAC, owner))

    def _deliver(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, SendGossip):
                for name in effect.speakers:
                    self._receive(self.speakers[name], effect.payload)

    def _receive(self, speaker: Speaker, payload: bytes) -> None:
        for effect in speaker.peer_protocol.handle(UserMessage(payload), self.now, 0.0):
            match effect:
                case CheckVipReplies(address, sender):  # the sender gets no reply, and asks for a query
                    self._deliver(speaker.tests.handle_peer_got_no_reply(address, sender, self.now))
                    speaker.monitor.check_soon(address, self.now)
                case NoteVipReply(address):  # a peer that was asked has got a reply
                    speaker.tests.handle_peer_got_reply(address)


@pytest.mark.parametrize("owners", ["ab", "abc", "b"], ids=["an owner", "all are owners", "without VIPs"])
def test_a_node_in_the_wrong_vlan_is_cut_off_until_its_port_is_corrected(owners: str) -> None:
    lan = Lan("abc", owners)
    assert lan.run(90, "abc") == ""
    assert lan.run(90, "a", "bc") == "a"
    assert lan.speakers["a"].tests.faulty_networks == (NETWORK,)
    assert lan.run(15, "abc") == ""
    assert lan.speakers["a"].tests.faulty_networks == ()


@pytest.mark.parametrize(
    ("nodes", "owners", "vlans"),
    [
        ("abc", "abc", ["a", "b", "c"]),
        ("abcd", "abcd", ["ab", "cd"]),
        ("abcd", "ac", ["ab", "cd"]),
        ("ab", "ab", ["a", "b"]),
    ],
    ids=["the whole LAN", "a split", "a split with idle nodes", "no third opinion"],
)
def test_no_node_blames_itself_if_the_fault_may_be_elsewhere(nodes, owners, vlans):
    """In a split, each node gets replies from its neighbor, or its neighbor gets replies from it."""
    lan = Lan(nodes, owners)
    for _ in range(30):
        assert lan.run(10, *vlans) == ""


def test_a_node_without_carrier_is_not_also_cut_off() -> None:
    lan = Lan("abc", "b")
    set_reachable(lan.speakers["a"].ownership, set("abc"), lan.now, unable={"a": {NETWORK}})  # no carrier
    assert lan.run(90, "a", "bc") == ""


def test_speakers_do_not_ask_each_other_for_ever() -> None:
    def count_queries(*vlans: str) -> int:
        lan = Lan("abcde", "abcde")
        lan.run(300, *vlans)
        return lan.queries

    assert count_queries(*"abcde") < 20 * count_queries("abcde")  # a VLAN each, against one for all


def test_a_port_that_flaps_stays_out_until_it_is_steady() -> None:
    """After the second fault, the node needs 60 s of replies in a row; at the end it has 30 + 45 s."""
    lan, while_it_works = Lan("abc", "ab"), []
    for _ in range(5):
        assert lan.run(90, "a", "bc") == "a"
        while_it_works.append(lan.run(30, "abc"))
    assert while_it_works == ["", "a", "a", "a", "a"]
    assert lan.run(45, "abc") == ""


@pytest.mark.parametrize(
    ("owners", "cached_replies"),
    [
        ("a", {"a": "b", "b": "", "c": "b", "d": "b"}),
        ("a", {"a": "b", "b": "", "c": "ab", "d": "ab"}),
        ("ad", {"a": "b", "b": "", "c": "", "d": "b"}),
    ],
    ids=["a leaf for each node", "others on the owner's leaf", "another on the former owner's leaf"],
)
def test_a_cache_that_still_has_the_former_owner_bars_no_node(
    owners: str, cached_replies: dict[str, str]
) -> None:
    lan = Lan("abcd", owners)
    lan.cached_replies = cached_replies  # the first VIP has moved from b to a
    for _ in range(60):
        lan.run(3, "abcd")
        assert not any(speaker.tests.faulty_networks for speaker in lan.speakers.values())
