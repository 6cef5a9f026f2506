"""Sends real connections and hand-made packets through the rules.  The VIPs are on node a at first."""

from __future__ import annotations

import functools
import itertools
import socket
from dataclasses import replace

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP
from scapy.layers.inet6 import ICMPv6EchoReply, ICMPv6EchoRequest, ICMPv6PacketTooBig, IPv6
from scapy.layers.sctp import SCTP, SCTPChunkCookieEcho, SCTPChunkHeartbeatReq, SCTPChunkInit

from crier.net import nftables
from lab.host import netns
from speaker.connections import ruleset, table
from speaker.connections.ruleset import Signal
from speaker.connections.sets import node_id, pack
from tests.speaker.connections.nodes import IDLE_VIPS, NODES, PORT, VIPS, wait_for_one
from tests.waiting import eventually

pytestmark = pytest.mark.netns
both_versions = pytest.mark.parametrize("vip", VIPS)
_PORTS = itertools.count(1100)


def to(vip, ttl=64):
    return IPv6(src="fd77::1", dst=vip, hlim=ttl) if ":" in vip else IP(src="10.77.0.1", dst=vip, ttl=ttl)


def stray(vip, flags="A", ttl=64, port=None):
    """Return a segment of a connection that no node has."""
    return to(vip, ttl) / TCP(sport=port or next(_PORTS), dport=PORT, flags=flags, seq=5, ack=7)


def follow(wire, packet, to="a"):
    """Send a stray segment, wait until a kernel resets it, and return the frames between the nodes."""
    wire.send(packet, to)
    ports = PORT.to_bytes(2) + packet.sport.to_bytes(2)
    wire.receive(lambda answer: answer[-20:-16] == ports)
    return wire.hops(packet)


def ask(connections):
    return [each.ask() for each in connections]


def limit_set(monkeypatch, name, size):
    sets = tuple(replace(each, size=size) if each.name[:-1] == name else each for each in table.SETS)
    monkeypatch.setattr(table, "SETS", sets)


def test_without_the_rules_a_move_resets_connections(cluster):
    opened = cluster.connect()
    cluster["b"].table.delete()
    cluster.move("b")
    assert ask(opened) == ["reset"] * 2


def test_connections_stay_with_their_nodes_wherever_the_packets_arrive(cluster):
    opened = []
    for name in NODES:
        cluster.move(name)
        opened += cluster.connect(3)
    for name in "abcba":
        cluster.move(name)
        assert ask(opened) == [name for name in NODES for _ in range(6)]
    assert [cluster[name].count("mine") for name in NODES] == [6, 6, 6], "a node stores only its own"


def test_only_the_first_packet_after_a_move_causes_a_search(cluster):
    opened = cluster.connect()
    cluster.move("b")
    ask(opened)
    questions = cluster["b"].table.read_counters()["questions"]
    assert ask(opened * 5) == ["a"] * 10
    assert 2 <= cluster["b"].table.read_counters()["questions"] == questions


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
    assert ask(opened) == ["a", "a"]
    assert cluster["a"].count("mine") == 2
    for each in opened:
        first, second = (each.client, each.server) if "client" in how else (each.server, each.client)
        each.abort(first) if "resets" in how else first.close()
        wait_for_one([second])
        second.close()
    for attempt in eventually():
        with attempt:
            assert cluster["a"].count("mine") == cluster["a"].count("opening") == 0


@pytest.mark.parametrize("ends", ["client", "server"])
@both_versions
def test_a_port_that_the_client_uses_again_leads_to_the_new_connection(cluster, vip, ends):
    """Node a has served the old connection, and b remembers that."""
    (old,) = cluster.connect(vips=[vip])
    cluster.move("b")
    assert old.ask() == "a"
    first, second = (old.client, old.server) if ends == "client" else (old.server, old.client)
    old.abort(first)
    wait_for_one([second])
    second.close()
    cluster.move("c")
    (new,) = cluster.connect(vips=[vip], source=old.port)
    for name in "cbac":
        cluster.move(name)
        assert new.ask() == "c"


def test_connections_wait_for_a_silent_node_and_delay_no_others(cluster):
    waiting = cluster.connect()
    cluster.move("c")
    others = cluster.connect()
    cluster.move("b")
    cluster["b"].know(cluster.nodes.values(), silent="a")
    with cluster.silence("a"):
        for each in waiting:
            each.client.send(b"?")
        assert ask(others) == ["c", "c"]
        assert ask(cluster.connect()) == ["b", "b"]
    assert [each.server.recv(9) for each in waiting] == [b"?", b"?"]


def test_the_connections_of_a_dead_node_are_reset(cluster):
    opened = cluster.connect()
    cluster.move("b")
    assert ask(opened) == ["a", "a"]
    cluster["b"].know([cluster["c"]])
    assert ask(opened) == ["reset", "reset"]


@both_versions
def test_a_search_asks_each_node_once_and_ends_at_the_own_kernel(cluster, vip):
    with cluster.watch() as wire:
        hops = follow(wire, stray(vip))
    asked = [("a", name, Signal.ASK_LAST) for name in "bc"]
    assert sorted(hops) == asked + [(name, "a", Signal.NO_LAST) for name in "bc"]


@both_versions
def test_a_dead_node_that_is_in_all_lists_costs_one_frame(cluster, vip):
    """The switch floods the frames for its address, so all nodes see them."""
    dead = type("Dead", (), {"name": "dead", "mac": b"\x02" + b"\x99" * 5})
    for name in NODES:
        cluster[name].know([*cluster.nodes.values(), dead], silent=["dead"])
    packet = stray(vip)
    with cluster.watch() as wire:
        wire.send(packet)
        for attempt in eventually():
            with attempt:
                assert ("a", None, Signal.ASK_LAST) in wire.hops(packet)
        cluster.connect()
        assert len(wire.hops(packet)) == 5


@pytest.mark.parametrize("receiver", [b"\x02" + b"\x99" * 5, b"\xff" * 6], ids=["flooded", "broadcast"])
def test_a_frame_for_another_mac_address_is_not_passed_on(cluster, receiver):
    flooded = stray(VIPS[0])
    with cluster.watch() as wire:
        wire.send(flooded, receiver)
        follow(wire, stray(VIPS[0]))
        assert wire.hops(flooded) == []


@both_versions
def test_no_frame_circles_among_nodes_that_disagree(cluster, vip):
    """Each knows only the next one, and gives it all shares."""
    for name, following in zip("abc", "bca", strict=True):
        cluster[name].know([cluster[following]])
        cluster[name].share({following: 1})
    with cluster.watch() as wire:
        for name in NODES:
            assert len(follow(wire, stray(vip), name)) == 1


@pytest.mark.parametrize("ttl", [1, *Signal])
@both_versions
def test_a_client_cannot_send_signals(cluster, vip, ttl):
    with cluster.watch() as wire:
        assert follow(wire, stray(vip, ttl=int(ttl))) == []


@pytest.mark.parametrize("ttl", list(Signal))
def test_a_forged_signal_of_a_node_causes_a_search_at_most(cluster, ttl):
    (opened,) = cluster.connect(vips=VIPS[:1])
    cluster.move("b")
    packet = stray(VIPS[0], ttl=int(ttl), port=opened.port)
    with cluster.watch() as wire:
        wire.send(packet, "b", source=cluster["c"].mac)
        cluster["c"].station.run("ping", "-c1", "-W1", "10.77.0.1", check=False)  # the switch learns again
        assert opened.ask() == "a"
        assert len(wire.hops(packet)) <= 9


def test_in_a_flood_of_stray_packets_the_own_kernel_gets_them(cluster, monkeypatch):
    monkeypatch.setattr(ruleset, "QUESTIONS", (1, 4))
    monkeypatch.setattr(ruleset, "limit", functools.partial(nftables.limit, per=86400))
    cluster.start()
    opened = cluster.connect()
    with cluster.watch() as wire:
        assert [len(follow(wire, stray(VIPS[0]))) for _ in range(4)] == [4, 4, 0, 0]
    assert cluster["a"].table.read_counters()["not-asked"] == 2
    assert ask(opened + cluster.connect()) == ["a"] * 4


@pytest.mark.parametrize("name", ["opening", "mine", "closing", "moved"])
def test_a_full_set_ends_no_connection_of_this_node_although_another_is_silent(cluster, monkeypatch, name):
    limit_set(monkeypatch, name, 2)
    cluster.start()
    cluster["a"].know(cluster.nodes.values(), silent="c" if name in ("opening", "mine") else "")
    with cluster.silence("c" if name in ("opening", "mine") else "nobody"):
        opened = cluster.connect(6)
        assert ask(opened) == ["a"] * 12
        if name == "moved":
            cluster.move("b")
            assert ask(opened) == ["a"] * 12
        for each in opened:
            each.client.shutdown(socket.SHUT_WR)
            assert each.server.recv(1) == b""
    assert cluster["b" if name == "moved" else "a"].table.read_counters()[f"{name}-full"] > 0


def test_a_flood_of_syns_displaces_no_connection(cluster, monkeypatch):
    limit_set(monkeypatch, "opening", 8)
    limit_set(monkeypatch, "mine", 8)
    cluster.start()
    opened = cluster.connect(2)
    with cluster.watch() as wire:
        for _ in range(50):
            wire.send(IP(src="10.77.0.99", dst=VIPS[0]) / TCP(sport=next(_PORTS), dport=PORT + 1))
    assert ask(cluster.connect(2)) == ["a"] * 4
    cluster.move("b")
    assert ask(opened) == ["a"] * 4


def test_in_a_large_cluster_the_former_owner_is_asked_although_the_list_lacks_it(cluster):
    opened = cluster.connect()
    former = {f"former{family.name}": {address: node_id("a")} for family, address in map(pack, VIPS)}
    cluster["b"].write({**former, "next": {}})
    cluster.move("b")
    assert ask(opened) == ["a", "a"]


def test_connections_that_are_older_than_the_rules_are_adopted(cluster):
    node = cluster["a"]
    netns.nft(
        node.station.namespace,
        "table inet proxy { chain c { type filter hook prerouting priority 0; ct state new counter; }; }",
    )
    opened = cluster.connect(2)
    cluster.stream(VIPS[0])()
    cluster.start()
    node.inside(lambda: node.table.adopt(3600))
    netns.nft(node.station.namespace, "delete table inet proxy")
    assert node.inside(table.count_connections) == {pack(vip)[1]: 2 for vip in VIPS}
    cluster.move("b")
    assert ask(opened) == ["a"] * 4


def test_without_a_lease_the_rules_do_nothing(cluster):
    opened = cluster.connect()
    cluster["b"].write({"lease": {}})
    assert not cluster["b"].table.works()
    cluster.move("b")
    assert ask(opened) == ["reset", "reset"]


def test_udp_moves_with_the_vip(cluster):
    streams = [cluster.stream(vip) for vip in VIPS]
    for name in NODES:
        cluster.move(name)
        assert [send(size) for send in streams for size in (10, 5000)] == [name] * 4


@both_versions
def test_an_sctp_association_stays_until_its_port_begins_a_new_one(cluster, vip):
    header = to(vip) / SCTP(sport=next(_PORTS), dport=PORT)
    later = header / SCTPChunkHeartbeatReq()
    with cluster.watch() as wire:
        for packet in (header / SCTPChunkInit(), header / SCTPChunkCookieEcho()):
            wire.send(packet)
        wire.send(later, "b")
        for attempt in eventually():
            with attempt:
                assert ("b", "a", Signal.ASK_LAST) in wire.hops(later)
        for packet in (header / SCTPChunkInit(), header / SCTPChunkCookieEcho()):
            wire.send(packet, "b")
        for attempt in eventually():
            with attempt:
                assert (cluster["b"].count("mine"), cluster["b"].count("moved")) == (1, 0)
        assert ("a", "b", Signal.NO_LAST) not in wire.hops(later)


def too_big(vip, port):
    """Return the error with which a router says that a packet of a connection is too large."""
    sent = to(vip)
    sent.src, sent.dst = sent.dst, sent.src
    error = ICMPv6PacketTooBig(mtu=1400) if ":" in vip else ICMP(type=3, code=4, nexthopmtu=1400)
    return to(vip) / error / bytes(sent / TCP(sport=PORT, dport=port))


@both_versions
def test_an_icmp_error_reaches_the_node_of_its_connection(cluster, vip):
    (opened,) = cluster.connect(vips=[vip])
    cluster.move("b")
    opened.ask()
    error = too_big(vip, opened.port)
    with cluster.watch() as wire:
        wire.send(error, "b")
        for attempt in eventually():
            with attempt:
                assert wire.hops(error) == [("b", "a", Signal.TAKE)]


@pytest.mark.parametrize("vip", IDLE_VIPS)
def test_a_vip_answers_pings_while_it_has_a_ready_endpoint(cluster, vip):
    family, address = pack(vip)

    def echo(number, *, reply=False):
        if ":" in vip:
            return (ICMPv6EchoReply if reply else ICMPv6EchoRequest)(seq=number, data=b"crier")
        return ICMP(type=0 if reply else 8, seq=number) / b"crier"

    back = to(vip)
    back.src, back.dst = back.dst, back.src
    with cluster.watch() as wire:
        wire.send(to(vip) / echo(1))
        cluster.connect()
        cluster["a"].write({f"pinged{family.name}": {address: b""}})
        wire.send(to(vip, 50) / echo(2))
        assert wire.receive(lambda answer: answer.endswith(b"crier")) == bytes(back / echo(2, reply=True))


@pytest.mark.parametrize("vip", IDLE_VIPS)
def test_a_packet_that_no_service_takes_does_not_return_to_the_lan(cluster, vip):
    node, other = cluster["a"].station, vip.replace("201", "202")
    node.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    for address in (vip, other):
        node.ip("neighbour", "replace", address, "lladdr", cluster.client_mac.hex(":"), "dev", "eth0")
    with cluster.watch() as wire:
        for address in (vip, other):
            wire.send(to(address) / UDP(dport=77) / f"for {address}".encode())
        routed = wire.receive(lambda packet: b"for " in packet and packet[9 if "." in vip else 6] == 17)
    node.run("sysctl", "-qw", "net.ipv4.ip_forward=0", "net.ipv6.conf.all.forwarding=0")
    assert routed.endswith(other.encode())


def test_the_mark_of_another_program_stays(cluster):
    marks = """
    table netdev early { chain c { type filter hook ingress device "eth0" priority -600; meta mark set 7; }; }
    table inet late { chain c { type filter hook input priority 0
        tcp dport 5000 meta mark != 7 reject with tcp reset; }; }
    """
    netns.nft(cluster["a"].station.namespace, marks)
    cluster["a"].share({"a": 1})
    try:
        assert ask(cluster.connect()) == ["a", "a"]
    finally:
        netns.nft(cluster["a"].station.namespace, "delete table netdev early; delete table inet late")


def test_nft_lists_the_rules_and_nothing_is_left_of_them(cluster):
    node = cluster["a"]
    node.share({"a": 1, "b": 1}, sticky=True)
    cluster.connect()
    listed = node.station.run("nft", "list", "ruleset")
    assert "set mine4" in listed
    assert cluster["b"].mac.hex(":") in listed
    netns.nft(node.station.namespace, "add table netdev crier-balance")
    node.table.delete()
    assert node.station.run("nft", "list", "ruleset") == ""
