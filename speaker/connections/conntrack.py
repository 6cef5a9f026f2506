"""Reads from the kernel's connection tracking which connections this node serves, and for how long."""

from __future__ import annotations

import socket
import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from crier.net import netlink
from crier.net.nftables import NETLINK_NETFILTER, decode_attributes
from speaker.connections.sets import IPV4, Family, port_key

_GET: Final = 1 << 8 | 1
"""linux/netfilter/nfnetlink_conntrack.h: IPCTNL_MSG_CT_GET of the subsystem for connection tracking."""
_HEADER: Final = struct.Struct("!BxH")
_TUPLE, _ADDRESSES, _PORTS, _TIMEOUT_LEFT = 1, 1, 2, 7
_TCP, _SCTP = b"\x06", b"\x84"
_CLOSED: Final = 120
"""A TCP connection that connection tracking forgets within so many seconds has ended, or has just begun."""
MAX_READ: Final = 1 << 20
"""Largest number of connections that are read."""
_TIMEOUT: Final = 5.0
_ATTRIBUTE: Final = 4
"""Length of the header of an attribute."""
_OPEN_TIME: Final = Path("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established")
_BRIDGE_FILTER: Final = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")
_DAY: Final = 86400


def read_open_time() -> int:
    """Return the seconds for which an idle TCP connection is tracked.  kube-proxy sets a day."""
    with suppress(OSError, ValueError):
        return max(1, int(_OPEN_TIME.read_bytes()))
    return _DAY


def comes_first(is_bridge: bool) -> bool:
    """Return whether kube-proxy changes the packets of an interface before the rules see them."""
    with suppress(OSError):
        return is_bridge and _BRIDGE_FILTER.read_bytes().strip() != b"0"
    return False


def find_connections(family: Family, vips: Collection[bytes], limit: int) -> list[bytes]:
    """Return the keys of at most `limit` connections to these addresses; none without connection tracking."""
    found: list[bytes] = []
    with suppress(OSError, netlink.BadNetlink, struct.error):
        found += islice(_read(family, vips), limit if vips else 0)
    return found


def _read(family: Family, vips: Collection[bytes]) -> Iterator[bytes]:
    """Yield the key of each open connection to these addresses.  Raises OSError."""
    number = socket.AF_INET if family is IPV4 else socket.AF_INET6
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as sock:
        sock.settimeout(_TIMEOUT)
        sock.send(netlink.encode(_GET, netlink.DUMP, _HEADER.pack(number, 0)))
        read = 0
        while read < MAX_READ:
            for message in netlink.messages(sock.recv(1 << 18)):
                if message.kind in (netlink.DONE, netlink.ERROR):
                    return
                read += 1
                # The first attribute has the addresses.  There can be many connections for others.
                target = _HEADER.size + 4 * _ATTRIBUTE + family.length
                if message.body[target : target + family.length] in vips and (key := _decode(message.body)):
                    yield key


def _decode(body: bytes) -> bytes:
    """Return the key of a connection, or b"" if it has ended, or is neither TCP nor SCTP."""
    properties = decode_attributes(body[_HEADER.size :])
    parts = decode_attributes(properties.get(_TUPLE, b""))
    addresses = decode_attributes(parts.get(_ADDRESSES, b""))
    ports = decode_attributes(parts.get(_PORTS, b""))
    if len(addresses) < 2 or not {1, 2, 3} <= ports.keys() or ports[1] not in (_TCP, _SCTP):
        return b""
    if ports[1] == _TCP and int.from_bytes(properties.get(_TIMEOUT_LEFT, b"")) <= _CLOSED:
        return b""
    source, target = (addresses[kind] for kind in sorted(addresses)[:2])
    return source + ports[2] + bytes(2) + port_key(target, int.from_bytes(ports[3]), ports[1][0])
