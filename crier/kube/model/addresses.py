"""Parses IP addresses, and finds their address family.

The rules and the error texts are those of Go and MetalLB, so that a cluster behaves alike after a migration.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import TypeAlias

Address: TypeAlias = IPv4Address | IPv6Address
Network: TypeAlias = IPv4Network | IPv6Network


class Family(Enum):
    """The address family of a list of addresses. `DUAL` means one address of each family."""

    IPV4 = "ipv4"
    IPV6 = "ipv6"
    DUAL = "dual"

    @property
    def versions(self) -> tuple[int, ...]:
        if self is Family.DUAL:
            return (4, 6)
        return (4,) if self is Family.IPV4 else (6,)


def parse_address(text: str) -> Address:
    """Parse an IP address. As in Go, an IPv4-mapped IPv6 address becomes an IPv4 address.

    Raises ValueError if the text is not an address, or if it has a zone like `fe80::1%eth0`.
    """
    try:
        # This is ten times as fast as `ip_address`, which matters for tens of thousands of addresses.
        if ":" not in text:
            return IPv4Address(int.from_bytes(socket.inet_pton(socket.AF_INET, text), "big"))
        address: Address = IPv6Address(int.from_bytes(socket.inet_pton(socket.AF_INET6, text), "big"))
    except OSError, ValueError:
        address = ip_address(text)
    if isinstance(address, IPv6Address):
        if address.scope_id is not None:
            raise ValueError(f"{text!r} has a zone, which only a link-local address needs")
        return address.ipv4_mapped or address
    return address


def parse_valid_addresses(texts: Iterable[str]) -> Iterator[Address]:
    """Yield the addresses in the texts.  Skip host names and other invalid texts."""
    for text in texts:
        try:
            yield parse_address(text)
        except ValueError:
            continue


def family_of(address: Address) -> Family:
    return Family.IPV4 if address.version == 4 else Family.IPV6


def family_of_all(addresses: Sequence[Address]) -> Family:
    """Return the family of one address, or `DUAL` for two addresses of different families.

    Raises ValueError for all other lists. The text of the error is the same as in MetalLB.
    """
    match [family_of(address) for address in addresses]:
        case [only]:
            return only
        case [one, other] if one is not other:
            return Family.DUAL
        case [_, _]:
            raise ValueError(f"IPFamilyForAddresses: same address family {format_quoted_list(addresses)}")
        case _:
            raise ValueError(
                f"IPFamilyForAddresses: invalid ips length {len(addresses)} {format_quoted_list(addresses)}"
            )


def format_quoted_list(items: Iterable[object]) -> str:
    """Return a list as text in MetalLB's format: `["192.168.10.0" "fc00::"]`."""
    return "[" + " ".join(f'"{item}"' for item in items) + "]"
