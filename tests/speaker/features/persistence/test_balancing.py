"""Tests `--balance`, with which the owner of a VIP passes new flows to nodes by their weights (*shares*).

The fixture `cluster` has a client and the nodes a, b and c in network namespaces, with the real BPF program.
`move` makes another node the owner, at first a; without shares, it serves all new flows.  `connect(n, vips)`
opens n connections (default 1) to each VIP, by default the IPv4 and the IPv6 one.  A connection's `node` has
accepted it.  `serving_nodes` sends a byte on each, and returns the node that gets it or "reset".  `udp_flow`
returns a function that does so with a datagram, of 10 or the given bytes.  `wire.hops` lists sender, receiver
and `Signal` of the frames between nodes: `TAKE` is "serve this", and `ASK` "serve this if you have its flow".
The owner *searches* for an unknown flow by asking its peers in turn; for UDP, also for each new flow.

`sticky` is session affinity.  `set_peers` tells a node which peers are `silent`, and which are `ready` for
new flows; `silence` really drops their frames.  A `Probe` (number, interface, MAC address, port) tests the
path to a peer, with a SYN to a VIP if it has a port.
"""

from __future__ import annotations

import itertools
import random
from collections import Counter
from contextlib import closing

import pytest
from scapy.layers.inet import IP, UDP, fragment

from crier.documents.port_clients import Port
from lab.host import netns
from speaker.features.persistence.kernel import shares
from speaker.features.persistence.kernel.layout import Signal
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.program import limit_rate
from speaker.features.persistence.paths import Probe
from speaker.features.persistence.probes import ProbeSocket
from speaker.ipc.messages import InterfaceAddress
from tests.speaker.features.persistence.nodes import serving_nodes, trace_search, wait_for_one
from tests.speaker.features.persistence.packets import both_versions, stray_segment, too_big
from tests.speaker.features.persistence.programs import NODES, PORT, VIPS
from tests.tools.waiting import eventually

pytestmark = pytest.mark.root
ALL = dict.fromkeys(NODES, 1)


def set_shares(cluster, weights, **more):
    for node in cluster.nodes.values():
        node.set_shares(weights, **more)


def nodes_of(connections):
    return [each.node for each in connections]


def test_new_connections_follow_the_shares_and_the_owner_remembers_none(cluster):
    set_shares(cluster, {"a": 1, "b": 1, "c": 6})
    opened = [each for port in range(2000, 2100) for each in cluster.connect(source=port)]
    served = Counter(serving_nodes(opened))
    assert served["c"] > 2 * max(served["a"], served["b"]) > 0
    owner = cluster["a"]
    # The owner's connection table has its own connections, and none of other nodes.
    assert (owner.count_served(), owner.count_forwarded()) == (served["a"], 0)
    traffic = owner.program.read_traffic()  # counts what the owner has given to each node
    assert {name: traffic[node_id(name)].connections for name in NODES} == served
    assert all(each.packets >= 3 * each.connections for each in traffic.values())  # SYN, ACK and data


def test_a_flow_gets_the_node_that_the_nftables_rules_of_earlier_releases_gave_it(cluster):
    """Otherwise each connection would need a search while versions mix, and clients would lose their pod."""
    set_shares(cluster, ALL)
    found = [
        "".join(cluster.connect(1, [vip], source=port)[0].node for port in range(3000, 3024)) for vip in VIPS
    ]
    # The node for each source port or weight, as the earlier releases chose it.
    assert found == ["caaabcbaaccacabbacacccbc", "acbacaabccbacacaaacacaba"]
    sticky = []
    for vip, weight in itertools.product(VIPS, range(1, 13)):
        cluster["a"].reset(cluster.nodes.values())  # forgets the client's earlier node
        cluster["a"].set_shares({"a": weight, "b": 13 - weight, "c": 6}, sticky=True)
        sticky += nodes_of(cluster.connect(1, [vip]))
    assert "".join(sticky) == "bbbbbbbbbaaa" + "bbbbbbbccccc"


def test_a_small_table_works_beside_a_large_one(cluster, monkeypatch):
    monkeypatch.setattr(shares, "MAX_ELEMENTS", 1024 + 256)  # the rows of all ports' hash tables together
    many = shares.make_weights({f"other-{number}": 1 for number in range(100)})
    set_shares(cluster, {"b": 1, "c": 1})
    wanted = {Port(vip, "TCP", PORT): shares.Share(shares.make_weights({"b": 1, "c": 1})) for vip in VIPS}
    wanted[Port(VIPS[0], "TCP", 1)] = shares.Share(many)
    cluster["a"].write_shares(wanted)
    tables = shares.Tables()
    tables.list_entries(wanted)
    assert {table.rows for table in tables.of_ports.values()} == {1024, 256}  # for 100 and for 2 nodes
    opened = [each for port in range(2000, 2030) for each in cluster.connect(source=port)]
    assert set(serving_nodes(opened)) == {"b", "c"}


def test_connections_stay_while_shares_and_owner_change_and_nodes_disagree(cluster):
    rng, opened = random.Random(1), []
    for _ in range(12):
        for node in cluster.nodes.values():
            node.set_shares(dict.fromkeys(rng.sample(NODES, rng.randint(0, 3)), 1))
        cluster.move(rng.choice(NODES))
        opened += cluster.connect(2)
        assert serving_nodes(opened) == nodes_of(opened)
    assert set(nodes_of(opened)) == set(NODES)


def test_connections_stay_when_balancing_is_turned_on_and_off(cluster):
    opened = cluster.connect(3)
    set_shares(cluster, {"b": 1, "c": 1})
    opened += cluster.connect(3)
    assert serving_nodes(opened) == nodes_of(opened)
    for node in cluster.nodes.values():
        node.write_shares({})
    assert serving_nodes(opened) == nodes_of(opened)
    assert nodes_of(cluster.connect()) == ["a", "a"]


@pytest.mark.parametrize("sticky", [False, True])
@pytest.mark.parametrize("why", [{"silent": "b"}, {"ready": "ac"}])
def test_a_node_that_is_not_ready_keeps_open_connections_but_gets_no_new_ones(cluster, sticky, why):
    set_shares(cluster, {"b": 1}, sticky=sticky)
    opened = cluster.connect(3)
    set_shares(cluster, {"b": 1, "c": 1}, sticky=sticky)
    cluster["a"].set_peers(cluster.nodes.values(), **why)
    assert serving_nodes(opened) == ["b"] * 6
    assert set(nodes_of(cluster.connect(15))) == {"c"}


def test_if_no_node_of_a_share_is_ready_the_owner_serves(cluster):
    set_shares(cluster, {"b": 1, "c": 1})
    cluster["a"].set_peers(cluster.nodes.values(), ready="")
    assert set(serving_nodes(cluster.connect(5))) == {"a"}


def test_a_client_with_affinity_stays_with_its_node_while_that_has_a_share(cluster):
    set_shares(cluster, {"b": 1}, sticky=True)
    opened = cluster.connect(3)
    set_shares(cluster, {"a": 500, "b": 1, "c": 500}, sticky=True)
    assert set(nodes_of(cluster.connect(10))) == {"b"}
    set_shares(cluster, {"c": 1}, sticky=True)
    assert set(nodes_of(cluster.connect(3))) == {"c"}
    assert serving_nodes(opened) == ["b"] * 6


@both_versions
def test_a_new_owner_sends_a_client_with_affinity_to_the_same_node(cluster, vip):
    set_shares(cluster, ALL, sticky=True)
    found = set()
    for name in NODES:
        cluster.move(name)
        found.update(nodes_of(cluster.connect(5, [vip]) + cluster.connect(5, [vip], PORT + 1)))
    assert len(found) == 1


def test_services_that_share_an_address_have_their_own_nodes(cluster):
    set_shares(cluster, {"b": 1}, of_second={"c": 1})  # the second Service has the next port
    assert nodes_of(cluster.connect() + cluster.connect(port=PORT + 1)) == ["b", "b", "c", "c"]


@both_versions
def test_a_search_after_a_wrong_guess_asks_each_node_twice_at_most(cluster, vip):
    # No node has this connection.  The owner asks its guess (the node with the share) and the nodes after it,
    # then b and c once more, and finally lets its guess reset the connection.
    for guess in "bc":
        set_shares(cluster, {guess: 1})
        with cluster.watch() as wire:
            hops = trace_search(wire, stray_segment(vip))
        assert ("a", guess, Signal.TAKE) in hops
        assert 7 <= len(hops) <= 9  # three or four questions, their refusals, and `TAKE`


@both_versions
def test_a_udp_flow_stays_when_shares_and_owner_change(cluster, vip):
    set_shares(cluster, {"b": 1})
    send = cluster.udp_flow(vip)
    assert send() == "b"
    set_shares(cluster, {"c": 1})
    for name in "acb":
        cluster.move(name)
        assert [send(), send(5000), cluster.udp_flow(vip)()] == ["b", "b", "c"]


@both_versions
def test_a_udp_flow_does_not_wait_for_a_silent_node(cluster, vip):
    set_shares(cluster, {"b": 1})
    send = cluster.udp_flow(vip)
    assert send() == "b"
    set_shares(cluster, {"c": 1})
    assert send() == "b"
    cluster["a"].set_peers(cluster.nodes.values(), silent="b")
    with cluster.silence("b"):
        assert send() == "c"


@both_versions
def test_a_udp_flow_leaves_a_node_that_has_lost_its_endpoint(cluster, vip):
    set_shares(cluster, {"b": 1})
    send = cluster.udp_flow(vip)
    assert send() == "b"
    set_shares(cluster, {"c": 1})
    cluster["b"].lose_pods()  # b now refuses the flows that it has
    assert send() == "c"


def test_many_udp_flows_cause_few_searches_and_end_no_connection(cluster):
    set_shares(cluster, {"b": 1})
    cluster["a"].configure(udp_port=limit_rate(1 / 86400, 6))  # a budget of six questions to peers
    opened = cluster.connect()
    assert {cluster.udp_flow(VIPS[0])() for _ in range(30)} == {"b"}
    assert cluster["a"].counters.questions == 6
    set_shares(cluster, {"c": 1})
    assert serving_nodes(opened) == ["b", "b"]


@both_versions
def test_all_fragments_of_a_datagram_reach_one_node(cluster, vip):
    set_shares(cluster, {"b": 1, "c": 1})
    assert {cluster.udp_flow(vip)(5000) for _ in range(40)} == {"b", "c"}


@both_versions
def test_an_icmp_error_follows_the_shares(cluster, vip):
    set_shares(cluster, {"b": 1, "c": 1})
    with cluster.watch() as wire:
        for opened in cluster.connect(6, [vip]):
            error = too_big(vip, opened.port)  # ICMP "fragmentation needed" about this connection
            wire.send(error)
            for attempt in eventually():
                with attempt:
                    assert wire.hops(error) == [("a", opened.node, Signal.ASK)]


@pytest.mark.parametrize("vip", [None, *VIPS])
def test_only_a_node_that_serves_over_the_real_path_replies_to_a_probe(cluster, vip):
    """The switch drops b's frames with a foreign source address, as its replies have.  So only c passes."""
    set_shares(cluster, ALL)
    node, port = cluster["a"], vip and Port(vip, "TCP", PORT)
    own = [InterfaceAddress(address, "eth0") for address in (node.station.ipv4, node.station.ipv6)]
    guard = f'iifname "b-eth0" ip saddr != {cluster["b"].station.ipv4} drop; '
    guard += f'iifname "b-eth0" ip6 saddr {VIPS[1]} drop'
    netns.nft(
        cluster.client.lan.bridge,
        f"table bridge guard {{ chain every {{ type filter hook forward priority 0; {guard}; }}; }}",
    )
    for name in "bc":  # static neighbors, or b and c would ask for a's MAC address from a VIP
        for address in own:
            cluster[name].station.ip(
                "neighbour", "replace", address.address, "lladdr", node.mac.hex(":"), "dev", "eth0"
            )
    try:
        with closing(node.inside(ProbeSocket)) as probes:
            tests = [Probe(1, node.link, cluster["b"].mac, port), Probe(2, node.link, cluster["c"].mac, port)]
            for test in tests:
                node.program.expect_reply(test.number)
            node.inside(lambda: [probes.send(test, own) for test in tests])
            for attempt in eventually():
                with attempt:
                    assert node.program.find_replied_tests() == {2}
            node.inside(lambda: [probes.send(test, own, ends=True) for test in tests])  # an RST for each
    finally:
        netns.nft(cluster.client.lan.bridge, "delete table bridge guard")
    for attempt in eventually():
        with attempt:
            assert cluster["c"].station.run("ss", "-Htn", "state", "syn-recv", "dst", own[0].address) == ""
            assert cluster["c"].read("recent") == {}  # the BPF map with unfinished handshakes


def test_the_syn_of_a_probe_fills_the_mtu(cluster):
    """So a node that would lose a client's large packets gets no share."""
    node = cluster["a"]
    test = Probe(1, node.link, b"\x02nohost"[:6], Port(VIPS[0], "TCP", PORT))
    with node.station.packet_socket() as sock, closing(node.inside(ProbeSocket)) as probes:
        node.inside(lambda: probes.send(test, [InterfaceAddress(node.station.ipv4, "eth0")]))
        frames = iter(lambda: wait_for_one([sock]).recv(2000), b"")
        assert len(next(frame for frame in frames if frame.startswith(test.mac))) == 1514  # MTU and header


def test_fragments_do_not_follow_an_earlier_packet_with_the_same_identification(cluster):
    """Each connected socket counts by itself, so a busy client uses the same number for several flows."""
    with cluster.watch() as wire:
        for port, name in enumerate("babcaa", 3000):
            set_shares(cluster, {name: 1})
            for part in fragment(
                IP(src="10.77.0.1", dst=VIPS[0], id=7) / UDP(sport=port, dport=PORT) / bytes(3000)
            ):
                wire.send(part)
            assert cluster.receive(3000) == name  # the node that gets the whole datagram of 3000 bytes
