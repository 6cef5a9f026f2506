"""Runs features in the real control plane of iris1, with fakes instead of the kernel."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from crier.documents.speaker_documents import GatewayStatus
from crier.kube import resources
from crier.kube.model.incidents import Connections
from crier.kube.model.names import speaker_object_name
from crier.kube.model.node_facts import NODE_ENTRY_REPORT_ANNOTATION as ENTRY_REPORT
from crier.kube.model.service import ServicePort
from speaker.features.egress import cleanup
from speaker.features.egress import feature as egress
from speaker.features.node_entries import feature as node_entries
from speaker.features.persistence.kernel import leftovers
from speaker.features.symmetric_routing import feature as symmetric_routing
from speaker.ipc.messages import FailingPorts, InterfaceAddress, LanLink, NodeAddresses, NotSent, TcpPort
from tests.speaker.controlplane.lab import SPACE, open_cluster, running
from tests.tools.waiting import until

VIP = "10.20.30.2"
INTERFACES = NodeAddresses((InterfaceAddress("192.0.2.1", "eth0"),), links=(LanLink(2, "eth0", bytes(6)),))
GATEWAY = GatewayStatus(pool="default", gateway="10.20.30.1/24", state="active")


@pytest.fixture
async def cluster(virtual_clock, monkeypatch):
    """A cluster with one Service.  Fakes replace each feature's access to this machine's kernel."""
    worker = SimpleNamespace(paths=["a return path"], close=lambda: None, update=report_gateway)
    monkeypatch.setattr(symmetric_routing, "Worker", lambda *_: worker)
    monkeypatch.setattr(egress, "KernelTable", MagicMock())
    monkeypatch.setattr(egress, "describe_lan_addresses", lambda _: "")
    monkeypatch.setattr(leftovers, "remove_egress_table", MagicMock())
    monkeypatch.setattr(cleanup.flows, "delete_all", MagicMock())
    async with open_cluster() as opened:
        await opened.make_service("web", VIP)
        yield opened


async def report_gateway(annotations, *_):
    return (GATEWAY,) if annotations else ()


@asynccontextmanager
async def after_each_input(cluster, *flags):
    """Run a control plane, and give it each kind of input that has a hook."""
    async with running(cluster, *flags) as speaker:
        await speaker.wait_for_vips(VIP)
        await speaker.dataplane.send(INTERFACES)
        await speaker.dataplane.send(FailingPorts("iris2", (TcpPort(VIP, 80),)))
        await speaker.dataplane.send(NotSent("iris2"))
        speaker.program._handle_bgp_sessions()
        speaker.program._report_connections("iris2", "", Connections())
        await until(lambda: read_lease(cluster))
        await cluster.rest()  # until the control plane has seen all changes in the API
        yield speaker


async def read_lease(cluster):
    lease = await cluster.get_object(resources.LEASES, speaker_object_name("iris1"), SPACE)
    return lease and lease["metadata"].get("annotations", {})


async def read_status(speaker, query=""):
    return json.loads((await speaker.fetch(f"/status{query}"))[1])


# While a pool has some node's own address, each speaker reports in its Lease which ports are in use.  It says
# `omits-ports` instead if the address is another node's, or for over 500 ports.  `ipvs` is kube-proxy's mode.
async def prepare_node_entries(cluster, monkeypatch, ports=(22,)):
    """Give iris1 and iris2 the addresses 192.0.2.1 and 192.0.2.2, and let iris1 listen on TCP ports."""
    monkeypatch.setattr(node_entries, "kube_proxy_mode", AsyncMock(return_value="ipvs"))
    monkeypatch.setattr(
        node_entries, "read_listening_ports", lambda own: {(own[0], ServicePort("TCP", n)) for n in ports}
    )
    for number in (1, 2):
        address = {"type": "InternalIP", "address": f"192.0.2.{number}"}
        await cluster.set_status(resources.NODES, f"iris{number}", None, {"addresses": [address]})


async def until_reported(cluster, report):
    await until(lambda: read_lease(cluster), lambda found: found.get(ENTRY_REPORT, "") == report)
