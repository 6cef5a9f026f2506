"""Lets Services have a node's own address, if a pool has exactly that address as an entry: `192.0.2.7/32`.

`crier/policy/node_entries.py` decides which addresses these are, and which of their ports the node needs
itself.  Without this feature, the allocator gives no Service the address of a node.

A port is not protected from a Service that leads to it, as to an ingress with hostNetwork.  To find those,
the feature watches the EndpointSlices, from the moment at which a pool offers a node's address.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from math import inf
from typing import Final, NamedTuple

import trio

from allocator.events import ServiceEvent
from allocator.feature import NodeSnapshot, PassContext, PassFeature
from crier.kube.model.addresses import Address
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import Service, ServicePort
from crier.kube.resources import ENDPOINT_SLICES
from crier.kube.watch import Mirror, watch
from crier.policy.node_entries import NodeEntry, find_node_entries, list_node_addresses

REPORT_DELAY: Final = 30.0
"""Seconds after a pod's end in which its node's speaker may still report its ports as open."""


class PodPort(NamedTuple):
    """A port of a node to which a Service leads."""

    node: str
    service: str
    port: ServicePort


class NodeEntries(PassFeature):
    """Tells the allocator which addresses of nodes the pools offer, and on which ports."""

    def __init__(self, context: PassContext) -> None:
        super().__init__(context)
        self._entries: Mapping[Address, NodeEntry] = {}
        self._nodes_by_address: dict[str, str] = {}
        """Has all addresses of the nodes with an entry, because a pod's need not be the offered one."""
        self._needs_slices = trio.Event()
        self._slices = Mirror(self._decode_pod_ports, keep_changes=True)
        self._ports_by_slice: dict[str, tuple[PodPort, ...]] = {}
        self._valid_until: dict[PodPort, float] = {}
        self._applied_ports: set[PodPort] | None = None
        """The pods' ports that the allocator knows; None while the EndpointSlices are being listed."""

    async def start(self, nursery: trio.Nursery, pools: Collection[PoolObject]) -> None:  # noqa: ARG002
        nursery.start_soon(self._watch_slices)

    async def _watch_slices(self) -> None:
        await self._needs_slices.wait()
        await watch(self._context.api, ENDPOINT_SLICES, self._slices, self._read_changed_slices)

    def _decode_pod_ports(self, data: bytes) -> tuple[PodPort, ...]:
        """Decode an EndpointSlice.  Unready endpoints count, because a pod listens before it is ready."""
        part = EndpointSlice.decode(data)
        nodes = {self._nodes_by_address.get(ip) for each in part.endpoints for ip in each.addresses[:1]}
        return tuple(
            PodPort(node, part.service_key, ServicePort(port.protocol, port.port))
            for node in filter(None, nodes)
            for port in part.ports
        )

    def _read_changed_slices(self) -> None:
        before = dict(self._ports_by_slice)
        for key in self._slices.take_changes():
            if ports := self._slices.objects.get(key):
                self._ports_by_slice[key] = ports
            else:
                self._ports_by_slice.pop(key, None)
        if self._ports_by_slice != before or self._applied_ports is None:
            self._context.request_pass()

    def handle_nodes(self, snapshot: NodeSnapshot, now: float) -> None:
        pools, nodes = self._context.allocator.table.pools, snapshot.nodes
        self._entries = find_node_entries(pools, nodes.values(), snapshot.leases, snapshot.peers)
        offering = {entry.node for entry in self._entries.values()}
        by_address = {str(ip): name for name in sorted(offering) for ip in list_node_addresses(nodes[name])}
        if by_address != self._nodes_by_address:
            self._nodes_by_address = by_address
            self._slices.read_again()
            self._needs_slices.set()
        self._apply(self._update_pod_ports(now))

    def finish_pass(
        self,
        services: Mapping[str, Service],  # noqa: ARG002
        changed: Collection[str],  # noqa: ARG002
        now: float,
    ) -> Iterable[ServiceEvent]:
        if (ports := self._update_pod_ports(now)) != self._applied_ports:
            self._apply(ports)
            self._context.request_pass()
        return ()

    @property
    def next_at(self) -> float:
        return min(self._valid_until.values(), default=inf)

    def _update_pod_ports(self, now: float) -> set[PodPort] | None:
        """Return the ports of present pods, and of those that have just ended; None if they are unknown."""
        earlier = {port: min(end, now + REPORT_DELAY) for port, end in self._valid_until.items() if now < end}
        present = {port: inf for ports in self._ports_by_slice.values() for port in ports}
        self._valid_until = earlier | present
        # If RBAC forbids reading EndpointSlices (`problem`), every listener counts as another program.
        return set(self._valid_until) if self._slices.is_complete or self._slices.problem else None

    def _apply(self, ports: set[PodPort] | None) -> None:
        self._applied_ports = ports
        by_node: dict[str, set[tuple[str, ServicePort]]] = {}
        for node, service, port in ports or ():
            by_node.setdefault(node, set()).add((service, port))
        entries = {
            address: replace(entry, pod_ports=None if ports is None else by_node.get(entry.node, ()))
            for address, entry in self._entries.items()
        }
        self._context.allocator.set_node_entries(entries)
