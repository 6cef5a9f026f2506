"""Encodes and decodes a node's gateways and API servers: `192.0.2.1=gateway,192.0.2.5=api:6443`.

Each speaker publishes them in an annotation of its Lease, so that no Service gets the address of such a host
(`crier/policy/other_hosts.py`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum
from typing import Final

from msgspec import Struct

from crier.kube.model.addresses import Address, parse_address

MAX_HOSTS: Final = 32
"""Limit for the entries of one annotation."""


class Role(Enum):
    """What the other host is."""

    GATEWAY = "gateway"
    API_SERVER = "api"
    BGP_PEER = "peer"  # never in the annotation: the BGPPeers name these hosts


class OtherHost(Struct, frozen=True):
    """A host that is no node.  `str()` returns it for a message."""

    role: Role
    peer: str = ""
    """Name of the BGPPeer."""
    ports: frozenset[int] = frozenset()
    """The TCP ports of an API server."""

    def __str__(self) -> str:
        if self.role is Role.BGP_PEER:
            return f"the BGPPeer {self.peer}"
        return "the API server" if self.role is Role.API_SERVER else "a gateway of the nodes"

    def is_api_server_on(self, tcp_ports: Iterable[int]) -> bool:
        """Return whether this is an API server on one of a Service's ports.  That Service may front it."""
        return not self.ports.isdisjoint(tcp_ports)


def format_annotation(gateways: Iterable[Address], api_servers: Iterable[tuple[Address, int]]) -> str:
    """Return the value of the annotation.  `api_servers` has the address and the port of each."""
    entries = [f"{address}={Role.GATEWAY.value}" for address in gateways]
    entries += sorted(f"{address}={Role.API_SERVER.value}:{port}" for address, port in api_servers)
    return ",".join(entries[:MAX_HOSTS])


def parse_annotation(text: str) -> Iterator[tuple[Address, OtherHost]]:
    """Yield the entries of an annotation, except the invalid ones."""
    for entry in text.split(",", MAX_HOSTS)[:MAX_HOSTS]:
        address, _, what = entry.partition("=")
        role, _, port = what.partition(":")
        with suppress(ValueError):
            if role == Role.GATEWAY.value:
                yield parse_address(address), OtherHost(Role.GATEWAY)
            elif role == Role.API_SERVER.value:
                yield parse_address(address), OtherHost(Role.API_SERVER, ports=frozenset({int(port)}))
