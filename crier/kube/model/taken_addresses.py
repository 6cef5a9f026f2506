"""Encodes and decodes a pool's taken addresses: those for which another host has replied to an ARP probe.

A speaker probes each new Service address (RFC 5227), and publishes a conflict in an annotation of its Lease:
`192.0.2.60=02:00:00:00:00:3c@2025-01-01T12:00:00Z`, with commas between the entries.

The host that replies may be a node of the cluster.  A second annotation names such nodes by their
MAC addresses: `02:00:00:00:00:14=gpu-1`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from msgspec import Struct

from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.timestamps import format_time, parse_time

TAKEN_ANNOTATION: Final = "crier.dev/taken-addresses"
MAX_TAKEN: Final = 100
"""Limit for the entries of one annotation.  The newest ones stay."""
NODE_MACS_ANNOTATION: Final = "crier.dev/node-macs"
MAX_NODE_MACS: Final = 32
NODES: Final = "nodes"
"""The `Taken.source` of each node's replies."""
_NODE_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{0,252}")
_MAC: Final = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")


class Taken(Struct, frozen=True):
    """The reply of another host to the ARP probe for an address."""

    mac: str
    at: float
    """Unix time of the reply."""
    node: str = ""
    """The node that has this MAC address, or ""."""

    @property
    def source(self) -> str:
        """Tells hosts apart.  All nodes count as one, because kube-proxy can make each of them reply."""
        return NODES if self.node else self.mac

    @property
    def host(self) -> str:
        """Names the host in a message."""
        return f"node {self.node} ({self.mac})" if self.node else f"the host with the MAC address {self.mac}"


def keep_newest(taken: Mapping[Address, Taken]) -> dict[Address, Taken]:
    """Return the entries that fit into an annotation."""
    ordered = sorted(taken, key=lambda address: (-taken[address].at, str(address)))
    return {address: taken[address] for address in ordered[:MAX_TAKEN]}


def format_taken(taken: Mapping[Address, Taken]) -> str:
    entries = keep_newest(taken).items()
    return ",".join(f"{address}={each.mac}@{format_time(each.at)}" for address, each in entries)


def parse_taken(text: str, node_macs: Mapping[str, str] | None = None) -> dict[Address, Taken]:
    """Return the entries of an annotation, except the invalid ones."""
    taken: dict[Address, Taken] = {}
    for entry in text.split(",", MAX_TAKEN)[:MAX_TAKEN]:
        address, _, reply = entry.partition("=")
        mac, _, at = reply.partition("@")
        if _MAC.fullmatch(mac):
            with suppress(ValueError):
                taken[parse_address(address)] = Taken(mac, parse_time(at), (node_macs or {}).get(mac, ""))
    return taken


def format_node_macs(nodes: Mapping[str, str]) -> str:
    return ",".join(f"{mac}={node}" for mac, node in sorted(nodes.items()))


def parse_node_macs(text: str) -> dict[str, str]:
    """Return the node of each MAC address in an annotation.  Ignore invalid entries."""
    entries = (entry.partition("=") for entry in text.split(",", MAX_NODE_MACS)[:MAX_NODE_MACS])
    return {mac: node for mac, _, node in entries if _MAC.fullmatch(mac) and _NODE_NAME.fullmatch(node)}
