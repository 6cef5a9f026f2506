"""The sets and counters of the rules: their keys, limits and times."""

from __future__ import annotations

import functools
import hashlib
import socket
import struct
import sys
from dataclasses import dataclass
from typing import Final, TypeAlias

from crier.net.nftables import (
    INTERFACE,
    IPV4_ADDRESS,
    IPV6_ADDRESS,
    MAC,
    MARK,
    PORT,
    PROTOCOL,
    Elements,
    Set,
    Type,
)

Contents: TypeAlias = dict[str, Elements]
"""The elements of several sets, by their names."""

LIMITS: Final = {
    "mine": 1 << 20,
    "opening": 1 << 18,
    "closing": 1 << 18,
    "moved": 1 << 20,
    "streams": 1 << 18,
    "clients": 1 << 18,
    "fragments": 1 << 18,
}
"""Largest number of elements of each set that packets fill, for each IP version.  One takes 130 bytes."""
COUNTERS: Final = ("questions", "not-asked", *(f"{name}-full" for name in LIMITS))

NODE: Final = MAC
"""The type of `node_id`, and of the number of a table of shares."""
PROTOCOLS: Final = {"TCP": 6, "UDP": 17, "SCTP": 132}


@dataclass(frozen=True)
class Family:
    """The properties of one IP version."""

    name: str
    address: Type
    ether_type: bytes
    ttl: int
    """Offset of the TTL or hop limit in the header; `source`, `target`: those of the addresses."""
    source: int
    target: int
    icmp: int
    """Protocol number of ICMP."""

    @property
    def length(self) -> int:
        """Length of an address in bytes; `words`: in registers."""
        return self.address.size

    @property
    def words(self) -> int:
        return self.address.size // 4


IPV4: Final = Family("4", IPV4_ADDRESS, b"\x08\x00", 8, 12, 16, 1)
IPV6: Final = Family("6", IPV6_ADDRESS, b"\x86\xdd", 7, 8, 24, 58)
FAMILIES: Final = (IPV4, IPV6)


def _sets_of(family: Family) -> tuple[Set, ...]:
    address, port = family.address, (family.address, PORT, PROTOCOL)
    flow = (address, PORT, *port)

    def written(name: str, key: tuple[Type, ...], *value: Type) -> Set:
        return Set(name + family.name, key, value)

    def filled(name: str, key: tuple[Type, ...], *value: Type, sweep: int = 1) -> Set:
        return Set(name + family.name, key, value, LIMITS.get(name, 1 << 16), dynamic=True, sweep=sweep)

    return (
        written("vips", (address,)),
        written("pinged", (address,)),  # the VIPs with a ready endpoint
        written("former", (address,), NODE),  # in large clusters: the last other node that had the VIP
        filled("opening", flow),  # this node has got the first packet of a connection,
        filled("mine", flow, sweep=10),  # a second one,
        filled("closing", flow, sweep=5),  # and the client's FIN
        filled("moved", flow, MAC, sweep=5),  # the node that was asked last for a flow
        filled("fragments", (address, address, MARK), MAC),  # the node that got the first fragment
        # only with --balance:
        written("spread", port),
        written("services", port, NODE),  # the table of shares of each port,
        written("sticky", port, NODE),  # or here, with sessionAffinity
        written("gone", port),  # the ports that need an endpoint on this node, and have none
        filled("clients", (address, *port), NODE, sweep=10),  # the node of each client of a sticky port
        filled("streams", flow, sweep=5),  # the UDP flows that this node serves
        filled("busy", port),  # the UDP ports that get too many new flows to search for each
    )


SETS: Final = (
    Set("lease", (INTERFACE,), expires=True),  # the interfaces on which the rules work
    Set("own", (INTERFACE,), (MAC,)),
    Set("members", (MAC,)),  # all MAC addresses of other speakers' nodes
    Set("macs", (INTERFACE, NODE), (MAC,)),  # this node, and the others that are not dead
    Set("peers", (INTERFACE, MAC)),  # the same without this node
    Set("answers", (INTERFACE, MAC)),  # and without the silent ones
    Set("next", (INTERFACE, MAC), (MAC,)),  # whom to ask after each node; the first comes after this one
    Set("heard", (MARK,), size=4096, dynamic=True),  # the numbers of the answered tests
    Set("doubt", (INTERFACE,), size=1024, dynamic=True),  # a set was full, so connections may be missing
    Set("needed", (INTERFACE,), size=1024, dynamic=True),  # see `Rules.needed_for`
    # only with --balance:
    Set("ready", (INTERFACE, NODE)),  # the nodes that can get new flows now
    Set("first", (NODE, MARK), (NODE,)),  # for each table of shares and hash, the node
    Set("second", (NODE, MARK), (NODE,)),  # and the one that gets its flows if it is not ready
    Set("sharing", (NODE, NODE)),  # the nodes in each table of a sticky port
    Set("began", (MAC,), counted=True),
    Set("packets", (MAC,), counted=True),
    *(made for family in FAMILIES for made in _sets_of(family)),
)


@functools.lru_cache(maxsize=8192)
def node_id(name: str) -> bytes:
    """Return the six bytes that stand for a node in the sets."""
    return hashlib.blake2b(name.encode("utf-8", "surrogateescape"), digest_size=NODE.size).digest()


def number(value: int) -> bytes:
    """Return the index of an interface, or a hash, as a part of a key."""
    return value.to_bytes(4, sys.byteorder)


def on_link(index: int, mac: bytes) -> bytes:
    """Return the key of a MAC address or a `node_id` on an interface."""
    return number(index) + mac + bytes(2)


def pack(address: str) -> tuple[Family, bytes]:
    """Return the IP version and the bytes of an address."""
    if ":" in address:
        return IPV6, socket.inet_pton(socket.AF_INET6, address)
    return IPV4, socket.inet_pton(socket.AF_INET, address)


def port_key(address: bytes, port: int, protocol: int) -> bytes:
    """Return the key of a port of a VIP.  That of a flow begins with the client's address and port."""
    return address + struct.pack("!HxxBxxx", port, protocol)
