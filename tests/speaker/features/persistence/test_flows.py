"""Tests for how long a node has a flow, with hand-made frames."""

from __future__ import annotations

import time
from contextlib import closing

import pytest
from scapy.layers.inet import TCP, UDP

from speaker.features.persistence.kernel import memory
from speaker.features.persistence.kernel.keys import address_key
from speaker.features.persistence.kernel.layout import Peer, PeerKey, Signal
from speaker.features.persistence.kernel.memory import Sizes
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.program import limit_rate
from tests.speaker.features.persistence.packets import PORTS, back, both_versions, stray, to
from tests.speaker.features.persistence.played import NO_INTERFACE, PlayedConnection, PlayedLan, PlayedNode
from tests.speaker.features.persistence.programs import EXTRA_TIME, PORT, VIPS

pytestmark = pytest.mark.root
VIP = VIPS[0]
MIB = 1 << 20


def count(node):
    return sum(node.tables.count().values())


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
def test_an_ended_connection_leaves_the_table_at_once(played, vip, ends):
    opened = played.connect(vip)
    assert played["a"].tables.count() == {address_key(vip): 1}
    for side, flag in map(str.split, ends.split(", ")):
        (opened.send if side == "client" else opened.answer)(flag[0] + "A")
    assert played["a"].read("connections") == {}
    if "FIN" in ends:
        assert opened.send("A", "b").end == "a", "the last ACK"
        opened.answer("A")
        assert played["a"].read("connections") == {}


def test_a_half_closed_connection_lasts_as_long_as_in_conntrack(played):
    opened = played.connect(VIP)
    check_lifetime(played["a"], "connections", 86400, opened.send)
    check_lifetime(played["a"], "connections", 3600, lambda: opened.send("FA"))
    assert count(played["a"]) == 1, "the download goes on"


def test_a_drain_does_not_wait_for_a_connection_that_the_server_has_closed(played):
    played.connect(VIP).answer("FA")
    assert (played["a"].count("mine"), count(played["a"])) == (1, 0)


def test_the_packets_of_the_client_are_enough(played):
    opened = played.connect(VIP, sees_server=False)
    assert opened.send("A", "b", offset=1 << 30).end == "a"
    check_lifetime(played["a"], "connections", 120 + EXTRA_TIME, lambda: opened.send("FA", offset=1 << 30))
    assert count(played["a"]) == 0


def test_a_late_packet_of_the_server_revives_no_connection(played):
    opened = played.connect(VIP)
    opened.send("R")
    opened.answer("A")
    opened.send("R")
    assert played["a"].read("connections") == played["a"].read("recent") == {}


def test_a_syn_alone_takes_no_room_and_a_flood_does_not_wait_for_a_silent_node(played):
    played["a"].know(played.nodes.values(), silent="c")
    assert played.send(stray(VIP), silent="c").end == "lost"
    played["a"].change_flows("connections", lambda flow: flow._replace(expires=0))
    played["a"].choose(handshakes=limit_rate(1 / 86400, 5))
    for _ in range(20):
        played.send(stray(VIP, "S"))
    assert played["a"].count("mine") == 0 < played["a"].counters.opening_full
    assert played.send(stray(VIP), silent="c").end == "a"


@both_versions
def test_a_connection_that_a_pod_opens_from_its_vip_does_not_wait_for_a_silent_node(played, vip):
    played["a"].know(played.nodes.values(), silent="c")
    opened = PlayedConnection(played, vip, next(PORTS))
    played["a"].transmit(back(vip) / TCP(sport=PORT, dport=opened.port, flags="S"))
    assert [opened.send(flags, silent="c")[:2] for flags in ("SA", "A")] == [("a", [])] * 2
    assert opened.send("A", "b").end == "a"


def test_a_packet_that_the_node_only_passes_on_is_no_flow_of_its_own(played):
    played["a"].transmit(back(VIP, Signal.ASK) / TCP(sport=PORT, dport=9, flags="A"))
    assert played["a"].read("recent") == {}


def test_a_node_without_the_pod_has_its_flows_no_longer(played):
    opened, datagram = played.connect(VIP), to(VIP) / UDP(sport=9, dport=PORT)
    played.send(datagram)
    assert [opened.send("A", "b").end, played.send(datagram, "b").end] == ["a", "a"]
    played["a"].lose_pods()
    assert [opened.send("A", "b").end, played.send(datagram, "b").end] == ["b", "b"]
    assert count(played["a"]) == 0


@pytest.mark.parametrize("pod_returns", [False, True])
def test_a_connection_ends_if_its_pod_does_not_answer_for_longer_than_the_wait(played, pod_returns):
    opened = played.connect(VIP)

    def repeat(seconds_later):
        played["a"].change_flows(
            "connections", lambda flow: flow._replace(since=max(0, flow.since - seconds_later))
        )
        return opened.send("PA", "b", data=b"?").end

    assert [repeat(seconds) for seconds in (0, 0, 0, 6)] == ["a"] * 4
    if pod_returns:
        opened.answer("A")
    assert repeat(6) == ("a" if pod_returns else "b")
    assert count(played["a"]) == pod_returns


def test_packets_without_new_data_never_count_as_unanswered(played):
    opened = played.connect(VIP)
    for offset, data in [(0, b""), (-1, b"k")] * 6:  # ACKs, and the keepalives of Windows
        played["a"].change_flows("connections", lambda flow: flow._replace(since=0))
        assert opened.send("A", "b", offset=offset, data=data).end == "a"


def test_a_udp_flow_lasts_longer_when_it_has_shown_to_be_a_stream(played):
    def send():
        played.send(to(VIP) / UDP(sport=9, dport=PORT))

    check_lifetime(played["a"], "streams", 30 + EXTRA_TIME, send)
    played["a"].change_flows("streams", lambda flow: flow._replace(since=flow.since - 2))
    check_lifetime(played["a"], "streams", 120 + EXTRA_TIME, send)


def test_an_expired_flow_is_not_claimed_and_a_sweep_deletes_it(played):
    old = played.connect(VIP)
    played.send(to(VIP) / UDP(sport=9, dport=PORT))
    for table in ("connections", "streams"):
        played["a"].change_flows(table, lambda flow: flow._replace(expires=1))
    new = played.connect(VIP)
    assert [old.send("A", "b").end, new.send("A", "b").end] == ["b", "a"]
    assert played["a"].tables.sweep() == 1
    assert (played["a"].count("mine"), played["a"].read("streams")) == (1, {})


def test_without_a_speaker_the_program_finds_a_dead_node_by_itself(played):
    opened, node = played.connect(VIP), played["b"]
    key = PeerKey(node_id("a"), NO_INTERFACE).pack()

    def repeat(**earlier):
        peer = Peer.unpack(node.program.maps["peers"].get(key))
        node.program.maps["peers"].put(key, peer._replace(**earlier).pack())
        return opened.send("A", "b", silent="a").end

    node.choose(connection_wait=3600)
    assert [repeat(last_test=0) for _ in range(4)] == ["lost"] * 4
    assert Peer.unpack(node.program.maps["peers"].get(key)).unanswered == 0, "that is the speaker's job"
    node.choose(speaker_until=0)
    assert [repeat(last_test=0) for _ in range(4)] == ["lost"] * 4
    node.choose(connection_wait=5)
    assert repeat(first_test=0) == "b"
    assert played.send(stray(VIP, ttl=Signal.TESTED), "b", "a").end == "dropped"
    assert played.connect(VIP).send("A", "b").end == "a", "any frame shows that the node lives"


def test_a_full_table_ends_no_connection_and_the_second_one_takes_more(played):
    with closing(PlayedNode("a", Sizes(4, 8, 4, 4))) as small:
        lan = PlayedLan([small, played["b"], played["c"]])
        small.start(lan.nodes.values())
        small.know(lan.nodes.values(), silent="c")
        opened = [lan.connect(VIP) for _ in range(10)]
        assert {each.send(silent="c").end for each in opened} == {"a"}
        assert small.program.was_full()
        assert small.counters.mine_full > 0
        small.tables.grow()
        assert {each.send().end for each in opened} == {each.send("A", "b").end for each in opened} == {"a"}
        assert (count(small), small.tables.sweep(), small.tables.full_size) == (10, 10, 12)
        for each in opened:
            each.send("R")
        assert count(small) == 0


def test_a_sweep_adds_the_second_table_of_udp_flows(played, monkeypatch):
    monkeypatch.setattr(Sizes, "first_streams", 4)
    with closing(PlayedNode("a", Sizes(4, 8, 12, 4))) as small:
        lan = PlayedLan([small, played["b"], played["c"]])
        small.start(lan.nodes.values())

        def send(ports):
            for port in ports:
                lan.send(to(VIP) / UDP(sport=port, dport=PORT))
            return [len(table.read()) for table in small.tables.streams.parts]

        assert send(range(9, 12)) == [3]
        small.tables.sweep()
        assert send(range(9, 19)) == send(range(9, 19)) == [4, 6]
        assert (small.tables.streams.full_size, small.counters.streams_full) == (12, 0)


def test_a_burst_of_new_flows_fits_before_any_table_has_grown():
    sizes = memory.choose_sizes(512 * MIB)
    assert min(sizes.connections // 2, sizes.first_streams) >= 50_000


@pytest.mark.parametrize("limit", [160 * MIB, 256 * MIB, 512 * MIB, 4096 * MIB])
def test_full_tables_leave_the_speaker_its_part_of_the_memory_limit(limit):
    sizes = memory.choose_sizes(limit)
    assert limit - memory.ENTRY * sum(sizes) >= max(limit // 2, memory.RESERVED_FOR_SPEAKER)
    assert (sizes.connections + sizes.overflow == 1 << 20) is (limit >= 512 * MIB)


@pytest.mark.parametrize("limit", [160 * MIB, 256 * MIB, 512 * MIB])
def test_a_restart_beside_full_tables_leaves_room_for_a_speaker_that_starts(limit):
    flows = sum(memory.choose_sizes(limit)) + memory.count_flows_beside_predecessor(limit)
    assert limit - memory.ENTRY * flows >= 110 * MIB


def test_with_the_shipped_memory_limit_a_million_flows_are_adopted_before_the_take_over():
    assert memory.count_flows_beside_predecessor(512 * MIB) > 1 << 20


def test_a_tiny_memory_limit_still_keeps_some_connections():
    assert memory.choose_sizes(64 * MIB).connections == 2048
