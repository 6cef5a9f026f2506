"""Repeats MetalLB's end-to-end tests of address allocation with a running controller.

`open_any_cluster` runs a test with the embedded API server on a virtual clock, and with a real
kube-apiserver.  `open_controller` runs a controller.  `cluster.rest()` waits until the controller has nothing
left to write.  `events_with(reason)` lists (object, message, count).  `pool_counters` returns a pool's
status, each count as (IPv4, IPv6).  `ips` reads a Service's status, and `pool_of` its annotation with the
pool's name.  The ConfigurationState is the object in which the controller says if the pools are valid.
A Service asks for one IPv4 address by default.  A refusal ends with why each pool does not fit, in brackets.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from allocator.status import writer as config_status_writer
from crier.kube import resources
from crier.kube.resources import IP_ADDRESS_POOLS, SERVICES, Resource
from tests.allocator.clusters import SYSTEM, Cluster, open_controller
from tests.allocator.conftest import OpenCluster
from tests.tools.waiting import until


async def set_pool(cluster: Cluster, name: str, *addresses: str) -> None:
    body = {"spec": {"addresses": addresses}}
    await cluster.api.patch(IP_ADDRESS_POOLS, name, body, namespace=SYSTEM)


async def until_addresses(cluster: Cluster, name: str, *addresses: str) -> None:
    """Wait until the Service has exactly these addresses."""
    await until(lambda: cluster.ips(name) == list(addresses))


async def until_refused(cluster: Cluster, name: str, why: str) -> None:
    """Wait until the Service has no address and an Event says why."""

    def reported() -> bool:
        return any(
            service == name and why in text for service, text, _ in cluster.events_with("AllocationFailed")
        )

    await until(lambda: reported() and not cluster.ips(name))


async def test_pools_come_shrink_and_go(open_any_cluster: OpenCluster) -> None:
    async with open_any_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool("one", "192.0.2.0/30")
        await cluster.add_pool("two", "198.51.100.0/30")
        for name in ("a", "b"):
            await cluster.add_service(name)
            await until(partial(cluster.ips, name))
        assert (cluster.ips("a"), cluster.ips("b")) == (["192.0.2.0"], ["192.0.2.1"])
        # The pool loses an address that is in use: only its holder moves.
        await set_pool(cluster, "one", "192.0.2.0/32")
        await until_addresses(cluster, "b", "198.51.100.0")
        assert cluster.ips("a") == ["192.0.2.0"]
        # The Event ClearAssignment says that a Service has lost its address.
        await until(lambda: [name for name, _, _ in cluster.events_with("ClearAssignment")] == ["b"])
        await until(lambda: cluster.pool_counters("one") == {"assigned": (1, 0), "available": (0, 0)})
        # A pool with another name takes over the address: only the annotation changes.
        await cluster.add_pool("renamed", "198.51.100.0/24")
        await until(lambda: cluster.configuration_state().get("result") == "Invalid")  # it overlaps "two"
        await cluster.api.delete(IP_ADDRESS_POOLS, "two", namespace=SYSTEM)
        await until(lambda: cluster.pool_of("b") == "renamed")
        assert cluster.ips("b") == ["198.51.100.0"]
        await cluster.rest()
        assert [name for name, _, _ in cluster.events_with("ClearAssignment")] == ["b"], "no more than before"
        await cluster.api.delete(IP_ADDRESS_POOLS, "one", namespace=SYSTEM)
        await until(lambda: cluster.ips("a") and cluster.ips("a")[0].startswith("198.51.100."))
        await cluster.api.delete(IP_ADDRESS_POOLS, "renamed", namespace=SYSTEM)
        for name in ("a", "b"):
            await until_refused(cluster, name, "no available IPs (no pool is configured)")
            assert cluster.pool_of(name) == ""


async def test_dual_stack_comes_and_goes(open_any_cluster: OpenCluster) -> None:
    """Change a Service and its pools through all IP family policies and families."""
    four, six = "192.0.2.0/31", "2001:db8::/127"
    async with open_any_cluster() as cluster, open_controller(cluster):

        async def set_policy(name: str, wanted: str, *families: str) -> None:
            spec: dict[str, Any] = {"ipFamilyPolicy": wanted}
            if families:  # a change to one family needs fewer clusterIPs, too
                found = cluster.services.objects["default/s"]["spec"]
                spec |= {"ipFamilies": families, "clusterIPs": found["clusterIPs"][: len(families)]}
            await cluster.patch_service(name, {"spec": spec})

        await cluster.add_pool("p", four)
        await cluster.add_service("s", ipFamilyPolicy="PreferDualStack")
        await until_addresses(cluster, "s", "192.0.2.0")
        why = "no available IPs in pool p for ipv6 IPFamily (p: has no ipv6 addresses)"
        failed = f"cannot assign additional IP in PreferDualStack: {why}"
        await until(lambda: cluster.events_with("AdditionalAssignFailed") == [("s", failed, 1)])
        # The Service does not move to a new pool that has both families.
        await cluster.add_pool("dual", "198.51.100.0/31", "2001:db8:9::/127", autoAssign=False)
        await cluster.rest()
        assert cluster.ips("s") == ["192.0.2.0"]
        # The Service needs both families from one pool now, and "dual" serves only on request.
        await set_policy("s", "RequireDualStack")
        await until_refused(
            cluster, "s", "no available IPs (dual: autoAssign is false; p: is not dual-stack)"
        )
        await set_policy("s", "PreferDualStack")
        await until_addresses(cluster, "s", "192.0.2.0")
        # its pool gets the other family
        await set_pool(cluster, "p", four, six)
        await until_addresses(cluster, "s", "192.0.2.0", "2001:db8::")
        await set_policy("s", "RequireDualStack")
        await cluster.rest()
        assert cluster.ips("s") == ["192.0.2.0", "2001:db8::"]
        # down to one family and up again
        await set_policy("s", "SingleStack", "IPv4")
        await until_addresses(cluster, "s", "192.0.2.0")
        await set_policy("s", "PreferDualStack")
        await until_addresses(cluster, "s", "192.0.2.0", "2001:db8::")
        # its pool loses a family
        await set_pool(cluster, "p", six)
        await until_addresses(cluster, "s", "2001:db8::")
        await cluster.patch_service("s", {"metadata": {"annotations": {"metallb.io/address-pool": "dual"}}})
        await until_addresses(cluster, "s", "198.51.100.0", "2001:db8:9::")


async def test_overlapping_pools_one_after_the_other(open_any_cluster: OpenCluster) -> None:
    """The second pool is rejected until the first one no longer overlaps."""
    async with open_any_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool("one", "192.0.2.0/24")
        await cluster.add_service("a", load_balancer_ip="192.0.2.200")
        await until_addresses(cluster, "a", "192.0.2.200")
        await cluster.add_pool("two", "192.0.2.128/25")
        await until(lambda: cluster.configuration_state().get("result") == "Invalid")
        text = (
            'spec.addresses: CIDR "192.0.2.128/25" in pool "two" overlaps with already defined '
            'CIDR "192.0.2.0/24" in pool "one"'
        )
        assert cluster.configuration_state()["errorSummary"] == f"configuration error: two: {text}"
        await until(lambda: len(cluster.events_with("ConfigurationError")) == 2)
        assert {(name, said) for name, said, _ in cluster.events_with("ConfigurationError")} == {
            (name, f"configuration error: {text}") for name in ("one", "two")
        }
        await cluster.add_service("b", annotations={"metallb.io/address-pool": "two"})
        why = "not all pools are in use, because of faults in two (two: has no ipv4 addresses)"
        await until_refused(cluster, "b", f"no available IPs in pool two for ipv4 IPFamily; {why}")
        assert cluster.ips("a") == ["192.0.2.200"], "it keeps what it has"
        await set_pool(cluster, "one", "192.0.2.0/25")
        await until_addresses(cluster, "b", "192.0.2.128")
        await until(lambda: cluster.configuration_state().get("result") == "Valid")
        await cluster.rest()
        assert cluster.ips("a") == ["192.0.2.200"]
        await until(lambda: cluster.pool_of("a") == "two")  # its address is now in that pool


async def test_the_status_of_a_pool(open_any_cluster: OpenCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The pool has a /30 and a /126.  A Service is created, the pool grows, and the Service is deleted."""
    monkeypatch.setattr(config_status_writer, "COUNTERS_INTERVAL", 0.0)  # no pause between writes
    async with open_any_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool("one", "192.0.2.0/30", "2001:db8::/126")
        await until(lambda: cluster.pool_counters("one") == {"assigned": (0, 0), "available": (4, 4)})
        await cluster.add_service("s", ipFamilyPolicy="RequireDualStack")
        await until(lambda: cluster.pool_counters("one") == {"assigned": (1, 1), "available": (3, 3)})
        await set_pool(cluster, "one", "192.0.2.0/29", "2001:db8::/125")
        await until(lambda: cluster.pool_counters("one") == {"assigned": (1, 1), "available": (7, 7)})
        await cluster.api.delete(SERVICES, "s", namespace="default")
        await until(lambda: cluster.pool_counters("one") == {"assigned": (0, 0), "available": (8, 8)})


async def test_faulty_advertisements_get_events_and_allocation_goes_on(open_any_cluster: OpenCluster) -> None:
    async with open_any_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool("p", "192.0.2.0/28")
        await cluster.add_service("s")

        async def add(resource: Resource, name: str, spec: dict[str, Any]) -> None:
            head = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"name": name}}
            await cluster.api.create(resource, {**head, "spec": spec}, namespace=SYSTEM)

        await add(resources.L2_ADVERTISEMENTS, "ad", {"ipAddressPools": ["p", "later"]})
        text = "spec.ipAddressPools[1]: there is no IPAddressPool 'later': the name selects nothing"
        await until(lambda: cluster.events_with("UnknownReference") == [("ad", text, 1)])
        (event,) = [
            event for event in cluster.events.objects.values() if event["reason"] == "UnknownReference"
        ]
        assert event["involvedObject"]["uid"]
        assert event["type"] == "Warning"

        # Invalid: a /24 route would cover more than the pool's /28.
        await add(resources.BGP_ADVERTISEMENTS, "wide", {"aggregationLength": 24})
        await until(lambda: [name for name, _, _ in cluster.events_with("ConfigurationError")] == ["wide"])
        # Allocation goes on, and the ConfigurationState judges only the pools, as in MetalLB.
        await cluster.add_service_and_wait("t")
        await until(lambda: cluster.configuration_state().get("result"))
        assert [each["type"] for each in cluster.configuration_state()["conditions"]] == [
            "poolReconcilerValid"
        ]
        assert cluster.configuration_state()["result"] == "Valid"
