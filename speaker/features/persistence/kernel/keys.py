"""Converts addresses and ports to keys for the BPF maps of connection persistence, and back."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from typing import Final, TypeAlias

from crier.net.conntrack import FlowTuple
from crier.net.packets import ip_to_bytes
from speaker.features.persistence.kernel.layout import FlowKey, PortKey

Entries: TypeAlias = Mapping[bytes, bytes]
"""The content of one BPF map: its encoded keys and values."""
Contents: TypeAlias = dict[str, Entries]
"""The entries of several maps, by the names that they have in `bpf/maps.h`."""

PROTOCOLS: Final = {"TCP": 6, "UDP": 17, "SCTP": 132}
IPV4_PREFIX: Final = bytes(10) + b"\xff\xff"
"""The maps have an IPv4 address as ::ffff:a.b.c.d."""


def index_key(value: int) -> bytes:
    """Return the index of an interface, or of an entry in an array, as a key."""
    return value.to_bytes(4, "little")


def to_16_bytes(packed: bytes) -> bytes:
    """Return the 16 bytes that an address of a packet has in the maps."""
    return IPV4_PREFIX + packed if len(packed) == 4 else packed


def flow_key(flow: FlowTuple) -> FlowKey:
    """Return the key of a flow from a client to a VIP."""
    ports = flow.source_port.to_bytes(2), flow.destination_port.to_bytes(2)
    return FlowKey(to_16_bytes(flow.source), to_16_bytes(flow.destination), *ports, flow.protocol)


def address_key(address: str) -> bytes:
    return to_16_bytes(ip_to_bytes(address))


def address_text(key: bytes) -> str:
    if key.startswith(IPV4_PREFIX):
        return socket.inet_ntop(socket.AF_INET, key[len(IPV4_PREFIX) :])
    return socket.inet_ntop(socket.AF_INET6, key)


def port_key(address: str, protocol: str, port: int) -> bytes:
    return PortKey(address_key(address), port.to_bytes(2), PROTOCOLS[protocol]).pack()
