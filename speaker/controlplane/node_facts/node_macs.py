"""Finds out whether a host that conflicts with a VIP is one of the cluster's own nodes.

Gossip knows only the MAC addresses of nodes with a speaker.  So a *lookup* sends the conflicting host unicast
ARP requests or neighbor solicitations for the InternalIPs of the remaining nodes, and sees to which it
replies.  This node's Lease publishes the result, so that messages can name the host.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from itertools import islice, product
from typing import Final

import trio

from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.node import Node
from crier.kube.model.taken_addresses import MAX_NODE_MACS
from crier.net.host_query import query_host

MAX_LOOKUPS: Final = 2
"""Limit for the unsuccessful lookups within `LOOKUP_INTERVAL` seconds.  A host can forge any number of MAC
addresses.
"""
LOOKUP_INTERVAL: Final = 10.0
MAX_NODES: Final = 128
MAX_INTERFACES: Final = 8
"""A lookup sends one frame for each address of at most `MAX_NODES` nodes, on at most this many interfaces."""


class NodeMacs:
    """Maps the MAC addresses of conflicting hosts to the cluster's nodes."""

    def __init__(self) -> None:
        self.nodes: dict[str, str] = {}
        """The node of each MAC address that has turned out to be a node's."""
        self._looked_up_at: dict[str, float] = {}
        """The time of each recent lookup that has found no node so far, by MAC address."""
        self._waiting: list[str] = []
        """The MAC addresses for the next `run_lookups`."""

    def add(self, mac: str, node: str) -> None:
        if len(self.nodes) < MAX_NODE_MACS:
            self.nodes[mac] = node
            self._looked_up_at.pop(mac, None)

    def queue_lookup(self, mac: str, now: float) -> bool:
        """Note a host that uses a VIP.  Return True if `run_lookups` must be called."""
        self._looked_up_at = {
            host: at for host, at in self._looked_up_at.items() if now < at + LOOKUP_INTERVAL
        }
        is_known = mac in self.nodes or mac in self._looked_up_at
        if not mac or is_known or max(len(self._looked_up_at), len(self._waiting)) >= MAX_LOOKUPS:
            return False
        self._looked_up_at[mac] = now
        self._waiting.append(mac)
        return True

    @property
    def is_due(self) -> bool:
        return bool(self._waiting)

    async def run_lookups(self, nodes: Iterable[Node], interfaces: Collection[str]) -> None:
        """Look up the hosts that were noted.  `nodes`: those whose MAC addresses gossip does not know."""
        # For each IP version, the node of each address.  A dual-stack node has two InternalIPs.
        families: dict[int, dict[Address, str]] = {}
        for node in islice(nodes, MAX_NODES):
            for address in parse_valid_addresses(node.internal_ips[:2]):
                families.setdefault(address.version, {})[address] = node.name
        macs, self._waiting = self._waiting, []
        async with trio.open_nursery() as nursery:
            for mac, interface, names in product(macs, islice(interfaces, MAX_INTERFACES), families.values()):
                nursery.start_soon(self._look_up, mac, interface, names)

    async def _look_up(self, mac: str, interface: str, names: Mapping[Address, str]) -> None:
        with suppress(OSError):  # the host then counts as no node
            # `query_host` returns the addresses for which the host has replied.
            nodes = {names[address] for address in await query_host(interface, mac, names)}
            if len(nodes) == 1:  # a proxy replies for several nodes
                self.add(mac, nodes.pop())
