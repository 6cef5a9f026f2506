"""Tells whether an IP address is one of this host's, without sending a packet or taking a kernel lock."""

from __future__ import annotations

import socket
from ipaddress import ip_address
from typing import Final

_DISCARD_PORT: Final = 9


def is_own_address(text: str) -> bool:
    """Ask the routing table, with a UDP socket.  A bind alone proves nothing with `ip_nonlocal_bind`."""
    try:
        address = ip_address(text)
        family = socket.AF_INET if address.version == 4 else socket.AF_INET6
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            # IPv4 finds no route from a foreign source.  IPv6 would, but it chooses the destination as the
            # source if that is its own (RFC 6724, rule 1).
            if address.version == 4:
                sock.bind((text, 0))
            sock.connect((text, _DISCARD_PORT))
            return not address.is_multicast and ip_address(sock.getsockname()[0]) == address
    except OSError, ValueError:
        return False
