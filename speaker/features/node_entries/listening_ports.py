"""Finds the TCP and UDP ports on which programs of this node listen, for the node's own addresses.

A Service may get a node's own address, but not with such a port, or it would cut off a program like sshd.
The ports come from /proc (proc_net(5)), because a node may lack the kernel's netlink module for UDP sockets.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from itertools import islice
from pathlib import Path
from typing import Final, TypeAlias

from crier.kube.model.addresses import Address
from crier.kube.model.service import ServicePort
from crier.net.kernel_tables import list_ipv6_only_sockets
from crier.policy.node_entries import WELL_KNOWN_TCP_PORTS

Listener: TypeAlias = tuple[Address, ServicePort]
"""An address of the node, and a port that is open at it."""

HOLD_TIME: Final = 15.0
"""Seconds for which a port counts after a scan has found it.  So one scan during a restart may miss it."""
VITAL_HOLD_TIME: Final = 300.0
"""The same for the ports of SSH, etcd and the like, which no Service may take during a slow restart."""
MAX_SOCKETS: Final = 100_000
"""Limit for the rows that are read of each table."""
_TABLES: Final = Path("/proc/thread-self/net")
_WAITING_STATES: Final = {"TCP": "0A", "UDP": "07"}
"""TCP_LISTEN, and TCP_CLOSE, which a UDP socket has while it is not connected (net/tcp_states.h)."""


def read_listening_ports(addresses: Collection[Address]) -> set[Listener]:
    """Return the open ports at each of these addresses.

    It may take a second, so call it in a thread.  Raises OSError.
    """
    listeners: set[Listener] = set()
    for protocol, number in (("TCP", socket.IPPROTO_TCP), ("UDP", socket.IPPROTO_UDP)):
        sockets = list(_read_table(protocol, protocol.lower()))
        with suppress(FileNotFoundError):  # a kernel without IPv6
            sockets += _read_table(protocol, f"{protocol.lower()}6")
        ipv6_only: set[int] = set()
        with suppress(OSError):  # without the netlink module, each socket at `::` counts for IPv4, too
            ipv6_only = list_ipv6_only_sockets(number)
        for bound, port, inode in sockets:
            versions = (4, 6) if bound.version == 6 and inode not in ipv6_only else (bound.version,)
            listeners.update(
                (address, ServicePort(protocol, port))
                for address in addresses
                if address == bound or (bound.is_unspecified and address.version in versions)
            )
    return listeners


def _read_table(protocol: str, name: str) -> Iterator[tuple[Address, int, int]]:
    """Yield the address, port and inode of each waiting socket."""
    with (_TABLES / name).open(encoding="ascii") as table:
        for row in islice(table, 1, 1 + MAX_SOCKETS):
            _, local, _, state, *_, inode = row.split()[:10]
            if state == _WAITING_STATES[protocol]:
                address, _, port = local.partition(":")
                yield _parse_address(address), int(port, 16), int(inode)
            elif protocol == "TCP":
                return  # the kernel lists the listening sockets before all connections


def _parse_address(text: str) -> Address:
    """Parse an address that the kernel has printed as 32-bit numbers in the byte order of the host."""
    words = (int(text[start : start + 8], 16) for start in range(0, len(text), 8))
    address = ip_address(b"".join(struct.pack("=I", word) for word in words))
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


class ListeningPorts:
    """Decides from a series of scans which ports count as in use.  Does no I/O."""

    def __init__(self, now: float, reported: Collection[Listener] = ()) -> None:
        """Start with the ports that the previous speaker has `reported`.

        After a reboot, their programs may start later than this speaker.
        """
        self._seen_at = dict.fromkeys(reported, now)
        self._previous_scan: Collection[Listener] | None = None

    def update(self, scan: Collection[Listener], now: float) -> frozenset[Listener]:
        """Add the result of a scan, and return the ports that are in use."""
        previous = scan if self._previous_scan is None else self._previous_scan
        self._previous_scan = scan
        # A new port needs two scans.  A UDP client, such as a resolver, looks like a server for a moment.
        # And a pod with hostNetwork listens before its EndpointSlice shows whose port that is.
        self._seen_at |= {
            each: now for each in scan if each in previous or each in self._seen_at or _is_vital(each)
        }
        self._seen_at = {
            each: at
            for each, at in self._seen_at.items()
            if now - at < (VITAL_HOLD_TIME if _is_vital(each) else HOLD_TIME)
        }
        return frozenset(self._seen_at)


def _is_vital(listener: Listener) -> bool:
    _, port = listener
    return port.protocol == "TCP" and port.port in WELL_KNOWN_TCP_PORTS
