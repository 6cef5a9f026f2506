"""Reports this node's ports, gateways and service proxy while a pool offers a node's own address.

Such an entry in a pool's addresses, like `192.0.2.7/32`, is a *node entry*.  The speaker writes the report
into an annotation of its Lease.  The controller needs the report before it gives a node's address to a
Service: the Service must not take a port of the node's programs or of the speakers' gossip, the address must
be no default gateway, IPVS mode would put the address on every node, and some versions of Cilium would cut
the node off.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from itertools import product
from math import inf
from typing import Final

import trio

from crier.election.cluster_state import ClusterView
from crier.election.reasons import pools_offer_node_addresses
from crier.kube import resources
from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.node import list_addresses
from crier.kube.model.node_entry_report import MAX_LISTENING_PORTS, SpeakerReport
from crier.kube.model.node_facts import NODE_ENTRY_REPORT_ANNOTATION
from crier.kube.model.pool import PoolIndex
from crier.net.kube_proxy import kube_proxy_mode
from crier.ops import logs
from crier.policy.node_entries import list_node_addresses
from speaker.api_writer import Writer
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.node_entries.cilium import find_dropping_cilium
from speaker.features.node_entries.listening_ports import ListeningPorts, read_listening_ports
from speaker.own_lease import annotate_lease

log = logs.get(__name__)

CHECK_INTERVAL: Final = 10.0
"""Seconds between two checks of kube-proxy's mode, the gateways and the listening ports."""
CILIUM_INTERVAL: Final = 60.0
"""Seconds between two requests for Cilium's version and settings."""
IPVS_INTERFACE: Final = "kube-ipvs0"
"""The dummy interface on which kube-proxy in IPVS mode puts the addresses of all Services."""


class NodeEntries(Feature):
    """Runs the `ReportWriter`, and wakes it when the pools begin or cease to need its report."""

    def __init__(self, context: Context) -> None:
        self._cluster, self._node = context.cluster, context.settings.node_name
        self._writer = ReportWriter(context)

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._writer.run)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:  # noqa: ARG002
        """Check whether a report is needed, after the speaker has read a change of the cluster."""
        if view.configuration is None:
            return
        needs = pools_offer_node_addresses(view), self._find_offered_addresses(view.configuration.pools)
        if needs != (self._writer.is_needed, self._writer.own_addresses):
            self._writer.is_needed, self._writer.own_addresses = needs
            self._writer.wake()

    def _find_offered_addresses(self, pools: PoolIndex) -> list[Address]:
        """Return all addresses of this node if one of them is a node entry; otherwise none."""
        node = self._cluster.nodes.objects.get(self._node)
        # With all of them, the ports are already known when a pool offers a second address.
        addresses = list_node_addresses(node) if node else []
        return addresses if any(map(pools.lists_as_single_address, addresses)) else []

    def handle_node_leases(self) -> None:
        """Restore the report if a change has left this speaker's Lease with another one."""
        if self._writer.read_published() not in (None, self._writer.report):
            self._writer.wake()


class ReportWriter(Writer):
    """Keeps the report in this speaker's Lease up to date, and removes it when no pool needs it."""

    kind = resources.LEASES.kind

    def __init__(self, context: Context) -> None:
        super().__init__(context.api, context.settings, context.count_api_error)
        self._cluster, self._gossip_port = context.cluster, context.settings.ml_bind_port
        self._dataplane = context.dataplane
        self.is_needed: bool | None = None
        """True while a pool offers a node's address; None until the speaker has read the pools."""
        self.own_addresses: list[Address] = []
        """This node's addresses while a pool offers one.  Only then does it look for ports and Cilium."""
        self._has_class = bool(context.settings.lb_class)
        self._ports: ListeningPorts | None = None
        self._scanned_addresses: list[Address] = []
        self._dropping_cilium, self._cilium_read_at = "", -inf
        self.report = ""
        """The value that the annotation must have, as of the last check."""

    def read_published(self) -> str | None:
        """Return the report that the Lease has; None if there is no Lease."""
        lease = self._cluster.own_lease
        return None if lease is None else lease.node_entry_report

    async def _collect(self) -> SpeakerReport:
        addresses = self._dataplane.addresses
        gateways = tuple(parse_valid_addresses(addresses.default_gateways if addresses else ()))
        is_ipvs = await has_ipvs(list_addresses(self._cluster.nodes.objects.get(self._node)))
        report = SpeakerReport(self._gossip_port, is_ipvs, gateways, omits_ports=True)
        if not self.own_addresses:
            self._ports = None
            return report
        return (await self._add_ports(report))._replace(dropping_cilium=await self._read_cilium())

    async def _add_ports(self, report: SpeakerReport) -> SpeakerReport:
        """Add the ports that the node's programs use, unless they are unknown or too many."""
        addresses = self.own_addresses
        try:
            scan = await trio.to_thread.run_sync(read_listening_ports, addresses)
        except OSError as problem:
            log.warning("listening_ports_not_read", error=problem)
            return report
        if self._ports is None or addresses != self._scanned_addresses:
            earlier = SpeakerReport.parse(self.read_published() or "") or SpeakerReport()
            reported = [(each, port) for each in addresses for port in earlier.list_ports_at(each)]
            self._ports, self._scanned_addresses = ListeningPorts(trio.current_time(), reported), addresses
        listeners = self._ports.update(scan, trio.current_time())
        ports = frozenset(port for _, port in listeners)
        if len(ports) > MAX_LISTENING_PORTS:
            return report
        free = frozenset(product(addresses, ports)) - listeners
        return report._replace(listening_ports=ports, free_ports=free, omits_ports=False)

    async def _read_cilium(self) -> str:
        """Return Cilium's version if it would drop the other traffic to the node's address; else ""."""
        # Cilium leaves Services alone that have the loadBalancerClass of another program.
        if not self._has_class and trio.current_time() - self._cilium_read_at >= CILIUM_INTERVAL:
            self._dropping_cilium = await find_dropping_cilium(self._api)
            self._cilium_read_at = trio.current_time()
        return self._dropping_cilium

    async def write(self) -> float:
        """Update the Lease's annotation; "" if no pool needs it.  Return the time of the next check."""
        self.report = report = str(await self._collect()) if self.is_needed else ""
        if self.is_needed is not None and self.read_published() not in (None, report):
            await annotate_lease(self._api, self._settings, {NODE_ENTRY_REPORT_ANNOTATION: report})
        return trio.current_time() + CHECK_INTERVAL if report else inf


async def has_ipvs(own_addresses: Iterable[str]) -> bool:
    """Return whether kube-proxy runs in IPVS mode.  If kube-proxy does not respond, its interface tells."""
    if mode := await kube_proxy_mode(own_addresses):
        return mode == "ipvs"
    try:
        socket.if_nametoindex(IPVS_INTERFACE)
    except OSError:
        return False
    return True
