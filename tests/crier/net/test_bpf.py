"""Tests that the classic BPF filter of the packet sockets passes frames about VIPs, and few others.

To stay short, the filter compares only the last 32 bits of an address with a few ranges, which consist of
*blocks* of 8 addresses.  `lan` connects network namespaces by a bridge.  `bpf.block` returns the number of an
address's block, and `bpf.ranges` covers blocks with at most `MAX_RANGES` ranges.  A filter passes ARP and NDP
whose target or sender is in a range.
"""

from __future__ import annotations

import itertools
import random
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, IPv6Address

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptSrcLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether

from crier.net import bpf
from crier.net.ethernet import ETH_P_ARP, ETH_P_IP, ETH_P_IPV6
from crier.net.packets import ip_to_bytes
from tests.speaker.lan import lan
from tests.tools.waiting import PATIENCE

SENDER_MAC = "02:00:00:00:00:09"
"""The source of all frames.  Scapy's default is a MAC of this machine, or zeros, which a bridge drops."""
OURS4 = ["10.77.0.100", "10.77.0.103", "192.0.2.1", "255.255.255.255"]  # the VIPs
OURS6 = ["2001:db8::1", "fe80::ffff:ffff"]


@given(st.sets(st.integers(0, 2**29 - 1), max_size=100))  # 2**32 addresses are 2**29 blocks
def test_few_separate_ranges_cover_all_blocks(blocks: set[int]) -> None:
    ranges = bpf.ranges(blocks)
    assert all(
        any(first <= n * bpf.BLOCK and n * bpf.BLOCK + 7 <= last for first, last in ranges) for n in blocks
    )
    assert all(first // bpf.BLOCK in blocks and last // bpf.BLOCK in blocks for first, last in ranges), (
        "no wider than needed"
    )
    assert all(last + 1 < first for (_, last), (first, _) in itertools.pairwise(ranges))
    apart = sum(n - 1 not in blocks for n in blocks)  # the number of runs of adjacent blocks
    assert len(ranges) == min(apart, bpf.MAX_RANGES)


@given(st.binary(min_size=16, max_size=16))
def test_an_address_is_in_its_block(address: bytes) -> None:
    for octets in (address, address[:4]):
        first = bpf.block(octets) * bpf.BLOCK
        assert first <= int.from_bytes(octets[-4:], "big") < first + bpf.BLOCK


@pytest.mark.netns
def test_the_kernel_drops_frames_about_other_addresses() -> None:
    """Run the filters on a real interface, whose index they take.  `ranges4` gives the longest program."""
    rng = random.Random(7)
    many = [str(IPv4Address(rng.randrange(2**32))) for _ in range(100)]
    ranges4 = bpf.ranges({bpf.block(ip_to_bytes(text)) for text in [*OURS4, *many]})
    assert len(ranges4) == bpf.MAX_RANGES
    narrow4 = bpf.ranges({bpf.block(ip_to_bytes(text)) for text in OURS4})
    ranges6 = bpf.ranges({bpf.block(ip_to_bytes(text)) for text in OURS6})

    def arp_frame(target: str, sender: str = "10.9.9.9", op: int = 1) -> bytes:
        return bytes(Ether(src=SENDER_MAC, dst="ff:ff:ff:ff:ff:ff") / ARP(op=op, psrc=sender, pdst=target))

    def solicitation(target: str, source: str = "fe80::9") -> bytes:
        options = ICMPv6NDOptSrcLLAddr(lladdr="02:00:00:00:00:09")
        group = "33:33:00:00:00:01"
        return bytes(
            Ether(src=SENDER_MAC, dst=group)
            / IPv6(src=source, dst="ff02::1", hlim=255)
            / ICMPv6ND_NS(tgt=target)
            / options
        )

    def advertisement(target: str) -> bytes:
        group = "33:33:00:00:00:01"
        return bytes(
            Ether(src=SENDER_MAC, dst=group)
            / IPv6(src="fe80::9", dst="ff02::1", hlim=255)
            / ICMPv6ND_NA(tgt=target)
        )

    wanted4 = [
        *(arp_frame(text) for text in OURS4),
        arp_frame("10.9.9.8", sender="10.77.0.103", op=2),  # another host claims a VIP
        arp_frame("192.0.2.1", sender="0.0.0.0"),  # a probe
    ]
    foreign4 = [
        arp_frame("0.0.0.0"),  # a request, so no reply to a probe
        arp_frame("10.77.0.90"),  # the block of .100 and .103 is .96 to .103
        arp_frame("10.77.0.112"),
        arp_frame("192.0.2.8"),  # the first address after the block of 192.0.2.1
        arp_frame("192.0.2.1", op=3),  # neither a request nor a reply
        arp_frame("192.0.2.1")[:40],  # cut within the target address
    ]
    probe_reply = arp_frame("0.0.0.0", op=2)  # from any host
    wanted6 = [kind(text) for text in OURS6 for kind in (solicitation, advertisement)]
    wanted6.append(solicitation("2001:db8::8", source="2001:db8::1"))
    foreign6 = [
        solicitation("2001:db8::8"),
        advertisement("2001:db8::ff00:1"),
        solicitation("2001:db8::1")[:70],  # cut within the target address
    ]
    with lan(["client", "a"]) as (client, a):
        index = int(a.run("cat", "/sys/class/net/eth0/ifindex"))
        for protocol, program, wanted, foreign in (
            (ETH_P_ARP, bpf.arp(index, narrow4), wanted4, [*foreign4, probe_reply]),
            (ETH_P_ARP, bpf.arp(index, ranges4), wanted4, []),  # wide: others may pass
            (ETH_P_ARP, bpf.arp(index, ()), [], [*wanted4, *foreign4]),
            (ETH_P_IPV6, bpf.neighbour_discovery(index, ranges6), wanted6, foreign6),
            (ETH_P_IPV6, bpf.neighbour_discovery(index, ()), [], [*wanted6, *foreign6]),
        ):
            check_filter(client, a, protocol, program, wanted=wanted, foreign=foreign)


def check_filter(sender, receiver, protocol: int, program: bytes, *, wanted, foreign) -> None:
    """Send all frames, and check that exactly the `wanted` ones pass the filter."""
    with receiver.packet_socket(protocol=protocol) as heard, sender.packet_socket() as sock:
        bpf.attach(heard, program)
        heard.setblocking(False)
        with suppress(BlockingIOError):
            while True:  # what came before the program was there
                heard.recv(2048)
        heard.settimeout(PATIENCE)
        for frame in [*foreign, *wanted]:
            sock.send(frame)
        assert [heard.recv(2048) for _ in wanted] == wanted
        heard.setblocking(False)
        with pytest.raises(BlockingIOError):
            heard.recv(2048)


@pytest.mark.netns
def test_of_the_packets_to_a_vip_only_syns_and_datagrams_are_attempts() -> None:
    """`attempts_to` passes packets that may open a connection: no later fragments or extension headers."""
    with lan(["client", "a"]) as (client, a):
        index = int(a.run("cat", "/sys/class/net/eth0/ifindex"))
        ether = Ether(src=SENDER_MAC, dst=a.mac())
        for version, protocol, ours, other, unusual in (
            (4, ETH_P_IP, OURS4[0], "10.77.0.90", IP(src="10.9.9.9", dst=OURS4[0], frag=1) / UDP()),
            (6, ETH_P_IPV6, OURS6[0], "2001:db8::8", IPv6(src="fe80::9", dst=OURS6[0], nh=0) / TCP()),
        ):
            ip = partial(IP, src="10.9.9.9") if version == 4 else partial(IPv6, src="fe80::9")
            wanted = [ip(dst=ours) / each for each in (TCP(flags="S"), TCP(flags="SEC"), UDP())]
            foreign = [ip(dst=ours) / TCP(flags=flags) for flags in ("SA", "A", "R")]
            foreign += [ip(dst=other) / TCP(flags="S"), ip(dst=other) / UDP(), unusual]
            program = bpf.attempts_to(index, version, bpf.ranges({bpf.block(ip_to_bytes(ours))}))
            wanted, foreign = ([bytes(ether / each) for each in packets] for packets in (wanted, foreign))
            check_filter(client, a, protocol, program, wanted=wanted, foreign=foreign)


def test_the_last_32_bits_of_an_ipv6_address_select_its_block() -> None:
    assert bpf.block(IPv6Address("2001:db8::1").packed) == bpf.block(IPv6Address("fe80::1").packed)
