"""Tests that a running controller gives out the addresses of pools that get them from the LAN.

The entry `0.0.0.0/32` means DHCP, and `::200-::250` these suffixes in the LAN's /64.  A Kubernetes Lease has
the controller's *decision*: each pool's prefix, and the DHCP `leases` that speakers shall request.
`open_cluster` starts an in-process API server.  Its `ips(name)` reads a Service's status, and `rest()` waits
until the controller is idle.
"""

from __future__ import annotations

from ipaddress import IPv6Network

import trio

from allocator.features.dynamic_pools.dhcp_leases import NO_CLIENT, REPORT_TIMEOUT
from crier.kube.model.dynamic_pools import (
    STATE_LEASE,
    DynamicState,
    StateLease,
)
from crier.kube.resources import LEASES, NODES
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster, open_controller
from tests.allocator.features.dynamic_pools.reports import report_prefix
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until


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


async def read_state(cluster: Cluster) -> DynamicState:
    await cluster.rest()
    return StateLease.decode(await cluster.api.get(LEASES, STATE_LEASE, namespace=SYSTEM)).state


@on_virtual_clock
async def test_the_decision_survives_its_deletion_and_a_restart_and_unknown_nodes_have_no_vote() -> None:
    async with open_cluster() as cluster:
        async with open_controller(cluster):
            await cluster.api.create(NODES, {"metadata": {"name": "node-1"}})
            await cluster.add_pool("home", "::200-::250")
            await report_prefix(cluster, "2001:db8:1::/64")
            await cluster.add_service_and_wait("web", ipFamilies=["IPv6"])
            await cluster.api.delete(NODES, "node-1")
            await cluster.rest()
            await report_prefix(cluster, "2001:db8:2::/64")
            decision = await read_state(cluster)
            assert decision.prefixes == {"home": IPv6Network("2001:db8:1::/64")}
            await cluster.api.delete(LEASES, STATE_LEASE, namespace=SYSTEM)
            assert await read_state(cluster) == decision
        async with open_controller(cluster):
            assert await read_state(cluster) == decision
            assert cluster.ips("web") == ["2001:db8:1::200"]


@on_virtual_clock
async def test_two_clusters_use_different_mac_addresses_and_warn_if_no_speaker_requests_the_lease() -> None:
    macs = set()
    for _ in range(2):
        async with open_cluster() as cluster, open_controller(cluster):
            await cluster.add_pool("home", "0.0.0.0/32")
            await cluster.add_service("web")
            macs.add((await read_state(cluster)).leases[0].mac)
            await trio.sleep(REPORT_TIMEOUT)
            await cluster.rest()
            assert NO_CLIENT in str(cluster.events.objects)  # the warning's text; no speaker runs here
    assert len(macs) == 2
