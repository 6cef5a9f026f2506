"""Builds packets between the client and a VIP with scapy."""

from __future__ import annotations

import itertools

import pytest
from scapy.layers.inet import ICMP, IP, TCP
from scapy.layers.inet6 import ICMPv6EchoReply, ICMPv6EchoRequest, ICMPv6PacketTooBig, IPv6

from tests.speaker.features.persistence.programs import PORT, VIPS

both_versions = pytest.mark.parametrize("vip", VIPS)
PORTS = itertools.count(1100)
"""Source ports that no test has used yet."""


def ip_to(vip, ttl=64):
    ttl = int(ttl)
    return IPv6(src="fd77::1", dst=vip, hlim=ttl) if ":" in vip else IP(src="10.77.0.1", dst=vip, ttl=ttl)


def ip_from(vip, ttl=64):
    header = ip_to(vip, ttl)
    header.src, header.dst = header.dst, header.src
    return header


def stray_segment(vip, flags="A", ttl=64, port=None):
    """Return a segment of a connection that no node has."""
    return ip_to(vip, ttl) / TCP(sport=port or next(PORTS), dport=PORT, flags=flags, seq=5, ack=7)


def too_big(vip, port):
    """Return the error with which a router says that a packet of a connection is too large."""
    error = ICMPv6PacketTooBig(mtu=1400) if ":" in vip else ICMP(type=3, code=4, nexthopmtu=1400)
    return ip_to(vip) / error / bytes(ip_from(vip) / TCP(sport=PORT, dport=port))


def echo(vip, number=1, *, reply=False):
    if ":" in vip:
        return (ICMPv6EchoReply if reply else ICMPv6EchoRequest)(seq=number, data=b"crier")
    return ICMP(type=0 if reply else 8, seq=number) / b"crier"
