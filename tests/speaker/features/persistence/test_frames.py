"""Tests what the BPF program does with single frames of each kind.

A node *searches* for an unknown flow by forwarding its packet to the peers in turn.  The fixture `lan`
carries frames between the real BPF programs of the nodes a, b and c.  `send(packet, node, sender)` returns
(ends_at, hops, frame): `ends_at` is the node that serves the packet, and `hops` has receiver and TTL of each
frame between nodes, where the TTL is a `Signal` such as ASK or NO.  `deliver` takes a whole frame.
`connect(vip, node)` opens a connection, whose `send` takes TCP flags and a node.  The default node is
always a.  Frames for `silent` nodes are lost, and `set_peers` tells a node of that.  `ip_to(vip, ttl)` is a
client's header, and a `stray_segment` belongs to no connection.  `receive` (verdict, frame) and `transmit`
(verdict) run one program on ingress and egress.  `IDLE_VIPS` are further VIPs, one of each IP version.

`TAKE` means "serve this".  A search first asks a guess (ASK), then all peers (`ASK_LAST`, `NO_LAST`).  A peer
returns a `TEST` frame as `TESTED`.  The verdict `GO_ON` passes a frame to the next program, and `SKIP_PLUGIN`
straight to the kernel.  `limit_rate` takes (per second, at once).  A VIP is *settled* if this node has had it
for so long that no other has its UDP flows.  Each node announces all VIPs by default.  The *predecessor* is
the previous speaker's program, which runs after this one.  `PORT` and the next port have UDP Services, and 77
has none.  `transmit` by default sends a packet as if the node had routed it, which lowers a client's TTL of
64 to 63.  A packet for a VIP that is routed back to its LAN would loop, so the program drops it.
"""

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
from speaker.features.persistence.kernel.keys import address_key, index_key, to_16_bytes
from speaker.features.persistence.kernel.layout import Link, Mode, PingRange, Signal, VipFlag
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.program import limit_rate
from tests.speaker.features.persistence.offline_lan import (
    CLIENT_MAC,
    DROP,
    GO_ON,
    MACS,
    NO_INTERFACE,
    SKIP_PLUGIN,
    make_frame,
)
from tests.speaker.features.persistence.packets import (
    PORTS,
    both_versions,
    echo,
    ip_from,
    ip_to,
    stray_segment,
    too_big,
)
from tests.speaker.features.persistence.programs import IDLE_VIPS, PORT, VIPS

pytestmark = pytest.mark.root
IPV4, IPV6 = VIPS
ONCE_A_DAY = 1 / 86400


def with_options(count):
    return IP(src="10.77.0.1", dst=IPV4, options=[IPOption_NOP()] * count)


HEADERS = {
    "IPv4": (IPV4, ip_to(IPV4)),
    "IPv4 with options": (IPV4, IP(src="10.77.0.1", dst=IPV4, options=[IPOption_RR(routers=["0.0.0.0"])])),
    "IPv4 with the most options": (IPV4, with_options(40)),
    "IPv6": (IPV6, ip_to(IPV6)),
    "hop-by-hop": (IPV6, ip_to(IPV6) / IPv6ExtHdrHopByHop()),
    "atomic fragment": (IPV6, ip_to(IPV6) / IPv6ExtHdrFragment(id=9)),
    "three headers": (IPV6, ip_to(IPV6) / IPv6ExtHdrHopByHop() / IPv6ExtHdrRouting() / IPv6ExtHdrDestOpt()),
}


@pytest.mark.parametrize(("vip", "header"), HEADERS.values(), ids=HEADERS)
def test_a_packet_finds_its_connection_and_only_its_ttl_changes(lan, vip, header):
    packet = header / lan.connect(vip).segment() / b"data"
    trace = lan.send(packet, "b")
    expected = packet.copy()
    setattr(expected, "hlim" if ":" in vip else "ttl", int(Signal.TAKE))
    assert trace.ends_at == "a"
    assert trace.frame == make_frame(expected, MACS["a"], MACS["b"]), "with a valid checksum"


@pytest.mark.parametrize(("vip", "header"), HEADERS.values(), ids=HEADERS)
def test_a_packet_of_the_own_node_is_not_changed(lan, vip, header):
    packet = header / lan.connect(vip).segment()
    assert lan.send(packet) == ("a", [], make_frame(packet, MACS["a"]))


def many_headers():
    packet = ip_to(IPV6)
    for _ in range(7):
        packet /= IPv6ExtHdrDestOpt()
    return packet / TCP(dport=PORT, flags="A")


LEFT_ALONE = {
    "no VIP": make_frame(stray_segment("10.77.0.9"), MACS["a"]),
    "no VIP, IPv6": make_frame(stray_segment("fd77::9"), MACS["a"]),
    "ARP": bytes(
        Ether(dst="ff:ff:ff:ff:ff:ff", src="02:00:00:00:00:01") / ARP(psrc=IPV4, pdst=IPV4, hwsrc="")
    ),
    "no VIP, for another host": make_frame(stray_segment("10.77.0.9"), b"\x02dead!"),
    "VLAN": MACS["a"] + CLIENT_MAC + b"\x81\0" + bytes(Dot1Q(vlan=7, type=0x800) / stray_segment(IPV4)),
    "another protocol": make_frame(IP(src="10.77.0.1", dst=IPV4, proto=47) / bytes(20), MACS["a"]),
    "too many extension headers": make_frame(many_headers(), MACS["a"]),
    "too short a header": make_frame(IP(src="10.77.0.1", dst=IPV4, ihl=4) / TCP(flags="A"), MACS["a"]),
    "a UDP port without a Service": make_frame(ip_to(IPV4) / UDP(dport=77), MACS["a"]),
    "a SYN": make_frame(stray_segment(IPV4, "S"), MACS["a"]),
    "the reply to a SYN from the VIP": make_frame(stray_segment(IPV4, "SA"), MACS["a"]),
    "an error about another host": make_frame(
        ip_to(IPV4) / ICMP(type=3) / ip_from("10.77.0.9") / TCP(), MACS["a"]
    ),
    "an error about a ping": make_frame(ip_to(IPV4) / ICMP(type=3) / ip_from(IPV4) / ICMP(), MACS["a"]),
}


@pytest.mark.parametrize("frame", LEFT_ALONE.values(), ids=LEFT_ALONE)
def test_the_own_kernel_gets_all_other_frames_unchanged(lan, frame):
    assert lan["a"].receive(frame)[:2] == (GO_ON, frame)


@both_versions
@pytest.mark.parametrize("receiver", [b"\x02dead!", MACS["b"], b"\xff" * 6])
def test_the_network_plugin_does_not_get_a_flooded_frame(lan, vip, receiver):
    frame = make_frame(stray_segment(vip), receiver)
    assert lan["a"].receive(frame)[:2] == (SKIP_PLUGIN, frame)


@pytest.mark.parametrize(("vip", "header"), HEADERS.values(), ids=HEADERS)
def test_a_truncated_frame_goes_to_the_own_kernel_unchanged(lan, vip, header):
    whole = make_frame(header / lan.connect(vip).segment(), MACS["b"])
    first, flags_end = 14 + len(ip_to(vip)), len(whole) - 4  # cut after IP's header, before TCP's checksum
    for length in range(first, flags_end):
        assert lan["b"].receive(whole[:length])[:2] == (GO_ON, whole[:length])
    assert lan.deliver(whole).ends_at == "a"


@both_versions
def test_an_icmp_error_finds_its_connection_without_a_packet_of_the_client(lan, vip):
    error = too_big(vip, lan.connect(vip).port)
    assert [lan.send(error, name).ends_at for name in "abc"] == ["a"] * 3
    assert lan["b"].read("connections") == {}  # b has stored no flow for the error
    frame = make_frame(error, MACS["b"])
    for length in range(14 + len(ip_to(vip)), len(frame) - 16):  # cut before the end of the quoted ports
        assert lan["b"].receive(frame[:length])[:2] == (GO_ON, frame[:length])


@both_versions
def test_an_icmp_error_does_not_wait_for_a_silent_node(lan, vip):
    lan["b"].set_peers(lan.nodes.values(), silent="a")
    assert lan.send(too_big(vip, 9), "b", silent="a").ends_at == "b"


def split(vip, transport):
    if ":" in vip:
        return fragment6(ip_to(vip) / IPv6ExtHdrFragment(id=next(PORTS)) / transport / bytes(3000), 1280)
    return fragment(IP(src="10.77.0.1", dst=vip, id=next(PORTS)) / transport / bytes(3000), 1200)


@both_versions
@pytest.mark.parametrize("node", "ac")
def test_a_fragmented_segment_finds_its_connection_after_a_move(lan, vip, node):
    parts = split(vip, lan.connect(vip, node).segment())
    assert [lan.send(part, "b").ends_at for part in parts] == [node] * 3


@both_versions
def test_a_fragmented_datagram_follows_its_flow_but_begins_no_search(lan, vip):
    known, new = (UDP(sport=next(PORTS), dport=PORT) for _ in range(2))
    assert [lan.send(ip_to(vip) / known, name).ends_at for name in "ab"] == ["a", "a"]
    assert [lan.send(part, "b").ends_at for part in split(vip, known)] == ["a"] * 3
    assert [lan.send(part, "b")[:2] for part in split(vip, new)] == [("b", [])] * 3


@both_versions
def test_an_sctp_association_stays_until_its_port_begins_a_new_one(lan, vip):
    header = ip_to(vip) / SCTP(sport=next(PORTS), dport=PORT)
    for name, other in ("ab", "bc"):
        for chunk in (SCTPChunkInit(), SCTPChunkCookieEcho()):
            assert lan.send(header / chunk, name)[:2] == (name, [])
        assert lan.send(header / SCTPChunkHeartbeatReq(), name).ends_at == name
        if name == "a":
            assert lan.send(header / SCTPChunkHeartbeatReq(), other).ends_at == "a"


# ------------------------------------------------------------------------------------------------- signals


@both_versions
def test_a_search_asks_each_node_once_and_ends_at_the_own_kernel(lan, vip):
    trace = lan.send(stray_segment(vip))
    assert trace.ends_at == "a"
    assert sorted(trace.hops) == [("a", Signal.NO_LAST)] * 2 + [
        ("b", Signal.ASK_LAST),
        ("c", Signal.ASK_LAST),
    ]
    assert lan["a"].count_forwarded() == 0  # no flow is stored as that of another node


@both_versions
def test_later_packets_go_to_the_node_at_once_and_a_wrong_memory_corrects_itself(lan, vip):
    old = lan.connect(vip)
    old.send("A", "b")
    assert old.send("A", "b").hops == [("a", Signal.ASK)]
    old.reply("R")  # the server resets it, but b still remembers node a
    new = lan.connect(vip, "c", port=old.port)
    assert new.send("A", "b").ends_at == "c"
    assert new.send("A", "b").hops == [("c", Signal.ASK)]


@pytest.mark.parametrize("ttl", [1, *Signal])
@both_versions
def test_a_client_cannot_send_signals(lan, vip, ttl):
    """ASK and CONFIRM (ASK for UDP) may come from a still unknown node, so they are dropped, not reset."""
    packet = stray_segment(vip, ttl=ttl)
    end = "dropped" if ttl in (Signal.ASK, Signal.ASK_LAST, Signal.CONFIRM) else "a"
    assert lan.send(packet) == (end, [], make_frame(packet, MACS["a"]))


@pytest.mark.parametrize("ttl", list(Signal))
@pytest.mark.parametrize("flags", ["A", "S", "R", "FA", "SA"])
@pytest.mark.parametrize("target", "ab")
def test_a_forged_frame_does_not_take_a_connection_from_its_node(lan, ttl, flags, target):
    """The forger knows addresses and ports, but not the sequence number."""
    opened = lan.connect(IPV4)
    opened.send("A", "b")
    for sender in ("client", "c"):
        lan.send(stray_segment(IPV4, flags, 64 if sender == "client" else ttl, opened.port), target, sender)
        assert opened.send("A", "b").ends_at == "a"
    assert lan["a"].tables.count_connections_by_vip() == {address_key(IPV4): 1}


def test_in_a_flood_of_stray_packets_the_own_kernel_gets_them(lan):
    opened = lan.connect(IPV4)
    lan["a"].configure(questions=limit_rate(ONCE_A_DAY, 3))
    # A search asks two peers, with two frames each.  The last three searches hit the limit: `not_asked`.
    assert [len(lan.send(stray_segment(IPV4)).hops) for _ in range(4)] == [4, 2, 0, 0]
    assert lan["a"].counters.not_asked == 3
    assert opened.send().ends_at == lan.connect(IPV4).node == "a"


def test_a_test_frame_returns_and_only_an_expected_reply_is_noted(lan):
    def send(number):
        kind, packet = probes.encode(probes.Probe(number, lan["a"].link, MACS["b"]), ())
        return lan.deliver(MACS["b"] + MACS["a"] + kind + packet)

    lan["a"].program.expect_reply(1)
    assert send(1)[:2] == ("dropped", [("a", Signal.TESTED)])  # node a notes and consumes the reply
    assert send(2).ends_at == "a", "another speaker on the node may wait for it"
    assert lan["a"].program.find_replied_tests() == {1}


@both_versions
def test_only_the_reply_to_a_test_is_taken_from_the_syn_acks_of_a_vip(lan, vip):
    lan["a"].set_shares({"b": 1})  # balance all new flows to b
    lan["a"].program.expect_reply(1)
    # Test SYNs come from the ports from 0xFF00 on, and the acknowledgment has the test's number.
    ends = [lan.send(ip_from(vip) / TCP(sport=PORT, dport=0xFF01, flags="SA", ack=n)).ends_at for n in (1, 2)]
    assert ends == ["dropped", "a"]  # only the expected number is consumed


def test_in_standby_the_program_learns_but_changes_no_frame(lan):
    lan["a"].configure(mode=Mode.STANDBY)  # the predecessor still decides
    opened = lan.connect(IPV4)
    for packet, sender in (
        (stray_segment(IPV4), "client"),
        *((stray_segment(IPV4, ttl=ttl), "b") for ttl in Signal),
    ):
        assert lan.send(packet, "a", sender).frame == make_frame(
            packet, MACS["a"], MACS.get(sender, CLIENT_MAC)
        )
    lan["a"].configure(mode=Mode.ACTIVE)
    assert opened.send("A", "b").ends_at == "a"


def test_during_a_takeover_the_predecessor_gets_each_packet_as_one_to_serve(lan):
    lan["a"].configure(mode=Mode.TAKING_OVER)
    assert IP(lan.send(stray_segment(IPV4, "S")).frame[14:]).ttl == Signal.TAKE


def test_without_a_lease_the_program_does_nothing(lan):
    opened = lan.connect(IPV4)
    lan["b"].program.end_lease()  # as if no speaker had renewed it in time
    assert opened.send("A", "b")[:2] == ("b", [])


# ---------------------------------------------------------------------------------------------------- UDP


@both_versions
def test_a_udp_flow_stays_with_its_node_unless_that_is_silent(lan, vip):
    datagram = ip_to(vip) / UDP(sport=next(PORTS), dport=PORT)
    assert [lan.send(datagram, name).ends_at for name in "abcb"] == ["a"] * 4
    lan["b"].set_peers(lan.nodes.values(), silent="a")
    assert lan.send(datagram, "b", silent="a").ends_at == "b"


@pytest.mark.parametrize(("bridge_ns", "end"), [(1 << 60, "b"), (-(10**9), "lost")])
def test_a_udp_flow_leaves_a_failed_node_before_the_control_plane_knows_it(lan, monkeypatch, bridge_ns, end):
    datagram = ip_to(IPV4) / UDP(sport=next(PORTS), dport=PORT)
    assert lan.send(datagram, "a").ends_at == "a"
    # The data plane marks a failed node in the map `lost` for this long.  A negative time has expired.
    monkeypatch.setattr(dataplane, "LOST_TIMEOUT_NS", bridge_ns)
    lost = lan["b"].program.maps["lost"]
    dataplane.mark_lost(lost, ["a"])
    try:
        assert lan.send(datagram, "b", silent="a").ends_at == end
    finally:
        lost.delete(node_id("a"))


def test_a_new_udp_flow_of_a_settled_vip_causes_no_search(lan):
    old, new = (ip_to(IPV4) / UDP(sport=next(PORTS), dport=PORT) for _ in range(2))
    assert [lan.send(old, name).ends_at for name in "ba"] == ["b", "b"]
    lan["a"].write_vips(settled=VIPS)
    assert lan.send(new)[:2] == ("a", [])
    assert [lan.send(old).ends_at, lan.send(new, "c").ends_at] == ["b", "a"]


def test_a_busy_udp_port_harms_no_other(lan):
    opened, call = lan.connect(IPV4, "b"), ip_to(IPV4) / UDP(sport=1, dport=PORT + 1)
    lan.send(call, "b")
    lan["a"].configure(udp_port=limit_rate(ONCE_A_DAY, 6), questions=limit_rate(ONCE_A_DAY, 12))
    assert {lan.send(ip_to(IPV4) / UDP(sport=port, dport=PORT)).ends_at for port in range(1, 50)} == {"a"}
    assert len(lan["a"].read("streams")) == 2  # stored UDP flows; each costs the port 3 of its 6 events
    assert [lan.send(call).ends_at, opened.send().ends_at] == ["b", "b"]


# ------------------------------------------------------------------------------------------ pings, strays


@both_versions
def test_a_vip_replies_to_pings_if_the_speaker_says_so(lan, vip):
    assert lan.send(ip_to(vip) / echo(vip)).ends_at == "a"  # by default, the kernel gets it
    lan["a"].services.vips[vip] = VipFlag.PINGS  # `write_vips` passes it to the program
    lan["a"].configure(pings=limit_rate(ONCE_A_DAY, 2))
    lan["a"].write_vips()
    trace = lan.send(ip_to(vip, 50) / echo(vip))
    assert trace.frame == make_frame(ip_from(vip) / echo(vip, reply=True), CLIENT_MAC, MACS["a"])
    assert [lan.send(ip_to(vip) / echo(vip)).ends_at for _ in range(3)] == ["client", "a", "a"]  # limit: 2


@both_versions
def test_only_clients_in_the_source_ranges_get_a_reply_to_a_ping(lan, vip):
    inside, outside = ip_to(vip), ip_to(vip)
    outside.src = "fd78::1" if ":" in vip else "10.78.0.1"
    # The prefix covers the whole VIP, and the client's /64 or its IPv4-mapped /24.
    allowed = PingRange(128 + (64 if ":" in vip else 120), address_key(vip), address_key(inside.src))
    lan["a"].program.write({"ping_ranges": {allowed.pack(): b""}})
    lan["a"].services.vips |= dict.fromkeys(VIPS + IDLE_VIPS, VipFlag.PINGS_OF_SOME)
    lan["a"].write_vips()
    other = ip_to(IDLE_VIPS[":" in vip])
    assert [lan.send(each / echo(vip)).ends_at for each in (inside, outside, other)] == ["client", "a", "a"]


@both_versions
@pytest.mark.parametrize("payload", [TCP(dport=77), UDP(dport=77), UDP(dport=PORT), "ping"], ids=str)
def test_a_packet_that_leaves_as_it_has_come_is_dropped(lan, vip, payload):
    payload = echo(vip) if payload == "ping" else payload
    lan["a"].write_vips(settled=VIPS)  # so that UDP starts no search
    for _ in range(3):
        assert lan.send(ip_to(vip) / payload).ends_at == "a"
        assert lan["a"].transmit(ip_to(vip, 63) / payload, is_routed=False) == GO_ON
        assert lan["a"].transmit(ip_to(vip, 63) / payload, source=CLIENT_MAC) == GO_ON, (
            "a bridge passes it on"
        )
        assert lan["a"].transmit(ip_to(vip, 63) / payload) == DROP


@both_versions
def test_a_node_routes_to_a_vip_that_it_does_not_announce_until_the_packet_comes_back(lan, vip):
    lan["a"].write_vips(announced=set())
    syn = TCP(sport=next(PORTS), dport=77)
    lan.send(ip_to(vip) / syn)
    assert lan["a"].transmit(ip_to(vip, 63) / syn) == GO_ON
    lan.send(ip_to(vip, 62) / syn)  # a router has sent it back
    assert lan["a"].transmit(ip_to(vip, 61) / syn) == DROP


@both_versions
def test_the_owner_routes_a_packet_to_another_lan(lan, vip):
    syn = TCP(sport=next(PORTS), dport=77)
    lan.send(ip_to(vip) / syn)
    # The packet has arrived on the interface `NO_INTERFACE`.  This makes it leave by another one.
    lan["a"].program.write({"links": {index_key(1): Link(NO_INTERFACE + 1, MACS["a"]).pack()}})
    assert lan["a"].transmit(ip_to(vip, 63) / syn) == GO_ON


@both_versions
def test_a_packet_that_the_node_has_translated_to_a_vip_leaves(lan, vip):
    lan.send(ip_to(IDLE_VIPS[":" in vip]) / TCP(dport=PORT))
    assert lan["a"].transmit(ip_to(vip, 63) / TCP(dport=PORT)) == GO_ON


def test_a_test_frame_is_not_routed_on(lan):
    """Test frames go to `probes.TARGET`, which the program treats as a VIP."""
    header = IP(src="192.0.0.8", dst=".".join(map(str, probes.TARGET)))
    assert to_16_bytes(probes.TARGET) in lan["a"].program.maps["vips"].read()
    verdicts = []
    # Routing has lowered the first two TTLs.  The last is the program's own reply.
    for ttl in (Signal.TEST - 1, Signal.TESTED - 1, int(Signal.TESTED)):
        header.ttl = ttl
        verdicts.append(lan["a"].transmit(header / TCP(flags="R")))
    assert verdicts == [DROP, DROP, GO_ON]


def test_an_ipv6_packet_with_a_mapped_address_does_not_join_an_ipv4_flow(lan):
    segment = lan.connect(IPV4).segment("R")
    packet = IPv6(src="::ffff:10.77.0.1", dst=f"::ffff:{IPV4}") / segment
    assert lan.send(packet, "b")[:2] == ("b", [])
