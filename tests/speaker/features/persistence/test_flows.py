"""Tests how long the BPF program tracks a flow, and what happens when its tables are full.

The fixture `lan` has the real BPF programs of the nodes a, b and c, and carries frames between them without a
network.  `send(packet, node="a", sender="client")` returns (ends_at, hops, frame): the node that serves the
packet, and the frames between nodes.  A node asks its peers who has an unknown flow; the TTL of such frames
is a `Signal`.  `lan.connect(vip)` opens a connection to a, whose `send` takes TCP flags, a node and an
`offset` of the sequence number.  With `silent`, `send` loses the frames for these nodes, and `set_peers`
tells a node of that.  The maps `connections`, `streams` and `recent` hold TCP, UDP, and connections that
begin or have ended.  `count_served` counts a node's own connections, also those that are no longer open.

`opened.reply` sends a segment of the server; `sees_server=False` is a network plugin that hides these.  A
`stray_segment` belongs to no connection.  A connection waits 5 s for a silent node or pod, and tests move
`since` back to let time pass.  `EXTRA_TIME` prolongs all short lifetimes.  `Sizes` is (connections, their
second table, UDP flows, clients), and `limit_rate` takes (per second, at once).  `memory.ENTRY` is the bytes
per flow.  A node's `transmit` lets a packet leave it.  `count_open` counts what a drain would wait for.
"""

from __future__ import annotations

import time
from contextlib import closing
from socket import IPPROTO_UDP

import pytest
from scapy.layers.inet import TCP, UDP

from crier.net.conntrack import FlowTuple
from crier.net.packets import ip_to_bytes
from speaker.features.persistence.kernel import memory
from speaker.features.persistence.kernel.keys import address_key
from speaker.features.persistence.kernel.layout import Peer, PeerKey, Signal
from speaker.features.persistence.kernel.memory import Sizes
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.program import limit_rate
from tests.speaker.features.persistence.offline_lan import (
    NO_INTERFACE,
    OfflineConnection,
    OfflineLan,
    OfflineNode,
)
from tests.speaker.features.persistence.packets import PORTS, both_versions, ip_from, ip_to, stray_segment
from tests.speaker.features.persistence.programs import EXTRA_TIME, PORT, VIPS

pytestmark = pytest.mark.root
VIP = VIPS[0]
MIB = 1 << 20


def count_open(node):
    return sum(node.tables.count_connections_by_vip().values())


def check_lifetime(node, table, seconds, event):
    """Check that the only flow in a table expires so many seconds after an event."""
    before = int(time.monotonic()) - 1  # the program's clock is some milliseconds behind
    event()
    (flow,) = node.read(table).values()
    assert before <= flow.expires - seconds <= time.monotonic()


@both_versions
@pytest.mark.parametrize(
    "ends", ["client FIN, server FIN", "server FIN, client FIN", "client RST", "server RST"]
)
def test_an_ended_connection_leaves_the_table_at_once(lan, vip, ends):
    opened = lan.connect(vip)
    assert lan["a"].tables.count_connections_by_vip() == {address_key(vip): 1}
    for side, flag in map(str.split, ends.split(", ")):
        (opened.send if side == "client" else opened.reply)(flag[0] + "A")
    assert lan["a"].read("connections") == {}
    if "FIN" in ends:
        assert opened.send("A", "b").ends_at == "a", "the last ACK"
        opened.reply("A")
        assert lan["a"].read("connections") == {}


def test_a_half_closed_connection_lasts_as_long_as_in_conntrack(lan):
    opened = lan.connect(VIP)
    check_lifetime(lan["a"], "connections", 86400, opened.send)
    check_lifetime(lan["a"], "connections", 3600, lambda: opened.send("FA"))
    assert count_open(lan["a"]) == 1, "the download goes on"


def test_a_drain_does_not_wait_for_a_connection_that_the_server_has_closed(lan):
    lan.connect(VIP).reply("FA")
    assert (lan["a"].count_served(), count_open(lan["a"])) == (1, 0)


def test_without_the_servers_packets_a_connection_is_found_and_ends_120_s_after_the_clients_fin(lan):
    opened = lan.connect(VIP, sees_server=False)
    assert opened.send("A", "b", offset=1 << 30).ends_at == "a"  # no sequence number is known to check
    check_lifetime(lan["a"], "connections", 120 + EXTRA_TIME, lambda: opened.send("FA", offset=1 << 30))
    assert count_open(lan["a"]) == 0


def test_a_connection_stays_when_the_speaker_prompts_its_client_for_a_reset(lan):
    opened = lan.connect(VIP)
    lan["a"].transmit(ip_from(VIP) / TCP(sport=PORT, dport=opened.port, flags="SA", seq=0, ack=0))
    lan["a"].set_peers(lan.nodes.values(), silent="c")
    assert opened.send(silent="c")[:2] == ("a", []), "it does not wait for the dead node"


@both_versions
def test_the_speaker_can_tell_the_udp_flows_that_have_begun_while_a_peer_was_silent(lan, vip):
    def begin(port, silent=""):
        datagram = ip_to(vip) / UDP(sport=port, dport=PORT) / b"?"
        assert lan.send(datagram, silent=silent).ends_at == "a"
        return FlowTuple(ip_to_bytes(datagram.src), ip_to_bytes(vip), IPPROTO_UDP, port, PORT)

    old = begin(next(PORTS))
    lan["a"].set_peers(lan.nodes.values(), silent="c")
    flows = old, begin(next(PORTS), silent="c"), old._replace(source_port=1)
    assert [lan["a"].program.is_provisional(each) for each in flows] == [False, True, False]


def test_a_late_packet_of_the_server_revives_no_connection(lan):
    opened = lan.connect(VIP)
    opened.send("R")
    opened.reply("A")
    opened.send("R")
    assert lan["a"].read("connections") == lan["a"].read("recent") == {}


def test_a_syn_alone_takes_no_room_and_a_flood_does_not_wait_for_a_silent_node(lan):
    lan["a"].set_peers(lan.nodes.values(), silent="c")
    assert lan.send(stray_segment(VIP), silent="c").ends_at == "lost"  # a asks c, which may have the flow
    lan["a"].change_flows("connections", lambda flow: flow._replace(expires=0))  # forgets that search
    # In a SYN flood, `recent` may lose the node's own connections, so it serves unknown segments itself.
    lan["a"].configure(handshakes=limit_rate(1 / 86400, 5))
    for _ in range(20):
        lan.send(stray_segment(VIP, "S"))
    assert lan["a"].count_served() == 0 < lan["a"].counters.opening_full  # SYNs beyond the rate
    assert lan.send(stray_segment(VIP), silent="c").ends_at == "a"


@both_versions
def test_a_connection_that_a_pod_opens_from_its_vip_does_not_wait_for_a_silent_node(lan, vip):
    lan["a"].set_peers(lan.nodes.values(), silent="c")
    opened = OfflineConnection(lan, vip, next(PORTS))
    lan["a"].transmit(ip_from(vip) / TCP(sport=PORT, dport=opened.port, flags="S"))
    assert [opened.send(flags, silent="c")[:2] for flags in ("SA", "A")] == [("a", [])] * 2
    assert opened.send("A", "b").ends_at == "a"


def test_a_packet_that_the_node_only_passes_on_is_no_flow_of_its_own(lan):
    # The source is the VIP, as in a server's packet.  But the TTL marks a frame between nodes.
    lan["a"].transmit(ip_from(VIP, Signal.ASK) / TCP(sport=PORT, dport=9, flags="A"))
    assert lan["a"].read("recent") == {}


def test_a_node_without_the_pod_has_its_flows_no_longer(lan):
    opened, datagram = lan.connect(VIP), ip_to(VIP) / UDP(sport=9, dport=PORT)
    lan.send(datagram)
    assert [opened.send("A", "b").ends_at, lan.send(datagram, "b").ends_at] == ["a", "a"]
    lan["a"].lose_pods()  # tells the program that this node has no pod of the Service
    assert [opened.send("A", "b").ends_at, lan.send(datagram, "b").ends_at] == ["b", "b"]
    assert count_open(lan["a"]) == 0


@pytest.mark.parametrize("pod_returns", [False, True])
def test_a_connection_ends_if_its_pod_does_not_reply_for_longer_than_the_wait(lan, pod_returns):
    opened = lan.connect(VIP)

    def repeat(seconds_later):
        lan["a"].change_flows(
            "connections", lambda flow: flow._replace(since=max(0, flow.since - seconds_later))
        )
        return opened.send("PA", "b", data=b"?").ends_at

    assert [repeat(seconds) for seconds in (0, 0, 0, 6)] == ["a"] * 4  # 3 tries, and a last one after 5 s
    if pod_returns:
        opened.reply("A")
    assert repeat(6) == ("a" if pod_returns else "b")
    assert count_open(lan["a"]) == pod_returns


def test_packets_without_new_data_never_count_as_unanswered(lan):
    opened = lan.connect(VIP)
    for offset, data in [(0, b""), (-1, b"k")] * 6:  # ACKs, and the keepalives of Windows
        lan["a"].change_flows("connections", lambda flow: flow._replace(since=0))
        assert opened.send("A", "b", offset=offset, data=data).ends_at == "a"


def test_a_udp_flow_lasts_longer_if_it_still_has_packets_after_2_s(lan):
    def send():
        lan.send(ip_to(VIP) / UDP(sport=9, dport=PORT))

    check_lifetime(lan["a"], "streams", 30 + EXTRA_TIME, send)
    lan["a"].change_flows("streams", lambda flow: flow._replace(since=flow.since - 2))
    check_lifetime(lan["a"], "streams", 120 + EXTRA_TIME, send)


def test_an_expired_flow_is_not_claimed_and_a_sweep_deletes_it(lan):
    old = lan.connect(VIP)
    lan.send(ip_to(VIP) / UDP(sport=9, dport=PORT))
    for table in ("connections", "streams"):
        lan["a"].change_flows(table, lambda flow: flow._replace(expires=1))
    new = lan.connect(VIP)
    assert [old.send("A", "b").ends_at, new.send("A", "b").ends_at] == ["b", "a"]
    assert lan["a"].tables.sweep() == 1  # the connections that remain
    assert (lan["a"].count_served(), lan["a"].read("streams")) == (1, {})


def test_without_a_speaker_the_program_finds_a_dead_node_by_itself(lan):
    opened, node = lan.connect(VIP), lan["b"]
    key = PeerKey(node_id("a"), NO_INTERFACE).pack()

    # b tests the silent a with frames.  `last_test=0` makes the next test due; `first_test=0` ends the wait.
    def repeat(**earlier):
        peer = Peer.unpack(node.program.maps["peers"].get(key))
        node.program.maps["peers"].put(key, peer._replace(**earlier).pack())
        return opened.send("A", "b", silent="a").ends_at

    node.configure(connection_wait=3600)  # while the speaker runs, the program counts no `unanswered` tests
    assert [repeat(last_test=0) for _ in range(4)] == ["lost"] * 4
    assert Peer.unpack(node.program.maps["peers"].get(key)).unanswered == 0, "that is the speaker's job"
    node.configure(speaker_until=0)  # the speaker's heartbeat has expired
    assert [repeat(last_test=0) for _ in range(4)] == ["lost"] * 4
    node.configure(connection_wait=5)
    assert repeat(first_test=0) == "b"
    assert lan.send(stray_segment(VIP, ttl=Signal.TESTED), "b", "a").ends_at == "dropped"  # a's test reply
    assert lan.connect(VIP).send("A", "b").ends_at == "a", "any frame shows that the node lives"


def test_a_full_table_ends_no_connection_and_the_second_one_takes_more(lan):
    with closing(OfflineNode("a", Sizes(4, 8, 4, 4))) as small:
        small_lan = OfflineLan([small, lan["b"], lan["c"]])
        small.start(small_lan.nodes.values())
        small.set_peers(small_lan.nodes.values(), silent="c")
        opened = [small_lan.connect(VIP) for _ in range(10)]
        assert {each.send(silent="c").ends_at for each in opened} == {"a"}
        assert small.program.was_flow_table_full()
        assert small.counters.mine_full > 0  # own connections that found no room
        small.tables.grow()  # adds the second table: now 4 + 8 connections fit
        assert (
            {each.send().ends_at for each in opened}
            == {each.send("A", "b").ends_at for each in opened}
            == {"a"}
        )
        assert (count_open(small), small.tables.sweep(), small.tables.full_size) == (10, 10, 12)
        for each in opened:
            each.send("R")
        assert count_open(small) == 0


def test_a_sweep_adds_the_second_table_of_udp_flows(lan, monkeypatch):
    monkeypatch.setattr(Sizes, "first_streams", 4)
    with closing(OfflineNode("a", Sizes(4, 8, 12, 4))) as small:
        small_lan = OfflineLan([small, lan["b"], lan["c"]])
        small.start(small_lan.nodes.values())

        def send(ports):
            for port in ports:
                small_lan.send(ip_to(VIP) / UDP(sport=port, dport=PORT))
            return [len(table.read()) for table in small.tables.streams.parts]

        assert send(range(9, 12)) == [3]
        small.tables.sweep()  # the first table, for 4 flows, is more than half full
        assert send(range(9, 19)) == send(range(9, 19)) == [4, 6]
        assert (small.tables.streams.full_size, small.counters.streams_full) == (12, 0)


def test_a_burst_of_new_flows_fits_before_any_table_has_grown():
    sizes = memory.choose_sizes(512 * MIB)
    assert min(sizes.connections // 2, sizes.first_streams) >= 50_000  # the first TCP and UDP tables


@pytest.mark.parametrize("limit", [160 * MIB, 256 * MIB, 512 * MIB, 4096 * MIB])
def test_full_tables_leave_the_speaker_its_part_of_the_memory_limit(limit):
    sizes = memory.choose_sizes(limit)
    assert limit - memory.ENTRY * sum(sizes) >= max(limit // 2, memory.RESERVED_FOR_SPEAKER)
    assert (sizes.connections + sizes.overflow == 1 << 20) is (limit >= 512 * MIB)  # the full size


@pytest.mark.parametrize("limit", [160 * MIB, 256 * MIB, 512 * MIB])
def test_a_restart_beside_full_tables_leaves_room_for_a_speaker_that_starts(limit):
    """The previous speaker's tables count against the limit while the new one loads flows into its own."""
    flows = sum(memory.choose_sizes(limit)) + memory.count_flows_beside_predecessor(limit)
    assert limit - memory.ENTRY * flows >= 110 * MIB  # a new speaker needs less than its reserve of 128 MiB


def test_with_the_shipped_memory_limit_a_new_speaker_may_load_a_million_flows_beside_the_old_tables():
    assert memory.count_flows_beside_predecessor(512 * MIB) > 1 << 20


def test_a_tiny_memory_limit_still_keeps_some_connections():
    assert memory.choose_sizes(64 * MIB).connections == 2048  # 1/64 of the full size
