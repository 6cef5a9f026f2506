"""Tests the rules with real packets: a client, and three nodes that accept two VIPs.

The client sends all packets for the VIPs to the node `a`.
"""

from __future__ import annotations

import shutil
import socket
import sys
from collections import Counter

import pytest
from scapy.layers.inet import ICMP, IP, TCP
from scapy.layers.sctp import SCTP, SCTPChunkCookieEcho, SCTPChunkHeartbeatReq, SCTPChunkInit

from speaker.balance import flows
from speaker.balance.ruleset import node_id
from speaker.balance.shares import divide, weigh
from tests.speaker.balance.nodes import NODES, PORT, VIPS, Program, balancing_nodes

pytestmark = pytest.mark.netns

CLIENT = """
import json, socket, sys

opened = []

def connect(vip, count, port=5000):
    "Open connections.  Return for each its local port and the node that serves it."
    made = [socket.create_connection((vip, port), timeout=5) for _ in range(count)]
    opened.extend(made)
    return [[each.getsockname()[1], ask(each)] for each in made]

def ask(connection):
    try:
        connection.sendall(b"x")
        return connection.recv(100).decode()
    except ConnectionResetError:
        return "reset"

def ask_again():
    return [ask(each) for each in opened]

def close():
    "Close all connections, and wait until the servers have done the same."
    for each in opened:
        each.shutdown(socket.SHUT_WR)
        assert each.recv(100) == b""
        each.close()
    opened.clear()

datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
datagrams.settimeout(5)

def send_again(vip):
    "Send a datagram, always from the same port.  Return the node that answers."
    datagrams.sendto(b"x", (vip, 5000))
    return datagrams.recv(100).decode().split()[0]

def send(vip, size, count):
    "Send datagrams from new ports.  Return the answers."
    answers = []
    for _ in range(count):
        with socket.socket(socket.AF_INET6 if ":" in vip else socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.settimeout(5)
            sock.connect((vip, 5000))
            sock.send(bytes(size))
            answers.append(sock.recv(100).decode())
    return answers

print(json.dumps(True), flush=True)
for line in sys.stdin:
    what, *arguments = json.loads(line)
    print(json.dumps(globals()[what](*arguments)), flush=True)
"""


@pytest.fixture
def cluster():
    with balancing_nodes() as (programs, stations):
        program = Program(stations["client"], CLIENT)
        yield program, programs, stations
        program.end()


def find_node(port, vip, client, weights, modulus=1024):
    """Return the node that the table of shares names for a TCP connection."""
    kind = socket.AF_INET6 if ":" in vip else socket.AF_INET
    key = b"".join(
        (
            socket.inet_pton(kind, client),
            port.to_bytes(2) + bytes(2),
            socket.inet_pton(kind, vip),
            PORT.to_bytes(2) + bytes(2),
            b"\x06" + bytes(3),
        )
    )
    return divide(weigh(weights), modulus)[flows.hash_flow(key, modulus)][0]


def test_connections_go_to_the_nodes_of_the_shares_and_stay_there(cluster):
    client, nodes, _ = cluster
    weights = {"a": 1, "b": 1, "c": 2}
    nodes["a"]("share", weights)
    served = {}
    for vip, address in zip(VIPS, ("10.77.0.1", "fd77::1"), strict=True):
        served[vip] = client("connect", vip, 60)
        for port, node in served[vip]:
            assert node == find_node(port, vip, address, weights)
    before = [node for vip in VIPS for _, node in served[vip]]
    assert set(before) == set(NODES)
    # The shares change, and the connections stay.
    nodes["a"]("share", {"a": 1})
    assert client("ask_again") == before
    assert {node for _, node in client("connect", VIPS[0], 20)} == {"a"}
    moved = nodes["a"]("call", "find", {"most": 0})
    assert len(moved["4"]) == sum(node != "a" for _, node in served[VIPS[0]])
    assert len(moved["6"]) == sum(node != "a" for _, node in served[VIPS[1]])


def test_closed_connections_are_forgotten_soon(cluster):
    client, nodes, _ = cluster
    nodes["a"]("share", {"a": 1, "b": 1})
    for vip in VIPS:
        client("connect", vip, 10)
    assert [len(found) for found in nodes["a"]("find").values()] == [10, 10]
    client("close")
    nodes["a"]("share", {"b": 1})
    assert [len(found) for found in nodes["a"]("find").values()] == [0, 0]


def test_a_connection_stays_when_another_node_gets_the_address(cluster):
    """That node remembers older connections from the same ports, which went to other nodes."""
    client, nodes, stations = cluster
    nodes["a"]("share", {"b": 1, "c": 1})
    before = [node for _, node in client("connect", VIPS[0], 30)]
    for name in "ab":
        nodes[name]("share", {"a": 1})
    flows_of_vips = nodes["a"]("find")["4"]
    old = {key: node_id("a").hex() for key in flows_of_vips}
    for known in (old, flows_of_vips):
        elements = {bytes.fromhex(key): bytes.fromhex(node) for key, node in known.items()}
        (message,) = flows.list_flows("a", [socket.inet_aton(VIPS[0])], {"4": elements})
        nodes["b"]("store", message.hex())
    move(stations, "b")
    assert client("ask_again") == before


def test_a_connection_stays_when_a_node_without_shares_gets_the_address(cluster):
    """It boots while the node with the address dies, and node b has sent it the open flows."""
    client, nodes, stations = cluster
    nodes["a"]("share", {"a": 1, "b": 1})
    before = [node for _, node in client("connect", VIPS[0], 30)]
    for message in nodes["a"]("list_known"):
        nodes["c"]("store", message)
    move(stations, "c")
    assert client("ask_again") == before
    assert {node for _, node in client("connect", VIPS[0], 5)} == {"c"}


def move(stations, node):
    """Let the client send all packets for the first VIP to another node."""
    stations["client"].ip("neighbour", "replace", VIPS[0], "lladdr", stations[node].mac(), "dev", "eth0")


def test_connections_that_are_older_than_the_shares_stay(cluster):
    client, nodes, stations = cluster
    # kube-proxy turns connection tracking on
    stations["a"].run("nft", "add table inet proxy")
    hook = "{ type filter hook prerouting priority 0; }"
    stations["a"].run("nft", f"add chain inet proxy prerouting {hook}")
    stations["a"].run("nft", "add rule inet proxy prerouting ct state new counter")
    for vip in VIPS:
        assert {node for _, node in client("connect", vip, 5)} == {"a"}
    nodes["a"]("share", {"b": 1, "c": 1})
    assert set(client("ask_again")) == {"a"}
    assert {node for _, node in client("connect", VIPS[0], 20)} == {"b", "c"}


def test_the_second_choice_gets_the_connections_of_a_dead_node(cluster):
    client, nodes, _ = cluster
    nodes["a"]("share", {"a": 1, "b": 1, "c": 1})
    nodes["a"]("die", "b")
    assert {node for _, node in client("connect", VIPS[0], 60)} == {"a", "c"}


@pytest.mark.parametrize("sticky", [False, True])
def test_a_node_whose_interface_may_have_failed_keeps_open_connections_but_gets_no_new_ones(cluster, sticky):
    client, nodes, _ = cluster
    nodes["a"]("share", {"b": 1}, sticky)
    for vip in VIPS:
        client("connect", vip, 3)
    nodes["a"]("share", {"b": 1, "c": 1}, sticky)
    nodes["a"]("lose_link", "b")
    assert client("ask_again") == ["b"] * 6
    for vip in VIPS:
        assert {node for _, node in client("connect", vip, 30)} == {"c"}


def test_clients_with_affinity_stay_with_one_node(cluster):
    client, nodes, _ = cluster
    nodes["a"]("share", {"a": 1, "b": 1, "c": 1}, True)
    for vip in VIPS:
        assert len({node for _, node in client("connect", vip, 30)}) == 1


def test_affinity_and_open_connections_survive_when_nodes_join_and_leave(cluster):
    client, nodes, stations = cluster
    nodes["a"]("share", {"b": 1}, True)
    client("connect", VIPS[0], 3)
    nodes["a"]("share", {"a": 5, "b": 1, "c": 5}, True)  # two nodes join
    client("connect", VIPS[0], 3)
    assert client("ask_again") == ["b"] * 6
    nodes["a"]("share", {"c": 1}, True)  # all others leave
    nodes["a"]("find")  # the kernel forgets that the client was on b
    assert {node for _, node in client("connect", VIPS[0], 3)} == {"c"}
    assert client("ask_again") == ["b"] * 6 + ["c"] * 3
    nodes["a"]("share", {"b": 1}, True)
    for name in "bc":
        nodes[name]("share", {"b": 1}, True)
        known = {
            family: {bytes.fromhex(key): bytes.fromhex(node) for key, node in found.items()}
            for family, found in nodes["a"]("find").items()
        }
        (message,) = flows.list_flows("a", [socket.inet_aton(VIPS[0])], known)
        nodes[name]("store", message.hex())
    move(stations, "c")
    assert client("ask_again") == ["b"] * 6 + ["c"] * 3


def test_services_that_share_an_address_have_their_own_nodes(cluster):
    client, nodes, _ = cluster
    nodes["a"]("call", "share", {"weights": {"b": 1}, "more": {"c": 1}, "sticky": True})
    assert {node for _, node in client("connect", VIPS[0], 3)} == {"b"}
    assert {node for _, node in client("connect", VIPS[0], 3, PORT + 1)} == {"c"}


def test_a_udp_flow_stays_with_the_node_that_followed_a_dead_one(cluster):
    client, nodes, _ = cluster
    nodes["a"]("share", {"b": 1, "c": 1})
    first = client("send_again", VIPS[0])
    nodes["a"]("die", first)
    second = client("send_again", VIPS[0])
    assert second != first
    nodes["a"]("live", first)
    assert client("send_again", VIPS[0]) == second


def send_sctp(stations, to, chunk, arrives_at):
    """Send an SCTP packet from the client to a node, and wait until another one gets it."""
    macs = {name: bytes.fromhex(station.mac().replace(":", "")) for name, station in stations.items()}
    packet = bytes(IP(src="10.77.0.1", dst=VIPS[0]) / SCTP(sport=PORT, dport=PORT) / chunk)
    with stations["client"].packet_socket() as sender, stations[arrives_at].packet_socket() as arriving:
        sender.send(macs[to] + macs["client"] + b"\x08\0" + packet)
        while packet not in arriving.recv(2000):
            pass


def test_a_frame_that_the_switch_floods_is_not_passed_on(cluster):
    """Otherwise each node whose interface is promiscuous would send another copy."""
    _, nodes, stations = cluster
    nodes["a"]("share", {"b": 1})
    macs = {name: bytes.fromhex(station.mac().replace(":", "")) for name, station in stations.items()}
    flooded, normal = (
        bytes(IP(src="10.77.0.1", dst=VIPS[0]) / SCTP(sport=port, dport=PORT)) for port in (1, 2)
    )
    with stations["client"].packet_socket() as sender, stations["b"].packet_socket() as arriving:
        for mac, packet in ((b"\x02" + b"\x99" * 5, flooded), (b"\xff" * 6, flooded), (macs["a"], normal)):
            sender.send(mac + macs["client"] + b"\x08\0" + packet)
        while normal not in (frame := arriving.recv(2000)):
            assert not (frame.startswith(macs["b"]) and flooded in frame)


def test_a_new_sctp_association_does_not_follow_an_old_one_from_the_same_port(cluster):
    _, nodes, stations = cluster
    for node in ("b", "c"):
        nodes["a"]("share", {node: 1})
        send_sctp(stations, "a", SCTPChunkInit(), node)


def test_a_flow_that_replaces_an_old_one_is_listed_with_its_new_node(cluster):
    _, nodes, stations = cluster
    nodes["a"]("share", {"b": 1})
    send_sctp(stations, "a", SCTPChunkInit(), "b")
    assert nodes["a"]("find_renewed") == []
    nodes["a"]("share", {"c": 1})
    renewed = []
    for _ in range(30):  # the kernel lists it only for a moment
        send_sctp(stations, "a", SCTPChunkInit(), "c")
        if renewed := nodes["a"]("find_renewed"):
            break
    assert renewed == [node_id("c").hex()]


def test_udp_and_sctp_flows_stay_when_another_node_gets_the_address(cluster):
    client, nodes, stations = cluster
    nodes["a"]("share", {"b": 1})
    for chunk in (SCTPChunkInit(), SCTPChunkCookieEcho()):
        assert client("send_again", VIPS[0]) == "b"
        send_sctp(stations, "a", chunk, "b")
    for name in ("a", "c"):
        nodes[name]("share", {"b": 1, "c": 10_000})
    known = {bytes.fromhex(key): bytes.fromhex(node) for key, node in nodes["a"]("find")["4"].items()}
    assert len(known) == 2
    (message,) = flows.list_flows("a", [socket.inet_aton(VIPS[0])], {"4": known})
    nodes["c"]("store", message.hex())
    move(stations, "c")
    assert client("send_again", VIPS[0]) == "b"
    send_sctp(stations, "c", SCTPChunkHeartbeatReq(), "b")


@pytest.mark.parametrize("size", [10, 5000])
def test_datagrams_arrive_also_in_fragments(cluster, size):
    client, nodes, _ = cluster
    nodes["a"]("share", {"a": 1, "b": 1, "c": 1})
    for vip in VIPS:
        answers = Counter(answer.split()[0] for answer in client("send", vip, size, 40))
        assert set(answers) == set(NODES)
        assert {answer.split()[1] for answer in client("send", vip, size, 5)} == {str(size)}


def test_without_a_lease_or_shares_this_node_serves_everything(cluster):
    client, nodes, _ = cluster
    assert {node for _, node in client("connect", VIPS[0], 20)} == {"a"}
    nodes["a"]("share", {"b": 1, "c": 1})
    assert {node for _, node in client("connect", VIPS[0], 20)} == {"b", "c"}
    nodes["a"]("end_lease")
    assert {node for _, node in client("connect", VIPS[0], 20)} == {"a"}


def test_an_icmp_error_reaches_the_node_of_its_connection(cluster):
    client, nodes, stations = cluster
    nodes["a"]("share", {"b": 1})
    ((port, node),) = client("connect", VIPS[0], 1)
    assert node == "b"
    sent = IP(src=VIPS[0], dst="10.77.0.1") / TCP(sport=PORT, dport=port)
    error = IP(src="10.77.0.9", dst=VIPS[0]) / ICMP(type=3, code=4, nexthopmtu=1280) / bytes(sent)
    macs = {name: bytes.fromhex(station.mac().replace(":", "")) for name, station in stations.items()}
    with stations["b"].packet_socket() as arriving, stations["client"].packet_socket() as sender:
        sender.send(macs["a"] + macs["client"] + b"\x08\0" + bytes(error))
        while bytes(error) not in (frame := arriving.recv(2000)):
            pass
    assert frame[:12] == macs["b"] + macs["a"]


def test_the_rules_can_be_listed(cluster):
    if shutil.which("nft") is None:
        pytest.skip("nft is missing (Debian package nftables)")
    client, nodes, stations = cluster
    nodes["a"]("share", {"a": 1, "b": 1}, True)
    client("connect", VIPS[0], 1)
    listed = stations["a"].run("nft", "list", "ruleset")
    assert "map flows4" in listed
    assert f"0x{int.from_bytes(node_id('b'), sys.byteorder):08x}" in listed
