"""Parses the annotation `crier.dev/gateways` of an IPAddressPool, which turns symmetric routing on.

It names a router for each of the pool's subnets.  The nodes send replies from the pool's addresses to that
router instead of their default route (docs/guides/symmetric-routing.md).
"""

from __future__ import annotations

from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from typing import Final, TypeAlias

from crier.kube.model.errors import quote

GATEWAYS_ANNOTATION: Final = "crier.dev/gateways"
MAX_GATEWAYS: Final = 16
MAX_LENGTH: Final = 1024

Gateway: TypeAlias = IPv4Interface | IPv6Interface
"""The address of a router, with the prefix length of its subnet."""


class InvalidGateways(ValueError):
    """The annotation is invalid.  The text says what is wrong, and what to write."""


def parse_gateways(text: str) -> tuple[Gateway, ...]:
    """Parse a value such as `192.0.2.1/24, 2001:db8::1/64`.  Raises InvalidGateways."""
    entries = text[:MAX_LENGTH].replace(",", " ").split()
    if len(text) > MAX_LENGTH or len(entries) > MAX_GATEWAYS:
        raise InvalidGateways(f"write at most {MAX_GATEWAYS} gateways in {MAX_LENGTH} characters")
    gateways = tuple(dict.fromkeys(map(_parse_gateway, entries)))
    for index, gateway in enumerate(gateways):
        if any(gateway.network.overlaps(other.network) for other in gateways[:index]):
            raise InvalidGateways(
                f"{gateway.network} has two gateways: write one, such as their VRRP address"
            )
    return gateways


def explain_invalid_gateways(text: str) -> str:
    """Return the field and the mistake in a value of the annotation; "" if it is valid."""
    try:
        parse_gateways(text)
    except InvalidGateways as problem:
        return f"metadata.annotations[{GATEWAYS_ANNOTATION}]: {problem}"
    return ""


def _parse_gateway(text: str) -> Gateway:
    wanted = "write the router's address with the prefix length of its subnet, such as 192.0.2.1/24"
    try:
        gateway = ip_interface(text)
    except ValueError:
        raise InvalidGateways(f"{quote(text)} is not an IP address: {wanted}") from None
    address, subnet = gateway.ip, gateway.network
    if "/" not in text or subnet.prefixlen == 0:
        raise InvalidGateways(f"{quote(text)} has no prefix length: {wanted}")
    # The first and the last address of a subnet are no host's, except in a point-to-point subnet.
    is_subnet = subnet.num_addresses > 2 and address in (subnet[0], subnet[-1])
    is_special = address.is_multicast or address.is_loopback or address.is_unspecified
    if is_subnet or is_special or "%" in text:
        raise InvalidGateways(f"{quote(text)} is not the address of a router: {wanted}")
    return gateway
