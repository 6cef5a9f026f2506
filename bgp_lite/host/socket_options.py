"""Opens sockets, and sets the options of BGP sessions: MD5 signatures (RFC 2385), TTL security (RFC 5082)."""

from __future__ import annotations

import ipaddress
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from bgp_lite.config import PeerConfig

# Linux numbers that Python's socket module does not name (linux/in.h, linux/in6.h, linux/tcp.h).
IP_MINTTL: Final = 21
IPV6_MINHOPCOUNT: Final = 73
TCP_MD5SIG: Final = 14
MAX_KEEPALIVE: Final = 60
"""Longest time between two TCP keepalives, in seconds."""
TTL: Final = 255
"""TTL of all sent packets.  Routers with TTL security require it (RFC 5082)."""
CLASS_SELECTOR_6: Final = 0xC0
"""DSCP value CS6 in the TOS field, which marks routing traffic (RFC 4594)."""


@contextmanager
def open_socket(
    family: int, kind: int, protocol: int = 0, *, device: str | None = None
) -> Iterator[socket.socket]:
    """Open a socket that does not block, and close it if the `with` block fails.  Raises OSError.

    `device`: the interface or VRF device to which it is bound.
    """
    sock = socket.socket(family, kind | socket.SOCK_NONBLOCK, protocol)
    try:
        if device is not None:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode() + b"\0")
        yield sock
    except BaseException:
        sock.close()
        raise


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def md5_option(address: str, key: bytes) -> bytes:
    """Return the value of the socket option TCP_MD5SIG (`struct tcp_md5sig`) for one peer."""
    packed = ipaddress.ip_address(address.partition("%")[0]).packed
    if len(packed) == 4:
        sockaddr = struct.pack("=H2x", socket.AF_INET) + packed
    else:
        sockaddr = struct.pack("=H2xI", socket.AF_INET6, 0) + packed
    # address, flags, prefix length, key length, interface index, key
    return struct.pack("=128sBBHi80s", sockaddr, 0, 0, len(key), 0, key)


def set_key(sock: socket.socket, address: str, key: bytes) -> None:
    """Set the key for MD5 signatures of the TCP connections with a peer.  An empty key removes it.

    Raises OSError.
    """
    sock.setsockopt(socket.IPPROTO_TCP, TCP_MD5SIG, md5_option(address, key))


def set_ttl(sock: socket.socket, ttl: int = TTL) -> None:
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, ttl)
    else:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, ttl)


def set_high_priority(sock: socket.socket) -> None:
    """Let switches and routers send the socket's packets before others."""
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, CLASS_SELECTOR_6)
    else:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, CLASS_SELECTOR_6)


def tune(sock: socket.socket, config: PeerConfig) -> None:
    """Set the options that each connection needs, whichever side has opened it.  Raises OSError."""
    from bgp_lite.config import DEFAULT_HOLD_TIME  # late, so that BFD need not import `config`

    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # The kernel must close a dead connection after the hold time, not after 15 minutes.  If the hold timer is
    # off, only TCP keepalives notice a router without power.
    timeout = config.hold_time or DEFAULT_HOLD_TIME
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout * 1000)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
        sock.setsockopt(socket.IPPROTO_TCP, option, max(1, min(timeout // 3, MAX_KEEPALIVE)))
    set_ttl(sock)
    set_high_priority(sock)
    if config.ttl_security and sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, IPV6_MINHOPCOUNT, TTL)
    elif config.ttl_security:
        sock.setsockopt(socket.IPPROTO_IP, IP_MINTTL, TTL)
