"""Parses and resolves seeds, the addresses given to `join`, and finds the address to advertise to peers."""

from __future__ import annotations

import array
import contextlib
import ipaddress
import re
import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import anyio

from memberlist.errors import ConfigError, JoinError
from memberlist.wire.messages import Address

SIOCGIFCONF: Final = 0x8912
SIOCGIFFLAGS: Final = 0x8913
IFF_UP: Final = 0x1
IFF_LOOPBACK: Final = 0x8
NUMERIC_END: Final = re.compile(r"(?:^|\.)(?:\d+|0[xX][0-9a-fA-F]*)\.?$", re.ASCII)
"""Matches a text whose last label is a decimal or hexadecimal number."""
NOT_IN_HOST_NAME: Final = re.compile(r"[\s,;]")


def parse_join(text: str, default_port: int, *, name_required: bool = False) -> tuple[str, int]:
    """Split `[name/]host[:port]` into host and port.  An IPv6 address may have brackets.

    The name is ignored, because the member sends its name itself.  Raises JoinError for invalid text.
    """
    name, slash, rest = text.rpartition("/")
    if slash and not name:
        raise JoinError(f"{text!r}: the name in front of the slash is empty")
    if name_required and not name:
        raise JoinError(f"{text!r}: require_node_names wants name/address")
    host, port_text = rest, ""
    if rest.startswith("["):
        host, bracket, after = rest[1:].partition("]")
        if not bracket or (after and not after.startswith(":")):
            raise JoinError(f"{text!r}: write [IPv6 address]:port")
        port_text = after[1:]
    elif rest.count(":") == 1:
        host, _, port_text = rest.partition(":")
    if not host:
        raise JoinError(f"{text!r}: there is no host")
    check_host(host)
    if not port_text:
        return host, default_port
    if not (port_text.isascii() and port_text.isdigit() and 0 < int(port_text) < 65536):
        raise JoinError(f"{text!r}: port {port_text!r} is not a number from 1 to 65535")
    return host, int(port_text)


def check_host(host: str) -> None:
    """Raise JoinError for what is neither an IP address nor a name.

    The resolver would take "1" for 0.0.0.1, and "10.1" for 10.0.0.1.  No name ends with a number (RFC 3696).
    """
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(host)
        return
    if ":" in host:
        raise JoinError(f"{host!r} is no IPv6 address, and a name has no colons")
    if NUMERIC_END.search(host):
        raise JoinError(f"{host!r} is no IP address")
    if NOT_IN_HOST_NAME.search(host):
        raise JoinError(f"{host!r} is no host name; give each host as a text of its own")


async def resolve(host: str, port: int) -> list[Address]:
    """Return all IP addresses of the host, each with the port.  Raises JoinError if DNS has none."""
    check_host(host)
    with contextlib.suppress(ValueError):
        return [(str(ipaddress.ip_address(host)), port)]
    try:
        entries = await anyio.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as problem:
        why = problem.strerror if isinstance(problem, OSError) else str(problem)
        raise JoinError(f"{host}: cannot be resolved: {why}") from None
    return list(dict.fromkeys((str(entry[4][0]), port) for entry in entries))


def advertised(bind: Address, advertise: Address | None, port: int) -> Address:
    """Return the address that this member announces, to which other members send.

    Raises ConfigError if this host has no private address.

    `port`: the port that was really bound.  It replaces a port 0 in `advertise`.
    """
    if advertise is not None:
        return (advertise[0], advertise[1] or port)
    bound = ipaddress.ip_address(bind[0])
    if not bound.is_unspecified:
        return (str(bound), port)
    for text in host_addresses(bound.version):
        address = ipaddress.ip_address(text)
        if not (address.is_global or address.is_loopback or address.is_link_local):
            return (text, port)
    raise ConfigError(f"advertise: {bind[0]} is bound and no private address was found; name one")


def host_addresses(version: int) -> Iterator[str]:
    """Yield the addresses of all interfaces that are up, except loopback.

    Interfaces that are down are left out: kube-proxy keeps the addresses of all Services on such an
    interface.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for name, text in _ipv6_addresses() if version == 6 else _ipv4_addresses(probe):
            request = struct.pack("16sH22x", name, 0)
            (flags,) = struct.unpack_from("H", _ioctl(probe, SIOCGIFFLAGS, request), 16)
            if flags & (IFF_UP | IFF_LOOPBACK) == IFF_UP:
                yield text


def _ioctl(probe: socket.socket, operation: int, request: bytes) -> bytes:
    import fcntl  # Windows lacks it, but can import this library to decode packets

    return fcntl.ioctl(probe, operation, request)


def _ipv4_addresses(probe: socket.socket) -> Iterator[tuple[bytes, str]]:
    """Yield the name and the address of each interface with an IPv4 address (SIOCGIFCONF)."""
    # Room for 256 `struct ifreq` of 40 bytes: the name in the first 16, and the IPv4 address at 20.
    buffer = array.array("B", bytes(40 * 256))
    request = struct.pack("iL", len(buffer), buffer.buffer_info()[0])
    (used,) = struct.unpack_from("i", _ioctl(probe, SIOCGIFCONF, request))
    for start in range(0, used, 40):
        record = buffer[start : start + 40].tobytes()
        # An alias such as `eth0:1` belongs to `eth0`.
        yield record[:16].partition(b":")[0], socket.inet_ntoa(record[20:24])


def _ipv6_addresses() -> Iterator[tuple[bytes, str]]:
    for line in Path("/proc/net/if_inet6").read_text("ascii").splitlines():
        hex_digits, *_, name = line.split()
        yield name.encode(), str(ipaddress.ip_address(bytes.fromhex(hex_digits)))
