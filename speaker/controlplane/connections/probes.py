"""Sends the frames that test the paths to other nodes.  The rules note the answers in the set `heard`."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from crier.net.packets import RST, SYN, Segment
from speaker.connections.ruleset import TEST_PORTS, Signal
from speaker.connections.sets import IPV4, pack
from speaker.controlplane.connections.paths import Probe
from speaker.ipc.messages import InterfaceAddress

SOURCE: Final = socket.inet_aton("192.0.0.8")
"""The address for senders without one (RFC 7600)."""
TARGET: Final = socket.inet_aton("198.51.100.0")
"""The rules treat it as a VIP, so paths are known before there is a Service.  No host has it (RFC 5737)."""
_DISCARD: Final = 9


def find_source(addresses: Sequence[InterfaceAddress], interface: str, vip: str) -> bytes:
    """Return an address of this node from which to connect to a VIP, if possible on the interface; or b""."""
    fitting = [each for each in addresses if (":" in each.address) == (":" in vip)]
    best = next((each for each in fitting if each.interface == interface), fitting[0] if fitting else None)
    return b"" if best is None else pack(best.address)[1]


def encode(probe: Probe, addresses: Sequence[InterfaceAddress], *, ends: bool = False) -> tuple[bytes, bytes]:
    """Return the EtherType and the packet of a test.  `ends`: the reset after an accepted SYN.

    The connection is never complete, so the pod's program does not see it.  The test of a path is a reset,
    because no host answers one.
    """
    port = TEST_PORTS + probe.number % 256
    if probe.port is None:
        return IPV4.ether_type, Segment(SOURCE, TARGET, port, _DISCARD, RST, 0, probe.number).encode(
            Signal.TEST
        )
    family, vip = pack(probe.port.address)
    source = find_source(addresses, probe.link.name, probe.port.address) or bytes(family.length)
    flags, sequence = (RST, probe.number) if ends else (SYN, probe.number - 1)
    return family.ether_type, Segment(source, vip, port, probe.port.port, flags, sequence).encode(Signal.TAKE)


class ProbeSocket:
    def __init__(self) -> None:
        """Open a socket that receives nothing.  Raises OSError without the capability NET_RAW."""
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, 0)

    def close(self) -> None:
        self._socket.close()

    def send(self, probe: Probe, addresses: Sequence[InterfaceAddress], *, ends: bool = False) -> None:
        kind, packet = encode(probe, addresses, ends=ends)
        with suppress(OSError):  # the test is repeated
            self._socket.sendto(packet, (probe.link.name, int.from_bytes(kind), 0, 0, probe.mac))
