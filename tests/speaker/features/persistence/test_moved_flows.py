"""Tests that open connections stay with their node when the VIP moves.

The fixture `cluster` has a client and the nodes a, b and c in network namespaces, with the real BPF program.
`move` lets the client send to another node, at first a.  `connect(n=1)` opens n connections each to the IPv4
and the IPv6 VIP.  `serving_nodes` sends a byte on each, and returns the node that gets it or "reset".
`udp_flow` returns a function that does the same with a datagram.  No node accepts the `IDLE_VIPS` (*201).
`count_served` counts the connections that a node's program has stored as its own.

A node *searches* for an unknown flow by forwarding its packet to the peers in turn; `questions` counts these
frames.  `wire.send` goes from the client to a by default.  `wire.hops` lists sender, receiver and TTL of each
frame between nodes.  The TTL is a `Signal`, such as ASK_LAST (a question) or TAKE ("serve this").
`trace_search` sends a `stray_segment`, which belongs to no connection, and waits for its reset; by then,
earlier frames are handled.  `set_peers` tells a node its living peers and which of them are `silent`.
"""

from __future__ import annotations

import socket

import pytest
from scapy.layers.inet import TCP, UDP

from lab.host import netns
from speaker.features.persistence.kernel.keys import address_key
from speaker.features.persistence.kernel.layout import Signal
from tests.speaker.features.persistence.nodes import TRACKING, serving_nodes, trace_search, wait_for_one
from tests.speaker.features.persistence.packets import both_versions, ip_to, stray_segment, too_big
from tests.speaker.features.persistence.programs import IDLE_VIPS, NODES, PORT, VIPS
from tests.tools.waiting import eventually

pytestmark = pytest.mark.root


def test_without_the_program_a_move_resets_connections(cluster):
    opened = cluster.connect()
    cluster["b"].detach()  # removes b's BPF program
    cluster.move("b")
    assert serving_nodes(opened) == ["reset"] * 2


def test_connections_stay_with_their_nodes_wherever_the_packets_arrive(cluster):
    opened = []
    for name in NODES:
        cluster.move(name)
        opened += cluster.connect(3)
    for name in "abcba":
        cluster.move(name)
        assert serving_nodes(opened) == [name for name in NODES for _ in range(6)]
    assert [cluster[name].count_served() for name in NODES] == [6, 6, 6], "a node stores only its own"


def test_only_the_first_packet_after_a_move_causes_a_search(cluster):
    opened = cluster.connect()
    cluster.move("b")
    serving_nodes(opened)
    questions = cluster["b"].counters.questions
    assert serving_nodes(opened * 5) == ["a"] * 10
    assert 2 <= cluster["b"].counters.questions == questions  # at least one for each connection


def test_an_upload_goes_on_while_the_vip_moves(cluster):
    for each in cluster.connect():
        for name in "bcabc":
            cluster.move(name)
            each.client.sendall(bytes(40_000))
            assert len(each.server.makefile("rb").read(40_000)) == 40_000


def test_a_half_closed_connection_finishes_its_download(cluster):
    for each in cluster.connect():
        each.client.shutdown(socket.SHUT_WR)
        assert each.server.recv(1) == b""
        cluster.move("b")
        for _ in range(3):
            each.server.sendall(bytes(40_000))
            assert len(each.client.makefile("rb").read(40_000)) == 40_000
        cluster.move("a")


@pytest.mark.parametrize("how", ["client closes", "server closes", "client resets", "server resets"])
def test_an_ended_connection_is_forgotten(cluster, how):
    opened = cluster.connect()
    assert serving_nodes(opened) == ["a", "a"]
    assert cluster["a"].count_served() == 2
    for each in opened:
        first, second = (each.client, each.server) if "client" in how else (each.server, each.client)
        each.abort(first) if "resets" in how else first.close()
        wait_for_one([second])  # until the other end notices
        second.close()
    for attempt in eventually():
        with attempt:
            assert cluster["a"].count_served() == 0


@pytest.mark.parametrize("ends", ["client", "server"])
@both_versions
def test_a_port_that_the_client_uses_again_leads_to_the_new_connection(cluster, vip, ends):
    """Node a has served the old connection, and b remembers that."""
    (old,) = cluster.connect(vips=[vip])
    cluster.move("b")
    assert old.serving_node() == "a"
    first, second = (old.client, old.server) if ends == "client" else (old.server, old.client)
    old.abort(first)
    wait_for_one([second])
    second.close()
    cluster.move("c")
    (new,) = cluster.connect(vips=[vip], source=old.port)
    for name in "cbac":
        cluster.move(name)
        assert new.serving_node() == "c"


def test_connections_wait_for_a_silent_node_and_delay_no_others(cluster):
    waiting = cluster.connect()
    cluster.move("c")
    others = cluster.connect()
    cluster.move("b")
    cluster["b"].set_peers(cluster.nodes.values(), silent="a")
    with cluster.silence("a"):  # the switch drops the frames for a; TCP repeats them later
        for each in waiting:
            each.client.send(b"?")
        assert serving_nodes(others) == ["c", "c"]
        assert serving_nodes(cluster.connect()) == ["b", "b"]
    assert [each.server.recv(9) for each in waiting] == [b"?", b"?"]


def test_the_connections_of_a_dead_node_are_reset(cluster):
    opened = cluster.connect()
    cluster.move("b")
    assert serving_nodes(opened) == ["a", "a"]
    cluster["b"].set_peers([cluster["c"]])  # a has died
    assert serving_nodes(opened) == ["reset", "reset"]


@both_versions
def test_a_dead_node_that_is_in_all_lists_costs_one_frame(cluster, vip):
    """The switch floods the frames for its address, so all nodes see them."""
    dead = type("Dead", (), {"name": "dead", "mac": b"\x02" + b"\x99" * 5})
    for name in NODES:
        cluster[name].set_peers([*cluster.nodes.values(), dead], silent=["dead"])
    packet = stray_segment(vip)
    with cluster.watch() as wire:
        wire.send(packet)
        for attempt in eventually():
            with attempt:
                assert ("a", None, Signal.ASK_LAST) in wire.hops(packet)  # None: the dead node
        cluster.connect()  # gives further frames time to appear
        assert len(wire.hops(packet)) == 5  # two each for b and c, and one for the dead node


@pytest.mark.parametrize("receiver", [b"\x02" + b"\x99" * 5, b"\xff" * 6], ids=["flooded", "broadcast"])
def test_a_frame_for_another_mac_address_is_not_passed_on(cluster, receiver):
    flooded = stray_segment(VIPS[0])
    with cluster.watch() as wire:
        wire.send(flooded, receiver)
        trace_search(wire, stray_segment(VIPS[0]))
        assert wire.hops(flooded) == []


@both_versions
def test_no_frame_circles_among_nodes_that_disagree(cluster, vip):
    """Each knows only the next one, and balances all new flows to it."""
    for name, following in zip("abc", "bca", strict=True):
        cluster[name].set_peers([cluster[following]])
        cluster[name].set_shares({following: 1})  # the weights for new flows
    with cluster.watch() as wire:
        for name in NODES:
            packet = stray_segment(vip)
            wire.send(packet, name)
            trace_search(wire, stray_segment(vip, ttl=1), name)  # its TTL lets no node pass it on
            assert len(wire.hops(packet)) == 1  # to the next node, and no further


@pytest.mark.parametrize(
    ("tag", "is_kept"), [(b"\xa0\0", True), (b"\xa0\x07", False)], ids=["priority", "VLAN"]
)
@both_versions
def test_a_frame_with_only_a_priority_tag_causes_a_search_but_one_of_a_vlan_does_not(
    cluster, vip, tag, is_kept
):
    tagged = stray_segment(vip)
    with cluster.watch() as wire:
        wire.send(tagged, tag=b"\x81\0" + tag)
        trace_search(wire, stray_segment(vip))
        for attempt in eventually():
            with attempt:
                assert len(wire.hops(tagged)) == (4 if is_kept else 0)  # to b and c, and back


def test_in_a_large_cluster_the_former_owner_is_asked_although_the_list_lacks_it(cluster):
    opened = cluster.connect()
    cluster["b"].write_vips(former="a")  # names a as the VIPs' former owner
    cluster["b"].program.write({"orders": {}})  # an empty list of peers to ask
    cluster.move("b")
    assert serving_nodes(opened) == ["a", "a"]


def test_flows_that_are_older_than_the_program_are_adopted_and_counted_until_they_end(cluster):
    node = cluster["a"]
    netns.nft(node.station.namespace, TRACKING)  # turns conntrack on, with the table `proxy`
    opened, send = cluster.connect(2), cluster.udp_flow(VIPS[0])
    send()
    cluster.start()  # the programs forget all flows
    node.detach()  # so that only conntrack sees a connection end, as for a client in a local pod
    node.inside(node.tables.adopt_from_conntrack)  # copies all flows; only TCP is counted below
    assert node.inside(node.tables.count_connections_by_vip) == {address_key(vip): 2 for vip in VIPS}
    ended = opened.pop()
    ended.abort(ended.client)
    wait_for_one([ended.server])
    assert sum(node.inside(node.tables.count_connections_by_vip).values()) == 3
    netns.nft(node.station.namespace, "delete table inet proxy")
    node.attach()
    cluster.move("b")
    assert [*serving_nodes(opened), send()] == ["a"] * 4


def test_udp_flows_stay_with_their_node(cluster):
    streams = [cluster.udp_flow(vip) for vip in VIPS]
    for name in NODES:
        cluster.move(name)
        assert [send(size) for send in streams for size in (10, 5000)] == ["a"] * 4


@both_versions
def test_an_icmp_error_reaches_the_node_of_its_connection(cluster, vip):
    (opened,) = cluster.connect(vips=[vip])
    cluster.move("b")
    opened.serving_node()
    error = too_big(vip, opened.port)
    with cluster.watch() as wire:
        wire.send(error, "b")
        for attempt in eventually():
            with attempt:
                assert wire.hops(error) == [("b", "a", Signal.TAKE)]


@pytest.fixture
def router(cluster):
    """Node a, which routes packets for the idle VIPs and their neighbors to the client."""
    node = cluster["a"].station
    node.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    for address in (*IDLE_VIPS, *(vip.replace("201", "202") for vip in IDLE_VIPS)):
        node.ip("neighbour", "replace", address, "lladdr", cluster.client_mac.hex(":"), "dev", "eth0")
    yield node
    node.run("sysctl", "-qw", "net.ipv4.ip_forward=0", "net.ipv6.conf.all.forwarding=0")
    netns.nft(node.namespace, "flush ruleset")


def receive_routed(wire, vip):
    """Return the next UDP packet with "for " that reaches the client.  `vip` only gives the IP version."""
    protocol_at = 9 if "." in vip else 6
    return wire.receive(lambda packet: b"for " in packet and packet[protocol_at] == socket.IPPROTO_UDP)


@pytest.mark.parametrize("vip", IDLE_VIPS)
def test_a_packet_that_no_service_takes_does_not_return_to_the_lan(cluster, router, vip):
    """The packet for `other`, which is no VIP, is sent second, and must be the first to return."""
    other = vip.replace("201", "202")
    with cluster.watch() as wire:
        for address in (vip, other):
            wire.send(ip_to(address) / UDP(dport=77) / f"for {address}".encode())
        assert receive_routed(wire, vip).endswith(other.encode())


def test_a_node_can_forward_a_port_to_a_vip(cluster, router):
    forward = f"udp dport 78 dnat to {IDLE_VIPS[0]}:77"
    netns.nft(
        router.namespace, f"table ip t {{ chain c {{ type nat hook prerouting priority 0; {forward}; }}; }}"
    )
    with cluster.watch() as wire:
        wire.send(ip_to(router.ipv4) / UDP(dport=78) / b"for the VIP")
        assert receive_routed(wire, IDLE_VIPS[0])[16:20] == socket.inet_aton(IDLE_VIPS[0])


def test_a_firewall_can_refuse_a_packet_that_no_service_takes(cluster, router):
    refuse = "tcp dport 81 reject with tcp reset"
    netns.nft(
        router.namespace, f"table ip t {{ chain c {{ type filter hook forward priority 0; {refuse}; }}; }}"
    )
    with cluster.watch() as wire:
        wire.send(ip_to(IDLE_VIPS[0]) / TCP(sport=PORT, dport=81))
        assert TCP(wire.receive(lambda packet: packet[20:22] == (81).to_bytes(2))[20:]).flags == "RA"


def test_a_moved_packet_passes_the_firewall_of_the_node_that_serves_it(cluster):
    opened = cluster.connect()
    cluster.move("b")
    refuse = f"tcp dport {PORT} reject with tcp reset"
    firewall = f"table inet t {{ chain c {{ type filter hook input priority 0; {refuse}; }}; }}"
    netns.nft(cluster["a"].station.namespace, firewall)
    try:
        assert serving_nodes(opened) == ["reset", "reset"]
    finally:
        netns.nft(cluster["a"].station.namespace, "delete table inet t")
