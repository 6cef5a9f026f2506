"""Reads from the kernel's connection tracking which flows this node serves.

pyroute2 decodes a few thousand entries a second, and a node may have a million.  So this reader skips those
of other addresses without decoding them.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from crier.net import netlink
from speaker.features.persistence.kernel.keys import IPV4_PREFIX, PROTOCOLS, widen
from speaker.features.persistence.kernel.layout import FlowKey

_GET: Final = 1 << 8 | 1
"""linux/netfilter/nfnetlink_conntrack.h: IPCTNL_MSG_CT_GET of the subsystem for connection tracking."""
_HEADER: Final = struct.Struct("!BxH")
_TUPLE, _ADDRESSES, _PORTS, _TIMEOUT_LEFT = 1, 1, 2, 7
_PROTOCOL, _SOURCE_PORT, _TARGET_PORT = 1, 2, 3
_IPV4_PAIR, _IPV6_PAIR = (1, 2), (3, 4)
"""CTA_IP_V4_SRC and CTA_IP_V4_DST, and the same for IPv6."""
_ATTRIBUTE: Final = 4
"""Length of the header of an attribute."""
_NESTED: Final = 0x8000
_TYPE_BITS: Final = 0x3FFF
_CLOSED: Final = 120
"""A TCP connection that connection tracking forgets within so many seconds has ended, or has just begun."""
MAX_READ: Final = 1 << 22
"""Largest number of entries that are read for each IP version."""
_TIMEOUT: Final = 5.0
_OPEN_TIME: Final = Path("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established")
_DAY: Final = 86400


class Tracked(NamedTuple):
    key: FlowKey
    seconds_left: int


def read_open_time() -> int:
    """Return the seconds for which an idle TCP connection is tracked.  kube-proxy sets a day."""
    with suppress(OSError, ValueError):
        return max(1, int(_OPEN_TIME.read_bytes()))
    return _DAY


def find_flows(vips: Collection[bytes]) -> Iterator[Tracked]:
    """Yield the open flows to these addresses; none without connection tracking."""
    for family, length in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        # The first attribute has the addresses.
        start = _HEADER.size + 4 * _ATTRIBUTE + length
        with suppress(OSError, netlink.BadNetlink, struct.error):
            for body in islice(dump(family), MAX_READ):
                if widen(body[start : start + length]) in vips and (tracked := _decode(body)):
                    yield tracked


def is_tracked(sent: FlowKey) -> bool:
    """Return whether conntrack knows a packet that has left from `client` to `vip`.  Raises OSError.

    With or without NAT, the reverse of the packet is one of the two tuples of its entry.
    """
    is_ipv4, attribute = sent.client.startswith(IPV4_PREFIX), netlink.encode_attribute
    family, size, source, target = (
        (socket.AF_INET, 4, *_IPV4_PAIR) if is_ipv4 else (socket.AF_INET6, 16, *_IPV6_PAIR)
    )
    addresses = attribute(source, sent.vip[-size:]) + attribute(target, sent.client[-size:])
    ports = attribute(_PROTOCOL, bytes([sent.protocol]))
    ports += attribute(_SOURCE_PORT, sent.vip_port) + attribute(_TARGET_PORT, sent.client_port)
    reverse = attribute(_ADDRESSES | _NESTED, addresses) + attribute(_PORTS | _NESTED, ports)
    request = _HEADER.pack(family, 0) + attribute(_TUPLE | _NESTED, reverse)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netlink.NETFILTER) as sock:
        try:
            netlink.confirm(sock, netlink.encode(_GET, netlink.ACK, request))
        except FileNotFoundError:
            return False
    return True


def dump(family: int, selection: bytes = b"") -> Iterator[bytes]:
    """Yield each entry of one IP version that fits the attributes in `selection`.  Raises OSError."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netlink.NETFILTER) as sock:
        sock.settimeout(_TIMEOUT)
        sock.send(netlink.encode(_GET, netlink.DUMP, _HEADER.pack(family, 0) + selection))
        while True:
            for message in netlink.messages(sock.recv(1 << 18)):
                if message.kind == netlink.DONE:
                    return
                if message.kind == netlink.ERROR:
                    raise netlink.read_error(message)
                yield message.body


def read_attributes(data: bytes) -> dict[int, bytes]:
    return {kind & _TYPE_BITS: value for kind, value in netlink.attributes(data)}


def _decode(body: bytes) -> Tracked | None:
    """Return None for a connection that has ended, and for a protocol without flows."""
    properties = read_attributes(body[_HEADER.size :])
    parts = read_attributes(properties.get(_TUPLE, b""))
    addresses = read_attributes(parts.get(_ADDRESSES, b""))
    ports = read_attributes(parts.get(_PORTS, b""))
    if len(addresses) < 2 or not {_PROTOCOL, _SOURCE_PORT, _TARGET_PORT} <= ports.keys():
        return None
    protocol = int.from_bytes(ports[_PROTOCOL])
    seconds_left = int.from_bytes(properties.get(_TIMEOUT_LEFT, b""))
    if protocol not in PROTOCOLS.values() or (protocol == PROTOCOLS["TCP"] and seconds_left <= _CLOSED):
        return None
    client, vip = (widen(addresses[kind]) for kind in sorted(addresses)[:2])
    return Tracked(FlowKey(client, vip, ports[_SOURCE_PORT], ports[_TARGET_PORT], protocol), seconds_left)
