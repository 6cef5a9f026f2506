"""Tests the response to single ARP and NDP frames.  scapy encodes the requests and decodes the replies.

This interface responds for `VIP4` and `VIP6`, and another one of this node for `ELSEWHERE4` and `ELSEWHERE6`.
`Drop` is the reason for no reply: `ANNOUNCE_IP` means an unknown address, `OWN` a sender on this node,
`ARP_REPLY` any opcode but 1, `MESSAGE_TYPE` an advertisement for no VIP or to another host, and
`NO_SOURCE_LL` a multicast solicitation without the sender's MAC address, unless it probes for `VIP6`.
`UsedByOther` reports another user of a VIP: it has `ANNOUNCED` it to all, or `ANSWERED` this node.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scapy.layers.inet6 import (
    ICMPv6ND_NA,
    ICMPv6ND_NS,
    ICMPv6NDOptDstLLAddr,
    ICMPv6NDOptMTU,
    ICMPv6NDOptSrcLLAddr,
    IPv6,
)
from scapy.layers.l2 import ARP, Ether
from scapy.packet import Packet

from crier.net import arp, ndp
from speaker.dataplane.l2.respond import (
    Drop,
    Reply,
    ReplyTables,
    Response,
    Use,
    UsedByOther,
    respond_arp,
    respond_ndp,
)

OWN_MAC, OWN_MAC2 = "02:00:00:00:00:01", "02:00:00:00:00:02"  # this interface, and the other one
CLIENT, STRANGER = "02:00:00:00:00:09", "02:00:00:00:00:0a"
BROADCAST = "ff:ff:ff:ff:ff:ff"
VIP4, ELSEWHERE4, UNKNOWN4 = "192.0.2.1", "192.0.2.2", "192.0.2.3"
VIP6, ELSEWHERE6, UNKNOWN6 = "2001:db8::1:1", "2001:db8::1:2", "2001:db8::1:3"


def packed(text: str) -> bytes:
    """Return the bytes of a MAC or IP address."""
    return bytes.fromhex(text.replace(":", "")) if text.count(":") == 5 else ip_address(text).packed


def tables() -> ReplyTables:
    mac = packed(OWN_MAC)
    known = frozenset(packed(vip) for vip in (VIP4, ELSEWHERE4, VIP6, ELSEWHERE6))
    return ReplyTables(
        mac,
        arp={packed(VIP4): arp.reply_middle(mac, packed(VIP4))},
        ndp={packed(VIP6): ndp.template(mac, packed(VIP6), ndp.SOLICITED)},
        responding=known,  # on any interface of this node
        vips=known,  # in the whole cluster
        own_macs=frozenset({mac, packed(OWN_MAC2)}),
    )


def request(
    target: str = VIP4, *, to: str = BROADCAST, op: int = 1, sender: str = CLIENT, ip: str = "192.0.2.9"
) -> Packet:
    return Ether(dst=to, src=sender) / ARP(
        op=op, hwsrc=sender, psrc=ip, hwdst="00:00:00:00:00:00", pdst=target
    )


def solicit(
    target: str = VIP6,
    *,
    to: str = "33:33:ff:01:00:01",
    destination: str = "ff02::1:ff01:1",
    source: str = "fe80::9",
    option: bool = True,
    sender: str = CLIENT,
) -> Packet:
    packet = Ether(dst=to, src=sender) / IPv6(src=source, dst=destination, hlim=255) / ICMPv6ND_NS(tgt=target)
    return packet / ICMPv6NDOptSrcLLAddr(lladdr=sender) if option else packet


def advertise(target: str = VIP6, *, sender: str = STRANGER, to: str = "33:33:00:00:00:01") -> Packet:
    destination = "ff02::1" if to.startswith("33:33") else "fe80::1"
    packet = Ether(dst=to, src=sender) / IPv6(src="fe80::a", dst=destination, hlim=255)
    return packet / ICMPv6ND_NA(tgt=target, R=0, S=0, O=1) / ICMPv6NDOptDstLLAddr(lladdr=sender)


@pytest.mark.parametrize("to", [BROADCAST, OWN_MAC])
@pytest.mark.parametrize("ip", ["192.0.2.9", "0.0.0.0"], ids=["request", "probe"])
def test_an_arp_request_gets_a_unicast_reply(to: str, ip: str) -> None:
    outcome = respond_arp(bytes(request(to=to, ip=ip)), tables())
    assert isinstance(outcome, Reply)
    assert outcome.address == packed(VIP4)
    reply = Ether(outcome.frame)
    assert (reply.dst, reply.src) == (CLIENT, OWN_MAC)
    answer = reply[ARP]
    assert (answer.op, answer.hwsrc, answer.psrc, answer.hwdst, answer.pdst) == (2, OWN_MAC, VIP4, CLIENT, ip)


def test_the_reply_goes_to_the_sender_in_the_arp_message() -> None:
    packet = Ether(dst=BROADCAST, src=STRANGER) / ARP(op=1, hwsrc=CLIENT, psrc="192.0.2.9", pdst=VIP4)
    outcome = respond_arp(bytes(packet), tables())
    assert isinstance(outcome, Reply)
    assert Ether(outcome.frame).dst == CLIENT


@pytest.mark.parametrize(
    ("packet", "why"),
    [
        (request(op=2), Drop.ARP_REPLY),
        (request(op=2, to=OWN_MAC, target=UNKNOWN4), Drop.ARP_REPLY),
        (request(op=3), Drop.ARP_REPLY),
        (request(to=STRANGER), Drop.ETHERNET_DESTINATION),
        (request(to="01:00:5e:00:00:01"), Drop.ETHERNET_DESTINATION),
        (request(to=STRANGER, target=UNKNOWN4), Drop.ETHERNET_DESTINATION),
        (request(target=UNKNOWN4), Drop.ANNOUNCE_IP),
        (request(target=ELSEWHERE4), Drop.NOT_MATCH_INTERFACE),
        (request(ip=VIP4, sender=OWN_MAC2), Drop.OWN),
        (Ether(dst=BROADCAST, type=0x0806) / b"short", Drop.MALFORMED),
    ],
)
def test_arp_messages_that_get_no_reply(packet: Packet, why: Drop) -> None:
    assert respond_arp(bytes(packet), tables()) is why


@pytest.mark.parametrize(
    ("to", "destination", "option"),
    [
        ("33:33:ff:01:00:01", "ff02::1:ff01:1", True),
        (OWN_MAC, VIP6, True),
        (OWN_MAC, VIP6, False),
    ],
    ids=["multicast", "unicast", "unicast without option"],
)
def test_a_solicitation_gets_an_advertisement(to: str, destination: str, option: bool) -> None:
    outcome = respond_ndp(bytes(solicit(to=to, destination=destination, option=option)), tables())
    assert isinstance(outcome, Reply)
    assert outcome.address == packed(VIP6)
    reply = Ether(outcome.frame)
    assert (reply.dst, reply.src) == (CLIENT, OWN_MAC)
    assert (reply[IPv6].dst, reply[IPv6].hlim) == ("fe80::9", 255)
    advertisement = reply[ICMPv6ND_NA]
    assert (advertisement.tgt, advertisement.R, advertisement.S, advertisement.O) == (VIP6, 0, 1, 0)
    assert advertisement[ICMPv6NDOptDstLLAddr].lladdr == OWN_MAC


def test_options_can_have_any_order() -> None:
    packet = solicit(option=False) / ICMPv6NDOptMTU() / ICMPv6NDOptSrcLLAddr(lladdr=STRANGER)
    outcome = respond_ndp(bytes(packet), tables())
    assert isinstance(outcome, Reply)
    assert Ether(outcome.frame).dst == STRANGER


@pytest.mark.parametrize(
    ("packet", "why"),
    [
        (solicit(UNKNOWN6, source="::", option=False, destination="ff02::1:ff01:3"), Drop.NO_SOURCE_LL),
        (solicit(source="::", option=False, sender=OWN_MAC2), Drop.OWN),
        (solicit(option=False), Drop.NO_SOURCE_LL),
        (solicit(to=STRANGER, destination=VIP6), Drop.ETHERNET_DESTINATION),
        (solicit(target=UNKNOWN6), Drop.ANNOUNCE_IP),
        (solicit(target=ELSEWHERE6), Drop.NOT_MATCH_INTERFACE),
        (solicit(sender=OWN_MAC2), Drop.OWN),
        (advertise(UNKNOWN6), Drop.MESSAGE_TYPE),
        (advertise(to=STRANGER), Drop.MESSAGE_TYPE),
        (advertise(sender=OWN_MAC2), Drop.OWN),
        (Ether(dst=OWN_MAC, type=0x86DD) / b"short", Drop.MALFORMED),
    ],
)
def test_neighbor_messages_that_get_no_reply(packet: Packet, why: Drop) -> None:
    assert respond_ndp(bytes(packet), tables()) is why


@pytest.mark.parametrize("target", [VIP4, ELSEWHERE4])
@pytest.mark.parametrize("op", [1, 2])
def test_a_gratuitous_arp_of_another_sender_is_reported(op: int, target: str) -> None:
    outcome = respond_arp(bytes(request(target, op=op, ip=target, sender=STRANGER)), tables())
    assert isinstance(outcome, UsedByOther)
    assert (outcome.address, outcome.mac) == (packed(target), packed(STRANGER))
    # A gratuitous request gets a reply where this node responds, so its sender learns of the conflict.
    assert (outcome.reply is not None) is (op == 1 and target == VIP4)


@pytest.mark.parametrize("target", [VIP6, ELSEWHERE6])
def test_an_unsolicited_advertisement_of_another_sender_is_reported(target: str) -> None:
    assert respond_ndp(bytes(advertise(target)), tables()) == UsedByOther(
        packed(target), packed(STRANGER), Use.ANNOUNCED
    )


def test_duplicate_address_detection_of_another_host_finds_the_vip_in_use() -> None:
    """RFC 4862 section 5.4.4: an advertisement of the tentative address, to all nodes, not solicited."""
    outcome = respond_ndp(bytes(solicit(source="::", option=False)), tables())
    assert isinstance(outcome, Reply)
    reply = Ether(outcome.frame)
    assert (reply.src, reply.dst, reply[IPv6].dst) == (OWN_MAC, "33:33:00:00:00:01", "ff02::1")
    advertisement = reply[ICMPv6ND_NA]
    assert (advertisement.tgt, advertisement.S, advertisement.O) == (VIP6, 0, 1)


@pytest.mark.parametrize("claimed", [VIP4, ELSEWHERE4])
def test_an_arp_reply_from_a_vip_to_this_node_is_reported(claimed: str) -> None:
    packet = request("192.0.2.50", op=2, to=OWN_MAC, ip=claimed, sender=STRANGER)
    assert respond_arp(bytes(packet), tables()) == UsedByOther(
        packed(claimed), packed(STRANGER), Use.ANSWERED
    )
    own = request("192.0.2.50", op=2, to=OWN_MAC, ip=claimed, sender=OWN_MAC2)
    assert respond_arp(bytes(own), tables()) is Drop.OWN


@pytest.mark.parametrize("target", [VIP6, ELSEWHERE6])
def test_an_advertisement_to_this_node_alone_is_a_reply(target: str) -> None:
    heard = UsedByOther(packed(target), packed(STRANGER), Use.ANSWERED)
    assert respond_ndp(bytes(advertise(target, to=OWN_MAC)), tables()) == heard


def test_another_host_that_probes_for_the_same_address_is_reported() -> None:
    """RFC 5227 section 2.1.1 and RFC 4862 section 5.4.3."""
    probing = tables()
    probing.probed = frozenset({packed(UNKNOWN4), packed(UNKNOWN6)})  # this node probes for them
    arp_probe = request(UNKNOWN4, ip="0.0.0.0", sender=STRANGER)
    assert respond_arp(bytes(arp_probe), probing) == UsedByOther(
        packed(UNKNOWN4), packed(STRANGER), Use.PROBED
    )
    ndp_probe = solicit(
        UNKNOWN6,
        source="::",
        option=False,
        destination="ff02::1:ff01:3",
        to="33:33:ff:01:00:03",
        sender=STRANGER,
    )
    assert respond_ndp(bytes(ndp_probe), probing) == UsedByOther(
        packed(UNKNOWN6), packed(STRANGER), Use.PROBED
    )
    own = request(UNKNOWN4, ip="0.0.0.0", sender=OWN_MAC2)
    assert respond_arp(bytes(own), probing) is Drop.OWN
    assert respond_arp(bytes(request(UNKNOWN4)), probing) is Drop.ANNOUNCE_IP, "a host that wants to reach it"


HANDLERS: list[Callable[[bytes, ReplyTables], Response]] = [respond_arp, respond_ndp]
SEEDS = [request(), request(op=2, ip=VIP4), solicit(), solicit(to=OWN_MAC, destination=VIP6), advertise()]


@given(st.binary(max_size=1514))
def test_no_frame_causes_an_exception(frame: bytes) -> None:
    for handle in HANDLERS:
        assert isinstance(handle(frame, tables()), Drop | Reply | UsedByOther)


@given(st.sampled_from(SEEDS), st.integers(0, 2**32))
def test_a_damaged_frame_causes_no_exception_and_no_wrong_reply(packet: Packet, seed: int) -> None:
    rng = random.Random(seed)
    frame = bytearray(bytes(packet))
    for _ in range(rng.randrange(4)):
        frame[rng.randrange(len(frame))] = rng.randrange(256)
    for handle in HANDLERS:
        outcome = handle(bytes(frame[: rng.choice([len(frame), rng.randrange(len(frame))])]), tables())
        assert isinstance(outcome, Drop | Reply | UsedByOther)
        if isinstance(outcome, Reply):
            assert outcome.address in (packed(VIP4), packed(VIP6))
