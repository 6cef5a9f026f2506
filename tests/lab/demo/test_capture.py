"""Runs the capture filter in the kernel, on a pair of Unix sockets.

`crier demo` captures at each switch port, here that of `HOST`.  A frame is taken at its sender's port.
Frames of the `FAILING` node are taken at their receiver's, because a cut cable lets none through.
`ARP_SOURCE_MAC` sends the client's ARP requests, so it counts as a receiver, too.
"""

import socket

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP
from scapy.layers.inet6 import ICMPv6ND_NA, IPv6
from scapy.layers.l2 import ARP, Ether

from crier.net import bpf
from lab.demo.capture import build_filter
from lab.frames import ARP_SOURCE_MAC, BROADCAST

HOST, FAILING, OTHER = "02:c7:1e:07:00:01", "02:c7:1e:07:00:02", "06:c7:1e:07:00:01"
IPV4, IPV6 = IP(src="192.0.2.1", dst="192.0.2.2"), IPv6(src="2001:db8::1", dst="2001:db8::2")
QUERY = ARP(hwsrc=HOST, psrc="192.0.2.1", pdst="192.0.2.2")


def is_captured(frame):
    sender, receiver = socket.socketpair(type=socket.SOCK_DGRAM)
    with sender, receiver:
        bpf.attach(receiver, build_filter(HOST, FAILING))
        sender.send(bytes(frame))
        try:
            return receiver.recv(2000, socket.MSG_DONTWAIT) == bytes(frame)
        except BlockingIOError:
            return False


def test_arp_icmp_and_udp_are_captured_and_tcp_is_not():
    ether = Ether(src=HOST, dst=OTHER)
    wanted = [QUERY, IPV4 / ICMP(), IPV4 / UDP(), IPV6 / ICMPv6ND_NA(), IPV6 / UDP()]
    assert all(is_captured(ether / packet) for packet in wanted)
    assert not any(is_captured(ether / header / TCP()) for header in (IPV4, IPV6))


@pytest.mark.parametrize(
    ("source", "destination", "expected"),
    [
        (HOST, BROADCAST, True),
        (FAILING, HOST, True),
        (FAILING, ARP_SOURCE_MAC, True),
        (FAILING, BROADCAST, False),
        (OTHER, HOST, False),
    ],
)
def test_each_frame_is_captured_at_one_port(source, destination, expected):
    assert is_captured(Ether(src=source, dst=destination) / QUERY) is expected
