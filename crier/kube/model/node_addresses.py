"""Encodes and decodes the addresses of a node's interfaces: `192.0.2.7=eth0,2001:db8::7=eth0`.

Each speaker publishes those that lie in a pool, in an annotation of its Lease, so that no Service gets them
(`crier/policy/node_addresses.py`).
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from crier.kube.model.addresses import Address, parse_address

MAX_ADDRESSES: Final = 100
"""Limit for the addresses in one annotation."""
MAX_INTERFACE: Final = 15
"""Limit for the name of an interface, in characters (Linux)."""


def format_annotation(interfaces: Mapping[Address, str]) -> str:
    """Return the value of the annotation for these addresses and their interfaces."""
    ordered = sorted(interfaces, key=lambda address: (address.version, int(address)))
    return ",".join(f"{address}={interfaces[address]}" for address in ordered[:MAX_ADDRESSES])


def parse_annotation(text: str) -> dict[Address, str]:
    """Return the interface of each address in the annotation.  Ignore invalid entries."""
    interfaces: dict[Address, str] = {}
    for entry in text.split(",", MAX_ADDRESSES)[:MAX_ADDRESSES]:
        address, _, interface = entry.strip().partition("=")
        if 0 < len(interface) <= MAX_INTERFACE and interface.isprintable():
            with suppress(ValueError):
                interfaces[parse_address(address)] = interface
    return interfaces
