"""Tests which addresses of node b get pings from node a, and what real kernels reply."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from dataclasses import replace

import pytest

from crier.net.neighbors import is_resolving
from crier.net.packets import ip_to_bytes
from lab.host import netns
from memberlist import Node, State
from speaker.dataplane.l2.budget import FrameBudget
from speaker.dataplane.l2.link_state import LinkState
from speaker.dataplane.l2.links import Link, Subnet
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.link_hiccups import LinkHiccups
from speaker.dataplane.own_state import OwnState
from speaker.dataplane.peers import metadata
from speaker.dataplane.peers.kernel_pings import KernelPings
from speaker.dataplane.peers.neighbor_refresh import INTERVAL, NeighborRefresh
from speaker.dataplane.peers.pinger import ROUTED, PingReply, Target
from speaker.dataplane.peers.takeover_wait import TakeoverWait
from speaker.dataplane.peers.view import Peers
from tests.speaker.lan import lan
from tests.tools.waiting import wait_until

PORT = 7946


def describe_node(name, addresses):
    """Return a node's state and member.  Gossip has the first address; eth0.7 has the MAC address of eth0."""
    own, source = (
        OwnState(LinkHiccups(TakeoverWait(name), set)),
        ip_to_bytes(f"fe80::{name}"),
    )
    own.addresses = {address: link for link, address in addresses.items() if address}
    own.gossip_address = next(iter(own.addresses))
    links = [Link(0, link, f"{name}-{link[:4]}".encode(), True, True, True, source) for link in addresses]
    subnets = {Subnet.of(ip_to_bytes(address), 24): (link,) for address, link in own.addresses.items()}
    own.interfaces = LinkState(tuple(links), Subnets(subnets))
    alive = {"state": State.ALIVE, "reachable": True, "incarnation": 1, "changed_at": 0.0}
    return own, Node(name, own.gossip_address, PORT, meta=metadata.encode(own.build_metadata(0.0)), **alive)


@pytest.mark.parametrize(
    ("addresses", "replying", "present"),
    [
        pytest.param({"eth0": "10.0.0.#", "eth1": "10.0.1.#"}, "eth0", {"eth0", "eth1"}, id="filtered LAN"),
        pytest.param({"eth0": "10.0.0.#", "eth1": "10.0.1.#"}, "eth1", {"eth1"}, id="gossip's LAN lost"),
        pytest.param({"eth0": "10.0.0.#", "eth0.7": ""}, "eth0", {"eth0", "eth0.7"}, id="bare VLAN"),
        pytest.param({"eth0": "10.0.0.#", "eth1": ""}, "eth1", {"eth1"}, id="link-local only"),
        pytest.param({"eth0": "10.0.#.1", "eth1": "10.0.7.#"}, "eth1", {"eth1"}, id="routed gossip"),
        pytest.param({"eth0": "fd00::#", "eth1": "10.0.1.#"}, "eth0", {"eth0", "eth1"}, id="IPv6 gossip"),
        pytest.param({"eth0": "10.0.0.#", "dock": "172.17.0.1"}, "dock", set(), id="same address on all"),
    ],
)
def test_a_reply_on_one_interface_shows_on_which_lans_the_node_is(addresses, replying, present):
    own, a = describe_node("a", {link: text.replace("#", "1") for link, text in addresses.items()})
    _, b = describe_node("b", {link: text.replace("#", "2") for link, text in addresses.items()})
    members = {"a": a}
    peers = Peers("a", members.get, 300.0)
    peers.interfaces, peers.own_addresses = own.interfaces, set(map(ip_to_bytes, own.addresses))
    peers.mark_member_changed("a")
    for reachable in (True, False):
        members["b"] = replace(b, reachable=reachable)
        peers.mark_member_changed("b")
        peers.refresh(0.0)
    while (now := peers.away_nodes.next_deadline()) < 1.0:
        for ping in peers.tick(now):
            if (ping.interface, ping.port) == (replying, PORT):
                peers.away_nodes.handle_reply(ping.target, ping.interface)
    assert peers.refresh(1.0).away_macs.get("b", {}) == {link: f"b-{link[:4]}".encode() for link in present}


@pytest.mark.netns
@pytest.mark.parametrize("admitted", ["ping", "closed port", "port of a hung speaker"])
def test_a_kernel_replies_through_a_firewall_but_its_arp_replies_do_not_count(admitted):
    rule = "meta l4proto { icmp, icmpv6 }" if admitted == "ping" else f"tcp dport {PORT}"
    with lan(["a", "b", "c"]) as (a, b, c), ExitStack() as stack:
        for node, accept in ((b, f"{rule} accept;"), (c, "")):
            rules = f"policy drop; icmpv6 type {{ 135, 136 }} accept; {accept}"
            node.run("nft", f"table inet f {{ chain c {{ type filter hook input priority 0; {rules} }}; }}")
        for node in (a, b):
            node.ip("address", "add", f"fe80::{node.name}/64", "dev", "eth0", "nodad")
        if "hung" in admitted:
            listener = stack.enter_context(
                netns.open_socket(b.namespace, socket.AF_INET6, socket.SOCK_STREAM)
            )
            listener.bind(("::", PORT))
            listener.listen()
        pings, replied = KernelPings(), set()
        stack.callback(pings.keep_only, set())

        def ping_all():
            replied.update(target.address for target, *_ in pings.take_replies())
            for address in (c.ipv4, c.ipv6, b.ipv4, b.ipv6, "fe80::b"):
                pings.send(Target(ip_to_bytes(address), b""), "eth0", PORT)
            return len(replied) >= 3

        wait_until(lambda: netns.inside(a.namespace, ping_all))
        assert replied == set(map(ip_to_bytes, (b.ipv4, b.ipv6, "fe80::b")))
        assert c.mac() in a.ip("neighbour", "show", c.ipv4)


@pytest.mark.netns
def test_a_port_test_tells_a_hung_speaker_from_a_crashed_one():
    with lan(["a", "hung", "crashed"]) as (a, hung, crashed), ExitStack() as stack:
        listener = stack.enter_context(netns.open_socket(hung.namespace, socket.AF_INET, socket.SOCK_STREAM))
        listener.bind(("", PORT))
        listener.listen()
        pings, replies = KernelPings(), {}
        stack.callback(pings.keep_only, set())
        expected = {
            Target(ip_to_bytes(hung.ipv4), b""): PingReply.PORT_OPEN,
            Target(ip_to_bytes(crashed.ipv4), b""): PingReply.PORT_CLOSED,
        }

        def ping_all():
            replies.update({target: reply for target, _, reply in pings.take_replies()})
            for target in expected:
                pings.send(target, ROUTED, PORT, tests_port=True)
            return replies == expected

        wait_until(lambda: netns.inside(a.namespace, ping_all))


@pytest.mark.netns
@pytest.mark.parametrize("address", ["10.77.0.9", "fd77::9"])
def test_the_neighbor_table_shows_whether_the_kernel_waits_for_a_reply(address):
    with lan(["a"]) as (a,):

        def read():
            return netns.inside(a.namespace, lambda: is_resolving("eth0", ip_to_bytes(address)))

        assert not read()
        a.ip("neighbour", "replace", address, "dev", "eth0", "nud", "incomplete")
        assert read()
        a.ip("neighbour", "replace", address, "dev", "eth0", "lladdr", "02:00:00:00:00:09")
        assert not read()


def test_lost_peers_are_resolved_sparsely_and_each_once_when_the_link_returns():
    refresh = NeighborRefresh(FrameBudget())

    def count_requests(now, is_alone):
        return sum(refresh.take_request(bytes([peer]), now, is_alone=is_alone) for peer in range(5))

    assert [count_requests(now, is_alone=True) for now in (0.0, 0.1, INTERVAL)] == [1, 0, 1]
    assert [count_requests(INTERVAL, is_alone=False) for _ in range(2)] == [5, 0]


def test_requests_for_lost_peers_share_the_budget_of_arp_frames():
    refresh = NeighborRefresh(FrameBudget())
    addresses = [bytes([peer]) for peer in range(5)]
    for now, is_alone in ((0.0, True), (0.1, False)):
        for address in addresses:
            refresh.take_request(address, now, is_alone=is_alone)
    assert [refresh.take_request(b"other", now, is_alone=False) for now in (1.0, 2.0)] == [False, True]
