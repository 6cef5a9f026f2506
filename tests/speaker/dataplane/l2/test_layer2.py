"""Tests on which interfaces `Layer2` replies for a VIP, sends gratuitous ARP and joins multicast groups.

Floats are the time.  `start_responding` takes interfaces; None means all.  The first round of a move's
gratuitous ARP is due at once, and the next within `WINDOW`.  A round
has two frames for IPv4, a request and a reply, and one for IPv6.  To *announce* is to send these frames.
A `Link` is (index, name, MAC address), and `tables(index)` has its prepared replies.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from hypothesis import given
from hypothesis import strategies as st

from crier.net import ndp
from crier.net.arp import ETHERNET_IPV4, Arp
from crier.net.packets import ip_to_bytes
from speaker.dataplane.l2.budget import WINDOW, FrameBudget
from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.l2.links import Interfaces, Link
from speaker.dataplane.l2.respond import Drop, Reply, respond_arp
from speaker.dataplane.l2.responder import (
    CloseLink,
    JoinGroup,
    Layer2,
    LeaveGroup,
    LinkEffect,
    OpenLink,
)
from tests.crier.net.scapy_arp import encode_with_scapy

ETH0 = Link(2, "eth0", b"\2\0\0\0\0\1", arp=True, ndp=True, carrier=True)
ETH1 = Link(3, "eth1", b"\2\0\0\0\0\2", arp=True, ndp=True, carrier=True)
V4, V6 = ip_to_bytes("192.0.2.1"), ip_to_bytes("2001:db8::1")
GROUP = ndp.solicited_node(V6)


def due(core: Layer2, now: float) -> list[tuple[str, bytes, int]]:
    """Return interface, address and number of frames of all due announcements."""
    return [(send.link.name, send.address, len(send.frames)) for send in core.pop_due_gratuitous(now, 1000)]


def take_over(core: Layer2, address: bytes, now: float, interfaces: Interfaces = None) -> None:
    core.start_responding(address, interfaces, now)
    core.schedule_gratuitous(address, Series.MOVE, now)


def test_a_new_vip_is_announced_on_every_link_and_an_ipv6_one_joins_its_group() -> None:
    core = Layer2(FrameBudget())
    assert core.set_links([ETH0, ETH1], 0.0) == [OpenLink(ETH0), OpenLink(ETH1)]
    assert core.start_responding(V4, None, 0.0) == []
    assert core.start_responding(V6, None, 0.0) == [JoinGroup(2, GROUP), JoinGroup(3, GROUP)]
    assert due(core, 0.0) == [], "the gratuitous ARP needs a request of its own"  # the calls below
    core.schedule_gratuitous(V4, Series.MOVE, 0.0)
    core.schedule_gratuitous(V6, Series.MOVE, 0.0)
    assert due(core, 0.0) == [("eth0", V4, 2), ("eth1", V4, 2), ("eth0", V6, 1), ("eth1", V6, 1)]
    assert core.list_responding_interfaces(V4) == ("eth0", "eth1")


def test_a_vip_of_another_node_gets_replies_with_its_mac_address_and_no_gratuitous_arp() -> None:
    owner = b"\2\0\0\0\0\x99"
    core = Layer2(FrameBudget())
    core.set_links([ETH0, ETH1], 0.0)
    for address in (V4, V6):
        # Proxy ARP: the owner has this MAC address on the LAN of eth0.
        core.start_responding(address, None, 0.0, {"eth0": owner})
        core.schedule_gratuitous(address, Series.MOVE, 0.0)
        assert core.list_responding_interfaces(address) == ("eth0",), "the owner is not on the other network"
    assert due(core, 10.0) == []
    reply = core.tables(ETH0.index).arp[V4]
    # The frame's source, and the sender in the ARP message.
    assert (reply[:6], reply[-10:-4]) == (ETH0.mac, owner)
    assert core.tables(ETH0.index).ndp[V6].link_layer == owner
    take_over(core, V4, 20.0)
    assert core.tables(ETH0.index).arp[V4][-10:-4] == ETH0.mac
    assert due(core, 20.0) == [("eth0", V4, 2), ("eth1", V4, 2)], "now this node is the owner"


def test_an_unchanged_vip_is_not_announced_again() -> None:
    core = Layer2(FrameBudget())
    core.set_links([ETH0], 0.0)
    take_over(core, V4, 0.0)
    rounds = 0
    while core.next_deadline() != float("inf"):
        now = max(core.next_deadline(), 0.0)
        rounds += len(due(core, now))
    assert 1 < rounds <= len(Series.MOVE.value)
    core.start_responding(V4, None, 100.0)
    core.start_responding(V4, frozenset({"eth0"}), 101.0)  # the same as all: there is only eth0
    core.set_links([ETH0], 102.0)
    assert core.next_deadline() == float("inf")


def test_an_interface_that_appears_is_used_and_announced_on_at_once() -> None:
    core = Layer2(FrameBudget())
    take_over(core, V4, 0.0)
    take_over(core, V6, 0.0)
    assert core.list_responding_interfaces(V4) == ()
    assert core.set_links([ETH0], 5.0) == [OpenLink(ETH0), JoinGroup(2, GROUP)]
    assert due(core, 5.0) == [("eth0", V4, 2), ("eth0", V6, 1)]
    assert core.set_links([ETH0, ETH1], 5.01) == [OpenLink(ETH1), JoinGroup(3, GROUP)]
    assert due(core, 5.01) == [("eth1", V4, 2), ("eth1", V6, 1)]
    assert core.set_links([ETH1], 6.5) == [CloseLink(ETH0)]
    assert {name for name, _, _ in due(core, 6.5 + WINDOW)} == {"eth1"}


def test_a_new_mac_address_is_announced_and_used_in_replies() -> None:
    core = Layer2(FrameBudget())
    core.set_links([ETH0], 0.0)
    take_over(core, V4, 0.0)
    core.pop_due_gratuitous(0.0, 10)  # the time, and a limit
    changed = replace(ETH0, mac=b"\2\0\0\0\0\7")
    assert core.set_links([changed], 0.5) == [OpenLink(changed)]  # replaces the open link
    (send,) = core.pop_due_gratuitous(0.5, 10)
    assert send.frames[0][6:12] == changed.mac  # the Ethernet source
    asked = arp_request(V4)
    outcome = respond_arp(asked, core.tables(2))
    assert isinstance(outcome, Reply)
    assert outcome.frame[6:12] == changed.mac


def arp_request(target: bytes) -> bytes:
    """Return a broadcast ARP request of another host for this address."""
    return encode_with_scapy(
        Arp(b"\xff" * 6, b"\2\0\0\0\0\x09", ETHERNET_IPV4, 1, b"\2\0\0\0\0\x09", b"\1" * 4, bytes(6), target)
    )


def test_announcements_wait_for_the_carrier() -> None:
    core = Layer2(FrameBudget())
    core.set_links([replace(ETH0, carrier=False)], 0.0)
    core.start_responding(V4, None, 0.0)
    core.schedule_gratuitous(V4, Series.MOVE, 0.0)
    assert core.pop_due_gratuitous(0.0, 10) == []
    assert isinstance(respond_arp(arp_request(V4), core.tables(2)), Reply)
    core.set_links([ETH0], 1.0)
    assert due(core, 1.0) == [("eth0", V4, 2)]


def test_a_vip_gets_replies_on_the_selected_interfaces_only() -> None:
    core = Layer2(FrameBudget())
    core.set_links([ETH0, ETH1], 0.0)
    take_over(core, V4, 0.0, frozenset({"eth1", "absent"}))
    assert due(core, 0.0) == [("eth1", V4, 2)]
    assert respond_arp(arp_request(V4), core.tables(2)) is Drop.NOT_MATCH_INTERFACE
    core.start_responding(V4, frozenset({"eth0"}), 0.01)  # an added interface announces the VIP unasked
    assert due(core, 0.01) == [("eth0", V4, 2)]
    assert core.list_responding_interfaces(V4) == ("eth0",)
    assert {name for name, _, _ in due(core, 0.0 + WINDOW)} == {"eth0"}
    for pattern, names in {"eth*": ("eth0", "eth1"), "*1": ("eth1",), "eth?0": (), "eth": ()}.items():
        core.start_responding(V4, frozenset({"absent", pattern}), 0.02)
        assert core.list_responding_interfaces(V4) == names


def test_a_vip_that_is_no_longer_announced_still_gets_replies() -> None:
    core = Layer2(FrameBudget())
    core.set_links([ETH0], 0.0)
    take_over(core, V4, 0.0)
    take_over(core, V6, 0.0)
    core.stop_gratuitous(V4)
    assert due(core, 0.0) == [("eth0", V6, 1)]
    assert isinstance(respond_arp(arp_request(V4), core.tables(2)), Reply)
    core.schedule_gratuitous(V4, Series.ONCE, 0.01)
    assert due(core, 0.01) == [("eth0", V4, 2)]
    assert core.stop_responding(V4) == []
    assert core.stop_responding(V6) == [LeaveGroup(2, GROUP)]
    # MetalLB's name for "not my address"
    assert respond_arp(arp_request(V4), core.tables(2)) is Drop.ANNOUNCE_IP
    assert core.next_deadline() == float("inf")


def test_a_group_is_left_with_its_last_user() -> None:
    core = Layer2(FrameBudget())
    core.set_links([ETH0], 0.0)
    same_group = ip_to_bytes("2001:db8:1::1")  # the last 24 bits choose the group
    assert core.start_responding(V6, None, 0.0) == [JoinGroup(2, GROUP)]
    assert core.start_responding(same_group, None, 0.0) == []
    assert core.stop_responding(V6) == []
    assert core.stop_responding(same_group) == [LeaveGroup(2, GROUP)]


def test_no_arp_without_broadcast_and_no_ndp_without_a_link_local_address() -> None:
    core = Layer2(FrameBudget())
    core.set_links([replace(ETH0, ndp=False), replace(ETH1, arp=False)], 0.0)
    take_over(core, V4, 0.0)
    take_over(core, V6, 0.0)
    assert core.list_responding_interfaces(V4) == ("eth0",)
    assert core.list_responding_interfaces(V6) == ("eth1",)


def test_counters_are_kept_as_long_as_the_vip_exists() -> None:
    core = Layer2(FrameBudget())
    core.set_vips({V4: "", V6: ""})  # all VIPs of the cluster, whichever node responds
    take_over(core, V4, 0.0)
    core.counters[V4].requests_received = 7
    core.stop_responding(V4)
    core.set_vips({V4: ""})
    assert core.counters[V4].requests_received == 7
    core.set_vips({})
    assert V4 not in core.counters


INTERFACES = st.sampled_from([None, frozenset({"eth0"}), frozenset({"eth1"}), frozenset({"eth0", "eth1"})])
LINKS = st.lists(
    st.sampled_from([ETH0, replace(ETH0, mac=b"\2\0\0\0\0\7"), replace(ETH0, ndp=False), ETH1]),
    unique_by=lambda link: link.index,
)


@dataclass(frozen=True)
class Links:
    links: list[Link]


@dataclass(frozen=True)
class Start:
    address: bytes
    interfaces: Interfaces


@dataclass(frozen=True)
class Stop:
    address: bytes


@dataclass(frozen=True)
class SendDue:
    pass


ADDRESSES = st.sampled_from([V4, V6, ip_to_bytes("::1")])
STEPS = st.lists(
    st.one_of(
        st.builds(Links, LINKS),
        st.builds(Start, ADDRESSES, INTERFACES),
        st.builds(Stop, ADDRESSES),
        st.builds(SendDue),
    ),
    max_size=30,
)


@given(STEPS)
def test_the_replies_depend_on_the_newest_state_only(steps):
    core = Layer2(FrameBudget())
    now = 0.0
    links: list[Link] = []
    answered: dict[bytes, Interfaces] = {}
    groups: dict[int, set[bytes]] = {}

    def apply(effects: list[LinkEffect]) -> None:
        for effect in effects:
            match effect:
                case OpenLink(link):
                    groups[link.index] = set()
                case CloseLink(link):
                    del groups[link.index]
                case JoinGroup(index, group):
                    assert group not in groups[index]
                    groups[index].add(group)
                case LeaveGroup(index, group):
                    groups[index].remove(group)

    for step in steps:
        now += 0.4
        match step:
            case Links(links):
                apply(core.set_links(links, now))
            case Start(address, interfaces):
                answered[address] = interfaces
                apply(core.start_responding(address, interfaces, now))
            case Stop(address):
                answered.pop(address, None)
                apply(core.stop_responding(address))
            case SendDue():
                for send in core.pop_due_gratuitous(now, 1000):
                    assert send.link in links
                    assert send.link.name in core.list_responding_interfaces(send.address)
    for address in (V4, V6, ip_to_bytes("::1")):
        wanted = [
            link.name
            for link in links
            if address in answered
            and (answered[address] is None or link.name in (answered[address] or ()))
            and (link.arp if len(address) == 4 else link.ndp)
        ]
        assert core.list_responding_interfaces(address) == tuple(sorted(wanted))
    for link in links:
        assert groups[link.index] == set(core.groups(link.index))
