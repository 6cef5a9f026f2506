"""Sends hand-made frames through the real program (BPF_PROG_TEST_RUN)."""

from __future__ import annotations

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP, IPOption_NOP, IPOption_RR, fragment
from scapy.layers.inet6 import (
    IPv6,
    IPv6ExtHdrDestOpt,
    IPv6ExtHdrFragment,
    IPv6ExtHdrHopByHop,
    IPv6ExtHdrRouting,
    fragment6,
)
from scapy.layers.l2 import ARP, Dot1Q, Ether
from scapy.layers.sctp import SCTP, SCTPChunkCookieEcho, SCTPChunkHeartbeatReq, SCTPChunkInit

from speaker.features.persistence import dataplane, probes
from speaker.features.persistence.kernel.keys import address_key, number, widen
from speaker.features.persistence.kernel.layout import Link, Mode, PingRange, Signal, VipFlag
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.program import limit_rate
from tests.speaker.features.persistence.packets import PORTS, back, both_versions, echo, stray, to, too_big
from tests.speaker.features.persistence.played import (
    CLIENT_MAC,
    DROP,
    GO_ON,
    MACS,
    NO_INTERFACE,
    SKIP_PLUGIN,
    make_frame,
)
from tests.speaker.features.persistence.programs import IDLE_VIPS, PORT, VIPS

pytestmark = pytest.mark.root
IPV4, IPV6 = VIPS
ONCE_A_DAY = 1 / 86400


def with_options(count):
    return IP(src="10.77.0.1", dst=IPV4, options=[IPOption_NOP()] * count)


HEADERS = {
    "IPv4": (IPV4, to(IPV4)),
    "IPv4 with options": (IPV4, IP(src="10.77.0.1", dst=IPV4, options=[IPOption_RR(routers=["0.0.0.0"])])),
    "IPv4 with the most options": (IPV4, with_options(40)),
    "IPv6": (IPV6, to(IPV6)),
    "hop-by-hop": (IPV6, to(IPV6) / IPv6ExtHdrHopByHop()),
    "atomic fragment": (IPV6, to(IPV6) / IPv6ExtHdrFragment(id=9)),
    "three headers": (IPV6, to(IPV6) / IPv6ExtHdrHopByHop() / IPv6ExtHdrRouting() / IPv6ExtHdrDestOpt()),
}


@pytest.mark.parametrize(("vip", "header"), HEADERS.values(), ids=HEADERS)
def test_a_packet_finds_its_connection_and_only_its_ttl_changes(played, vip, header):
    packet = header / played.connect(vip).segment() / b"data"
    way = played.send(packet, "b")
    expected = packet.copy()
    setattr(expected, "hlim" if ":" in vip else "ttl", int(Signal.TAKE))
    assert way.end == "a"
    assert way.frame == make_frame(expected, MACS["a"], MACS["b"]), "with a valid checksum"


@pytest.mark.parametrize(("vip", "header"), HEADERS.values(), ids=HEADERS)
def test_a_packet_of_the_own_node_is_not_changed(played, vip, header):
    packet = header / played.connect(vip).segment()
    assert played.send(packet) == ("a", [], make_frame(packet, MACS["a"]))


def many_headers():
    packet = to(IPV6)
    for _ in range(7):
        packet /= IPv6ExtHdrDestOpt()
    return packet / TCP(dport=PORT, flags="A")


LEFT_ALONE = {
    "no VIP": make_frame(stray("10.77.0.9"), MACS["a"]),
    "no VIP, IPv6": make_frame(stray("fd77::9"), MACS["a"]),
    "ARP": bytes(
        Ether(dst="ff:ff:ff:ff:ff:ff", src="02:00:00:00:00:01") / ARP(psrc=IPV4, pdst=IPV4, hwsrc="")
    ),
    "no VIP, for another host": make_frame(stray("10.77.0.9"), b"\x02dead!"),
    "VLAN": MACS["a"] + CLIENT_MAC + b"\x81\0" + bytes(Dot1Q(vlan=7, type=0x800) / stray(IPV4)),
    "another protocol": make_frame(IP(src="10.77.0.1", dst=IPV4, proto=47) / bytes(20), MACS["a"]),
    "too many extension headers": make_frame(many_headers(), MACS["a"]),
    "too short a header": make_frame(IP(src="10.77.0.1", dst=IPV4, ihl=4) / TCP(flags="A"), MACS["a"]),
    "a UDP port without a Service": make_frame(to(IPV4) / UDP(dport=77), MACS["a"]),
    "a SYN": make_frame(stray(IPV4, "S"), MACS["a"]),
    "the answer to a SYN from the VIP": make_frame(stray(IPV4, "SA"), MACS["a"]),
    "an error about another host": make_frame(to(IPV4) / ICMP(type=3) / back("10.77.0.9") / TCP(), MACS["a"]),
    "an error about a ping": make_frame(to(IPV4) / ICMP(type=3) / back(IPV4) / ICMP(), MACS["a"]),
}


@pytest.mark.parametrize("frame", LEFT_ALONE.values(), ids=LEFT_ALONE)
def test_the_own_kernel_gets_all_other_frames_unchanged(played, frame):
    assert played["a"].receive(frame)[:2] == (GO_ON, frame)


@both_versions
@pytest.mark.parametrize("receiver", [b"\x02dead!", MACS["b"], b"\xff" * 6])
def test_the_network_plugin_does_not_get_a_flooded_frame(played, vip, receiver):
    frame = make_frame(stray(vip), receiver)
    assert played["a"].receive(frame)[:2] == (SKIP_PLUGIN, frame)


@pytest.mark.parametrize(("vip", "header"), HEADERS.values(), ids=HEADERS)
def test_a_truncated_frame_goes_to_the_own_kernel_unchanged(played, vip, header):
    whole = make_frame(header / played.connect(vip).segment(), MACS["b"])
    first, flags_end = 14 + len(to(vip)), len(whole) - 4  # the kernel runs no shorter frame
    for length in range(first, flags_end):
        assert played["b"].receive(whole[:length])[:2] == (GO_ON, whole[:length])
    assert played.follow(whole).end == "a"


@both_versions
def test_an_icmp_error_finds_its_connection_without_a_packet_of_the_client(played, vip):
    error = too_big(vip, played.connect(vip).port)
    assert [played.send(error, name).end for name in "abc"] == ["a"] * 3
    assert played["b"].read("connections") == {}
    frame = make_frame(error, MACS["b"])
    for length in range(14 + len(to(vip)), len(frame) - 16):
        assert played["b"].receive(frame[:length])[:2] == (GO_ON, frame[:length])


@both_versions
def test_an_icmp_error_does_not_wait_for_a_silent_node(played, vip):
    played["b"].know(played.nodes.values(), silent="a")
    assert played.send(too_big(vip, 9), "b", silent="a").end == "b"


def split(vip, transport):
    if ":" in vip:
        return fragment6(to(vip) / IPv6ExtHdrFragment(id=next(PORTS)) / transport / bytes(3000), 1280)
    return fragment(IP(src="10.77.0.1", dst=vip, id=next(PORTS)) / transport / bytes(3000), 1200)


@both_versions
@pytest.mark.parametrize("node", "ac")
def test_a_fragmented_segment_finds_its_connection_after_a_move(played, vip, node):
    parts = split(vip, played.connect(vip, node).segment())
    assert [played.send(part, "b").end for part in parts] == [node] * 3


@both_versions
def test_a_fragmented_datagram_follows_its_flow_but_begins_no_search(played, vip):
    known, new = (UDP(sport=next(PORTS), dport=PORT) for _ in range(2))
    assert [played.send(to(vip) / known, name).end for name in "ab"] == ["a", "a"]
    assert [played.send(part, "b").end for part in split(vip, known)] == ["a"] * 3
    assert [played.send(part, "b")[:2] for part in split(vip, new)] == [("b", [])] * 3


@both_versions
def test_an_sctp_association_stays_until_its_port_begins_a_new_one(played, vip):
    header = to(vip) / SCTP(sport=next(PORTS), dport=PORT)
    for name, other in ("ab", "bc"):
        for chunk in (SCTPChunkInit(), SCTPChunkCookieEcho()):
            assert played.send(header / chunk, name)[:2] == (name, [])
        assert played.send(header / SCTPChunkHeartbeatReq(), name).end == name
        if name == "a":
            assert played.send(header / SCTPChunkHeartbeatReq(), other).end == "a"


# ------------------------------------------------------------------------------------------------- signals


@both_versions
def test_a_search_asks_each_node_once_and_ends_at_the_own_kernel(played, vip):
    way = played.send(stray(vip))
    assert way.end == "a"
    assert sorted(way.hops) == [("a", Signal.NO_LAST)] * 2 + [("b", Signal.ASK_LAST), ("c", Signal.ASK_LAST)]
    assert played["a"].count("moved") == 0


@both_versions
def test_later_packets_go_to_the_node_at_once_and_a_wrong_memory_corrects_itself(played, vip):
    old = played.connect(vip)
    old.send("A", "b")
    assert old.send("A", "b").hops == [("a", Signal.ASK)]
    old.answer("R")
    new = played.connect(vip, "c", port=old.port)
    assert new.send("A", "b").end == "c"
    assert new.send("A", "b").hops == [("c", Signal.ASK)]


@pytest.mark.parametrize("ttl", [1, *Signal])
@both_versions
def test_a_client_cannot_send_signals(played, vip, ttl):
    """A question may also come from a node that this one does not know yet.  So it gets no reset."""
    packet = stray(vip, ttl=ttl)
    end = "dropped" if ttl in (Signal.ASK, Signal.ASK_LAST, Signal.CONFIRM) else "a"
    assert played.send(packet) == (end, [], make_frame(packet, MACS["a"]))


@pytest.mark.parametrize("ttl", list(Signal))
@pytest.mark.parametrize("flags", ["A", "S", "R", "FA", "SA"])
@pytest.mark.parametrize("target", "ab")
def test_a_forged_frame_does_not_take_a_connection_from_its_node(played, ttl, flags, target):
    """The forger knows addresses and ports, but not the sequence number."""
    opened = played.connect(IPV4)
    opened.send("A", "b")
    for sender in ("client", "c"):
        played.send(stray(IPV4, flags, 64 if sender == "client" else ttl, opened.port), target, sender)
        assert opened.send("A", "b").end == "a"
    assert played["a"].tables.count() == {address_key(IPV4): 1}


def test_in_a_flood_of_stray_packets_the_own_kernel_gets_them(played):
    opened = played.connect(IPV4)
    played["a"].choose(questions=limit_rate(ONCE_A_DAY, 3))
    assert [len(played.send(stray(IPV4)).hops) for _ in range(4)] == [4, 2, 0, 0]
    assert played["a"].counters.not_asked == 3
    assert opened.send().end == played.connect(IPV4).node == "a"


def test_a_test_frame_returns_and_only_an_expected_answer_is_noted(played):
    def send(number):
        kind, packet = probes.encode(probes.Probe(number, played["a"].link, MACS["b"]), ())
        return played.follow(MACS["b"] + MACS["a"] + kind + packet)

    played["a"].program.expect_reply(1)
    assert send(1)[:2] == ("dropped", [("a", Signal.TESTED)])
    assert send(2).end == "a", "another speaker on the node may wait for it"
    assert played["a"].program.find_replied_tests() == {1}


@both_versions
def test_only_the_answer_to_a_test_is_taken_from_the_syn_acks_of_a_vip(played, vip):
    played["a"].share({"b": 1})
    played["a"].program.expect_reply(1)
    ends = [played.send(back(vip) / TCP(sport=PORT, dport=0xFF01, flags="SA", ack=n)).end for n in (1, 2)]
    assert ends == ["dropped", "a"]


def test_in_standby_the_program_learns_but_changes_no_frame(played):
    played["a"].choose(mode=Mode.STANDBY)
    opened = played.connect(IPV4)
    for packet, sender in ((stray(IPV4), "client"), *((stray(IPV4, ttl=ttl), "b") for ttl in Signal)):
        assert played.send(packet, "a", sender).frame == make_frame(
            packet, MACS["a"], MACS.get(sender, CLIENT_MAC)
        )
    played["a"].choose(mode=Mode.ACTIVE)
    assert opened.send("A", "b").end == "a"


def test_during_a_take_over_the_predecessor_gets_each_packet_as_one_to_serve(played):
    played["a"].choose(mode=Mode.TAKING_OVER)
    assert IP(played.send(stray(IPV4, "S")).frame[14:]).ttl == Signal.TAKE


def test_without_a_lease_the_program_does_nothing(played):
    opened = played.connect(IPV4)
    played["b"].program.end_lease()
    assert opened.send("A", "b")[:2] == ("b", [])


# ---------------------------------------------------------------------------------------------------- UDP


@both_versions
def test_a_udp_flow_stays_with_its_node_unless_that_is_silent(played, vip):
    datagram = to(vip) / UDP(sport=next(PORTS), dport=PORT)
    assert [played.send(datagram, name).end for name in "abcb"] == ["a"] * 4
    played["b"].know(played.nodes.values(), silent="a")
    assert played.send(datagram, "b", silent="a").end == "b"


@pytest.mark.parametrize(("bridge_ns", "end"), [(1 << 60, "b"), (-(10**9), "lost")])
def test_a_udp_flow_leaves_a_failed_node_before_the_control_plane_knows_it(
    played, monkeypatch, bridge_ns, end
):
    datagram = to(IPV4) / UDP(sport=next(PORTS), dport=PORT)
    assert played.send(datagram, "a").end == "a"
    monkeypatch.setattr(dataplane, "LOST_TIMEOUT_NS", bridge_ns)
    lost = played["b"].program.maps["lost"]
    dataplane.mark_lost(lost, ["a"])
    try:
        assert played.send(datagram, "b", silent="a").end == end
    finally:
        lost.delete(node_id("a"))


def test_a_new_udp_flow_of_a_settled_vip_causes_no_search(played):
    old, new = (to(IPV4) / UDP(sport=next(PORTS), dport=PORT) for _ in range(2))
    assert [played.send(old, name).end for name in "ba"] == ["b", "b"]
    played["a"].write_vips(settled=VIPS)
    assert played.send(new)[:2] == ("a", [])
    assert [played.send(old).end, played.send(new, "c").end] == ["b", "a"]


def test_a_busy_udp_port_harms_no_other(played):
    opened, call = played.connect(IPV4, "b"), to(IPV4) / UDP(sport=1, dport=PORT + 1)
    played.send(call, "b")
    played["a"].choose(udp_port=limit_rate(ONCE_A_DAY, 6), questions=limit_rate(ONCE_A_DAY, 12))
    assert {played.send(to(IPV4) / UDP(sport=port, dport=PORT)).end for port in range(1, 50)} == {"a"}
    assert len(played["a"].read("streams")) == 2
    assert [played.send(call).end, opened.send().end] == ["b", "b"]


# ------------------------------------------------------------------------------------------ pings, strays


@both_versions
def test_a_vip_answers_pings_if_the_speaker_says_so(played, vip):
    assert played.send(to(vip) / echo(vip)).end == "a"
    played["a"].kept.vips[vip] = VipFlag.PINGS
    played["a"].choose(pings=limit_rate(ONCE_A_DAY, 2))
    played["a"].write_vips()
    way = played.send(to(vip, 50) / echo(vip))
    assert way.frame == make_frame(back(vip) / echo(vip, reply=True), CLIENT_MAC, MACS["a"])
    assert [played.send(to(vip) / echo(vip)).end for _ in range(3)] == ["client", "a", "a"]


@both_versions
def test_only_clients_in_the_source_ranges_get_an_answer_to_a_ping(played, vip):
    inside, outside = to(vip), to(vip)
    outside.src = "fd78::1" if ":" in vip else "10.78.0.1"
    allowed = PingRange(128 + (64 if ":" in vip else 120), address_key(vip), address_key(inside.src))
    played["a"].program.write({"ping_ranges": {allowed.pack(): b""}})
    played["a"].kept.vips |= dict.fromkeys(VIPS + IDLE_VIPS, VipFlag.PINGS_OF_SOME)
    played["a"].write_vips()
    other = to(IDLE_VIPS[":" in vip])
    assert [played.send(each / echo(vip)).end for each in (inside, outside, other)] == ["client", "a", "a"]


@both_versions
@pytest.mark.parametrize("payload", [TCP(dport=77), UDP(dport=77), UDP(dport=PORT), "ping"], ids=str)
def test_a_packet_that_leaves_as_it_has_come_is_dropped(played, vip, payload):
    payload = echo(vip) if payload == "ping" else payload
    played["a"].write_vips(settled=VIPS)
    for _ in range(3):
        assert played.send(to(vip) / payload).end == "a"
        assert played["a"].transmit(to(vip, 63) / payload, is_routed=False) == GO_ON
        assert played["a"].transmit(to(vip, 63) / payload, source=CLIENT_MAC) == GO_ON, (
            "a bridge passes it on"
        )
        assert played["a"].transmit(to(vip, 63) / payload) == DROP


@both_versions
def test_a_node_routes_to_a_vip_that_it_does_not_announce_until_the_packet_comes_back(played, vip):
    played["a"].write_vips(announced=set())
    syn = TCP(sport=next(PORTS), dport=77)
    played.send(to(vip) / syn)
    assert played["a"].transmit(to(vip, 63) / syn) == GO_ON
    played.send(to(vip, 62) / syn)
    assert played["a"].transmit(to(vip, 61) / syn) == DROP


@both_versions
def test_the_owner_routes_a_packet_to_another_lan(played, vip):
    syn = TCP(sport=next(PORTS), dport=77)
    played.send(to(vip) / syn)
    played["a"].program.write({"links": {number(1): Link(NO_INTERFACE + 1, MACS["a"]).pack()}})
    assert played["a"].transmit(to(vip, 63) / syn) == GO_ON


@both_versions
def test_a_packet_that_the_node_has_translated_to_a_vip_leaves(played, vip):
    played.send(to(IDLE_VIPS[":" in vip]) / TCP(dport=PORT))
    assert played["a"].transmit(to(vip, 63) / TCP(dport=PORT)) == GO_ON


def test_a_test_frame_is_not_routed_on(played):
    header = IP(src="192.0.0.8", dst=".".join(map(str, probes.TARGET)))
    assert widen(probes.TARGET) in played["a"].program.maps["vips"].read()
    verdicts = []
    for ttl in (Signal.TEST - 1, Signal.TESTED - 1, int(Signal.TESTED)):
        header.ttl = ttl
        verdicts.append(played["a"].transmit(header / TCP(flags="R")))
    assert verdicts == [DROP, DROP, GO_ON]


def test_an_ipv6_packet_with_a_mapped_address_does_not_join_an_ipv4_flow(played):
    segment = played.connect(IPV4).segment("R")
    packet = IPv6(src="::ffff:10.77.0.1", dst=f"::ffff:{IPV4}") / segment
    assert played.send(packet, "b")[:2] == ("b", [])
