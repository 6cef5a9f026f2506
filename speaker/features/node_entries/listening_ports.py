"""Finds the TCP and UDP ports on which programs of this node listen, for the node's own addresses.

A Service may get a node's own address, but not with such a port, or it would cut off a program like sshd.
The ports come from /proc (proc_net(5)), because a node may lack the kernel's netlink module for UDP sockets.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from itertools import islice
from pathlib import Path
from typing import Final

from crier.kube.model.addresses import Address
from crier.kube.model.service import ServicePort

HOLD_TIME: Final = 300.0
"""Seconds for which a closed port still counts, so that a program keeps it while it restarts."""
MAX_SOCKETS: Final = 100_000
"""Limit for the rows that are read of each table."""
_TABLES: Final = Path("/proc/thread-self/net")
_WAITING_STATES: Final = {"TCP": "0A", "UDP": "07"}
"""TCP_LISTEN, and TCP_CLOSE, which a UDP socket has while it is not connected (net/tcp_states.h)."""


def read_listening_ports(addresses: Collection[Address]) -> set[ServicePort]:
    """Return the ports of the sockets that wait at one of these addresses, or at all addresses.

    It may take a second, so call it in a thread.  Raises OSError.
    """
    ports = set()
    for protocol in _WAITING_STATES:
        sockets = list(_read_table(protocol, protocol.lower()))
        with suppress(FileNotFoundError):  # a kernel without IPv6
            sockets += _read_table(protocol, f"{protocol.lower()}6")
        ports |= {
            ServicePort(protocol, port)
            for bound, port in sockets
            if bound.is_unspecified or bound in addresses
        }
    return ports


def _read_table(protocol: str, name: str) -> Iterator[tuple[Address, int]]:
    with (_TABLES / name).open(encoding="ascii") as table:
        for row in islice(table, 1, 1 + MAX_SOCKETS):
            _, local, _, state, _ = row.split(maxsplit=4)
            if state == _WAITING_STATES[protocol]:
                address, _, port = local.partition(":")
                yield _parse_address(address), int(port, 16)
            elif protocol == "TCP":
                return  # the kernel lists the listening sockets before all connections


def _parse_address(text: str) -> Address:
    """Parse an address that the kernel has printed as 32-bit numbers in the byte order of the host."""
    words = (int(text[start : start + 8], 16) for start in range(0, len(text), 8))
    address = ip_address(b"".join(struct.pack("=I", word) for word in words))
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


class ListeningPorts:
    """Decides from a series of scans which ports count as in use.  Does no I/O."""

    def __init__(self, now: float, reported: Collection[ServicePort] = ()) -> None:
        """Start with the ports that the previous speaker has `reported`.

        After a reboot, their programs may start later than this speaker.
        """
        self._seen_at = dict.fromkeys(reported, now)
        self._previous_scan: Collection[ServicePort] | None = None

    def update(self, scan: Collection[ServicePort], now: float) -> frozenset[ServicePort]:
        """Add the result of a scan, and return the ports that are in use."""
        previous = scan if self._previous_scan is None else self._previous_scan
        self._previous_scan = scan
        # A UDP client, such as a resolver, looks like a server for a moment.  So UDP needs two scans.
        self._seen_at |= {port: now for port in scan if port.protocol == "TCP" or port in previous}
        self._seen_at = {port: at for port, at in self._seen_at.items() if now - at < HOLD_TIME}
        return frozenset(self._seen_at)
