"""Encodes and sends the frames with which connection persistence tests its paths to other nodes.

A BPF program forwards a VIP's packets to the peer that has their connection, and with `--balance` also new
connections.  A *path* is their way from an interface of this node to a peer's MAC address.

There are two tests: a frame for the path itself, which the peer's BPF program returns, and with `--balance` a
SYN for a Service, which the peer's kernel accepts.  The frame's TTL, a `Signal`, tells the peer's program
what to do: TEST means return it, as TESTED.  The local BPF program records the replies.

A `Probe` describes one test (without a `port`: of the path).  The reply has its number as TCP acknowledgment.
"""

from __future__ import annotations

import fcntl
import socket
import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from crier.net.packets import RST, SYN, Segment, ip_to_bytes
from speaker.features.persistence.kernel.layout import Bound, Signal
from speaker.features.persistence.paths import Probe
from speaker.ipc.messages import InterfaceAddress

SOURCE: Final = socket.inet_aton("192.0.0.8")
"""The address for senders without one (RFC 7600)."""
TARGET: Final = socket.inet_aton("198.51.100.0")
"""The BPF program treats it as a VIP, so paths are known before any Service.  No host has it (RFC 5737)."""
_DISCARD: Final = 9
"""The TCP port of the discard service."""
_ETHER_TYPES: Final = {4: b"\x08\x00", 16: b"\x86\xdd"}
"""By the length of an address."""
_SIOCGIFMTU: Final = 0x8921
_MTU_REQUEST: Final = struct.Struct("16si20x")
"""`struct ifreq`, with the name of an interface and its MTU."""


def find_source(addresses: Sequence[InterfaceAddress], interface: str, vip: str) -> bytes:
    """Return an address of this node from which to connect to a VIP, if possible on the interface; or b""."""
    fitting = [each for each in addresses if (":" in each.address) == (":" in vip)]
    best = next((each for each in fitting if each.interface == interface), fitting[0] if fitting else None)
    return b"" if best is None else ip_to_bytes(best.address)


def encode(probe: Probe, addresses: Sequence[InterfaceAddress], *, ends: bool = False) -> tuple[bytes, bytes]:
    """Return the EtherType and the packet of a test.  `ends`: the reset after an accepted SYN.

    The connection is never complete, so the pod's server does not see it.  The test of a path is a reset,
    because no host replies to one.
    """
    if probe.port is None:
        return _ETHER_TYPES[4], _encode_reset(probe.number, Signal.TEST)
    vip = ip_to_bytes(probe.port.address)
    source = find_source(addresses, probe.link.name, probe.port.address) or bytes(len(vip))
    # The SYN-ACK acknowledges the SYN's sequence number plus one, which is the test's number.
    flags, sequence = (RST, probe.number) if ends else (SYN, probe.number - 1)
    segment = Segment(source, vip, _choose_port(probe.number), probe.port.port, flags, sequence)
    # TAKE tells the peer's program to give the packet to its own kernel.
    return _ETHER_TYPES[len(vip)], segment.encode(Signal.TAKE)


def encode_own_test(mac: bytes, number: int) -> bytes:
    """Return a fake reply to a test.  Injected on an interface, it tests that the BPF program sees it."""
    return mac + mac + _ETHER_TYPES[4] + _encode_reset(number, Signal.TESTED)


def _encode_reset(number: int, signal: Signal) -> bytes:
    # The last two fields are the sequence number and the acknowledgment number.
    return Segment(SOURCE, TARGET, _choose_port(number), _DISCARD, RST, 0, number).encode(signal)


def _choose_port(number: int) -> int:
    """Return a test's source port: one of the 256 highest."""
    return Bound.TEST_PORTS + number % 256


class ProbeSocket:
    """The packet socket that sends the test frames to other nodes."""

    def __init__(self) -> None:
        """Open a socket that receives nothing.  Raises OSError without the capability NET_RAW."""
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, 0)

    def close(self) -> None:
        self._socket.close()

    def send(self, probe: Probe, addresses: Sequence[InterfaceAddress], *, ends: bool = False) -> None:
        kind, packet = encode(probe, addresses, ends=ends)
        with suppress(OSError):  # the test is repeated
            if probe.port is not None and not ends:
                # A node that would lose a client's large packets must get no new connections.
                packet = packet.ljust(self._read_mtu(probe.link.name), b"\0")
            self._socket.sendto(packet, (probe.link.name, int.from_bytes(kind), 0, 0, probe.mac))

    def _read_mtu(self, interface: str) -> int:
        result = fcntl.ioctl(self._socket, _SIOCGIFMTU, _MTU_REQUEST.pack(interface.encode(), 0))
        return int(_MTU_REQUEST.unpack(result)[1])
