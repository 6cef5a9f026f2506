"""Reports this node's gossip port, gateways and kube-proxy mode while a pool offers a node's own address.

The speaker (Crier's pod on a node) writes the report into an annotation of its Lease.  The controller needs
the report before it gives a node's address to a Service: the Service must not take the gossip port, the
address must be no default gateway, and IPVS mode would put the address on every node.

A *node entry* is an entry in a pool's addresses that offers a node's own address as a VIP.
"""

from __future__ import annotations

import socket
from math import inf
from typing import Final

import trio

from crier.election.cluster_state import ClusterView
from crier.kube import resources
from crier.kube.model.addresses import valid_addresses
from crier.kube.model.names import speaker_name
from crier.kube.model.node_entries import SpeakerReport
from crier.kube.model.node_facts import LABEL, LABEL_VALUE, NODE_ENTRY_REPORT_ANNOTATION
from crier.kube.model.node_report import lease_document
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.kube_proxy import kube_proxy_mode
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status.writers import Writer

FIELD_MANAGER: Final = "crier-node-entries"
CHECK_INTERVAL: Final = 10.0
"""Seconds between two checks of kube-proxy's mode and of the gateways."""
IPVS_INTERFACE: Final = "kube-ipvs0"
"""The dummy interface on which kube-proxy in IPVS mode puts the addresses of all Services."""


class NodeEntries(Feature):
    """Runs the `ReportWriter`, and wakes it when the first such pool entry appears or the last one goes."""

    def __init__(self, context: Context) -> None:
        self._watches = context.watches
        self._writer = ReportWriter(context)

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._writer.run)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:  # noqa: ARG002
        if view.configuration is not None and self._writer.is_needed != self._watches.has_node_entries:
            self._writer.is_needed = self._watches.has_node_entries
            self._writer.wake()

    def handle_node_leases(self) -> None:
        if self._writer.read_published() not in (None, self._writer.report):
            self._writer.wake()


class ReportWriter(Writer):
    """Keeps the report in this speaker's Lease up to date, and removes it when no pool needs it."""

    kind = resources.LEASES.kind

    def __init__(self, context: Context) -> None:
        super().__init__(context.api, context.settings, context.count_api_error)
        self._watches, self._gossip_port = context.watches, context.settings.ml_bind_port
        self._dataplane = context.dataplane
        self.is_needed: bool | None = None
        """True while a pool offers a node's address; None until the speaker has read the pools."""
        self.report = ""
        """The value that the annotation must have, as of the last check."""

    def read_published(self) -> str | None:
        """Return the report that the Lease has; None if there is no Lease."""
        lease = self._watches.node_leases.objects.get(f"{self._namespace}/{speaker_name(self._node)}")
        return None if lease is None else lease.node_entry_report

    async def _collect(self) -> SpeakerReport:
        addresses = self._dataplane.addresses
        gateways = tuple(valid_addresses(addresses.default_gateways if addresses else ()))
        return SpeakerReport(self._gossip_port, await has_ipvs(), gateways)

    async def write(self) -> float:
        """Update the Lease's annotation; "" if no pool needs it.  Return the time of the next check."""
        self.report = report = str(await self._collect()) if self.is_needed else ""
        # `published` is None without a Lease.  Server-side apply would create one, but another writer must do
        # that: the controller must not see the Lease without that writer's annotations about the node.
        published, node = self.read_published(), self._watches.nodes.objects.get(self._node)
        if node is not None and self.is_needed is not None and published not in (None, report):
            annotations = {NODE_ENTRY_REPORT_ANNOTATION: report}
            lease = lease_document(node.name, node.uid, {LABEL: LABEL_VALUE}, annotations)
            await self._api.apply(
                resources.LEASES, lease, namespace=self._namespace, field_manager=FIELD_MANAGER
            )
        return trio.current_time() + CHECK_INTERVAL if report else inf


async def has_ipvs() -> bool:
    """Return whether kube-proxy runs in IPVS mode.  If kube-proxy does not respond, its interface tells."""
    if mode := await kube_proxy_mode():
        return mode == "ipvs"
    try:
        socket.if_nametoindex(IPVS_INTERFACE)
    except OSError:
        return False
    return True
