"""Tests that a running controller gives out the addresses of a pool that follows the LAN's IPv6 prefix.

The entry `::200-::250` means these suffixes in the LAN's /64.  `open_cluster` starts an in-process API
server.  Its `ips(name)` reads a Service's status, and `rest()` waits until the controller is idle.
"""

from __future__ import annotations

from ipaddress import IPv6Network

from crier.kube.model.dynamic_pools import LanReport, PoolReport, encode
from crier.kube.model.node_facts import LAN_REPORT_ANNOTATION, facts_document
from crier.kube.resources import LEASES, NODES
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until


async def report_prefix(cluster: Cluster, prefix: str) -> None:
    """Write the Lease in which the speaker of node-1 reports the prefix on the LAN of the pool `home`."""
    report = LanReport({"home": PoolReport("eth0", (IPv6Network(prefix),))})
    lease = facts_document("node-1", "uid", {LAN_REPORT_ANNOTATION: encode(report)}, {}, ())
    await cluster.api.apply(LEASES, lease, namespace=SYSTEM, field_manager="speaker")


@on_virtual_clock
async def test_a_service_keeps_its_suffix_in_each_prefix_that_a_speaker_reports() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await cluster.api.create(NODES, {"metadata": {"name": "node-1"}})
        await cluster.add_pool("home", "::200-::250")
        await cluster.add_service("web", ipFamilies=["IPv6"])
        await cluster.rest()
        assert cluster.ips("web") == [], "no prefix is known yet"

        await report_prefix(cluster, "2001:db8:1::/64")
        await until(lambda: cluster.ips("web") == ["2001:db8:1::200"])

        await report_prefix(cluster, "2001:db8:2::/64")
        await until(lambda: cluster.ips("web") == ["2001:db8:2::200"])
