"""Reads the flows of clients to VIPs from conntrack.

Around a VIP's move, they show whether it has open connections, and whether its clients get replies.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterator
from ipaddress import ip_address
from itertools import islice
from typing import Final

from crier.net import conntrack
from speaker.features.persistence.kernel.keys import PROTOCOLS

PROTOCOL_NAMES: Final = {number: name for name, number in PROTOCOLS.items()}


def is_answered(entry: conntrack.Entry) -> bool:
    """Return whether a UDP flow has had a reply, or a connection has completed its handshake."""
    is_udp = entry.original.protocol == socket.IPPROTO_UDP
    return bool(entry.status & (conntrack.IPS_SEEN_REPLY if is_udp else conntrack.IPS_ASSURED))


def read_entries(vips: Collection[str], limit: int | None = None) -> Iterator[tuple[str, conntrack.Entry]]:
    """Yield the conntrack entries of TCP, UDP and SCTP flows to these VIPs.  The caller may remove VIPs.

    `limit`: the number of entries to search, for each IP version.
    """
    addresses = {vip: ip_address(vip) for vip in vips}
    by_packed = {address.packed: vip for vip, address in addresses.items()}
    for version in sorted({address.version for address in addresses.values()}):
        for body in islice(conntrack.dump(version), limit):
            # `vips` may shrink between two yields, when the caller knows enough about a VIP.
            if not vips:
                return
            vip = by_packed.get(conntrack.peek_original_destination(body, version))
            if vip is None or vip not in vips:
                continue
            entry = conntrack.decode(body, version)
            if entry is not None and entry.original.protocol in PROTOCOL_NAMES:
                yield vip, entry
