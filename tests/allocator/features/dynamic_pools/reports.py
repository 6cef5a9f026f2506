"""Plays a speaker that reports what it has learned on its LAN."""

from __future__ import annotations

from ipaddress import IPv6Network

from crier.kube.model.dynamic_pools import (
    LanReport,
    PoolReport,
    encode,
)
from crier.kube.model.node_facts import LAN_REPORT_ANNOTATION, facts_document
from crier.kube.resources import LEASES
from tests.allocator.clusters import SYSTEM, Cluster


async def report_prefix(cluster: Cluster, prefix: str) -> None:
    """Write the Lease in which the speaker of node-1 reports the prefix on the LAN of the pool `home`."""
    report = LanReport({"home": PoolReport("eth0", (IPv6Network(prefix),))})
    lease = facts_document("node-1", "uid", {LAN_REPORT_ANNOTATION: encode(report)}, {}, ())
    await cluster.api.apply(LEASES, lease, namespace=SYSTEM, field_manager="speaker")
