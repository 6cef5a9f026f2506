"""Captures frames at a port of the lab's switch, for the packet trace that `crier demo` shows of a failover.

The filter is written by hand, because compiling an expression needs libpcap, which a minimal system lacks.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from crier.net import bpf
from crier.net.bpf import EQUAL, LOAD_BYTE, LOAD_HALF, LOAD_WORD, Instruction
from lab.frames import ARP_SOURCE_MAC, ETH_ARP, ETH_IPV6, mac_bytes
from lab.host import netns

RECEIVE_BUFFER: Final = 1 << 20
"""Bytes that the kernel keeps for each port.  That is enough for the first seconds."""
_MAX_FRAME_SIZE: Final = 65535
_ETH_P_ALL: Final = 0x0003
_ETH_IPV4: Final = 0x0800
_SO_TIMESTAMPNS: Final = 35
_TIMESPEC: Final = struct.Struct("@ll")

# Offsets from the start of an Ethernet frame
_DESTINATION_MAC, _SOURCE_MAC, _ETHERTYPE, _IPV6_NEXT_HEADER, _IPV4_PROTOCOL = 0, 6, 12, 20, 23


def build_filter(host_mac: str, failing_mac: str) -> bytes:
    """Return a classic BPF program for the port of a host.  It accepts only ARP, ICMP, ICMPv6 and UDP.

    A frame is captured once, at the port of its sender.  The failing node's frames are captured at the port
    of their receiver instead, because a cut cable lets none through.
    """
    blocks: dict[str, list[Instruction]] = {
        "from host": _match_mac(_SOURCE_MAC, host_mac, "ethertype", "from failing node"),
        "from failing node": _match_mac(_SOURCE_MAC, failing_mac, "to host", "drop"),
        "to host": _match_mac(_DESTINATION_MAC, host_mac, "ethertype", "to ARP prober"),
        "to ARP prober": _match_mac(_DESTINATION_MAC, ARP_SOURCE_MAC, "ethertype", "drop"),
        "ethertype": [
            (LOAD_HALF, _ETHERTYPE, None, None),
            (EQUAL, ETH_ARP, "take", None),
            (EQUAL, _ETH_IPV4, "IPv4", None),
            (EQUAL, ETH_IPV6, "IPv6", "drop"),
        ],
        "IPv4": _match_udp_or(socket.IPPROTO_ICMP, _IPV4_PROTOCOL),
        "IPv6": _match_udp_or(socket.IPPROTO_ICMPV6, _IPV6_NEXT_HEADER),
    }
    code: list[Instruction] = []
    labels: dict[str, int] = {}
    for label, block in blocks.items():
        labels[label] = len(code)
        code += block
    return bpf.assemble(code, labels)


def _match_mac(offset: int, mac: str, if_equal: str, otherwise: str) -> list[Instruction]:
    first_word, last_half = struct.unpack("!IH", mac_bytes(mac))
    return [
        (LOAD_WORD, offset, None, None),
        (EQUAL, first_word, None, otherwise),
        (LOAD_HALF, offset + 4, None, None),
        (EQUAL, last_half, if_equal, otherwise),
    ]


def _match_udp_or(protocol: int, offset: int) -> list[Instruction]:
    return [
        (LOAD_BYTE, offset, None, None),
        (EQUAL, socket.IPPROTO_UDP, "take", None),
        (EQUAL, protocol, "take", "drop"),
    ]


def start(port: str, program: bytes) -> socket.socket:
    """Open a socket in which the kernel queues the frames of both directions that `program` accepts."""
    sock = bpf.open_socket(port, _ETH_P_ALL, program)
    sock.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
    netns.set_receive_buffer(sock, RECEIVE_BUFFER)
    return sock


def finish(sock: socket.socket) -> Iterator[tuple[float, bytes]]:
    """Yield each queued frame with its time in seconds since the epoch, and close the socket."""
    with sock, suppress(BlockingIOError):
        netns.set_receive_buffer(sock, 0)  # no further frames fit in
        while True:
            frame, ((_, _, timestamp),), _, _ = sock.recvmsg(
                _MAX_FRAME_SIZE, socket.CMSG_SPACE(_TIMESPEC.size)
            )
            seconds, nanoseconds = _TIMESPEC.unpack(timestamp)
            yield seconds + nanoseconds / 1e9, frame
