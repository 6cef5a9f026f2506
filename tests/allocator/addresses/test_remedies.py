"""Tests that the remedy for a refused address fits the cause.

A *remedy* is the advice in the Event; each constant, and the value of each `RefusalReason`, is one such
sentence.  `explain_refusal` says why the Service cannot get the `wanted` address.  In the
allocation table, 192.0.2.7 is in use with the sharing key "k" and the same port, 192.0.2.8 is reserved for
another Service, and the pool avoids addresses that end in .255.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from allocator.addresses.assignment import Assignment, SharingKey
from allocator.addresses.explain.explanation import RefusalReason
from allocator.addresses.explain.in_use import (
    ANOTHER_PORT,
    ANOTHER_PORT_THAN_NODE,
    WAIT_FOR_RELEASE,
)
from allocator.addresses.explain.refusals import BUGGY_ADDRESS, ONE_POOL
from allocator.addresses.reservations import Reservation, State
from allocator.addresses.table import AllocationTable
from crier.kube.model.addresses import parse_address
from crier.kube.model.other_hosts import OtherHost, Role
from crier.kube.model.service import Service, ServicePort
from crier.policy.node_entries import NodeEntry
from tests.allocator.service_cases import lb
from tests.allocator.simulated_cluster import explain_refusal, pool, pools

HTTP = ServicePort("TCP", 80)


@pytest.mark.parametrize(
    ("wanted", "key", "remedy"),
    [
        ("192.0.2.7", "", RefusalReason.IN_USE.value),
        ("192.0.2.7", "k", ANOTHER_PORT),
        ("192.0.2.8", "", WAIT_FOR_RELEASE),
        ("192.0.2.9,2001:db8::1", "", ONE_POOL),  # they are in two pools
        ("192.0.2.255", "", BUGGY_ADDRESS),
        ("198.51.100.1", "", RefusalReason.NOT_ALLOWED.value),  # in no pool
    ],
)
def test_the_remedy_for_a_requested_address(wanted: str, key: str, remedy: str) -> None:
    four, six = pools(pool("four", "192.0.2.0/24"), pool("six", "2001:db8::/64"))
    table = AllocationTable((replace(four, avoid_buggy_ips=True), six))
    table.assign(
        Assignment("a/other", "four", (parse_address("192.0.2.7"),), frozenset({HTTP}), SharingKey("k"))
    )
    table.set_reservations(
        "a/former", [Reservation("a/former", (parse_address("192.0.2.8"),), 1.0, state=State.HELD)]
    )
    table.set_requested("a/other", [parse_address("192.0.2.7")])
    service = Service(
        namespace="a",
        name="web",
        type="LoadBalancer",
        cluster_ips=("10.96.0.9", "fd00::9")[: wanted.count(",") + 1],
        ip_family_policy="RequireDualStack" if "," in wanted else "SingleStack",
        ports=(HTTP,),
        annotations={"metallb.io/loadBalancerIPs": wanted, "metallb.io/allow-shared-ip": key},
    )
    refusal = explain_refusal(service, table)
    assert refusal.find_remedy("a/web", "metallb-system").words == remedy


FULL, GATEWAY = "no available IPs in pool p", "is an address of a gateway"
BLOCKED = {  # a pool's entries, the Service's family, and how the explanation and the remedy begin
    "the node needs the port": (["10.0.0.1/32"], "v4", '"10.0.0.1" is an address', ANOTHER_PORT_THAN_NODE),
    "the node's address is unsafe": (["10.0.0.2/32"], "v4", '"10.0.0.2" is an address', "end that cause"),
    "a Service has the node's address": (["10.0.0.3/32"], "v4", '"10.0.0.3" is in', "let the Services share"),
    "the node's address is IPv4": (["10.0.0.4/32"], "v6", "has no ipv6", "add addresses"),
    "only a gateway": (["10.0.0.9/32"], "v4", f'"10.0.0.9" {GATEWAY}', "add addresses"),
    "a range of gateways": (["10.0.0.10/31"], "v4", f"{FULL} for ipv4 IPFamily, and ", "add addresses"),
    "the gateway that no Service has": (
        ["10.0.0.8/32", "10.0.0.9/32"], "v4", f'{FULL} for ipv4 IPFamily, and "10.0.0.9" {GATEWAY}', "add"
    ),
    "gateways of another family": (["10.0.0.10/31"], "v6", "has no ipv6", "add addresses"),
}  # fmt: skip


@pytest.mark.parametrize(("entries", "family", "why", "remedy"), BLOCKED.values(), ids=BLOCKED)
def test_a_full_pool_explains_the_addresses_of_hosts(entries, family, why, remedy) -> None:
    """.1 to .5 are nodes' addresses that pools offer, and .8 to .11 gateways.  Services have .3 and .8."""
    ips = [parse_address(f"10.0.0.{number}") for number in range(12)]
    table = AllocationTable(pools(pool("p", *entries), pool("other", "10.0.0.5/32")))
    # The node needs port 80 of .1 for nginx, and no Service may have .2.
    limits = {1: {"protected_ports": {HTTP: "nginx"}}, 2: {"danger": "but it floats"}, 3: {}, 4: {}, 5: {}}
    table.set_node_entries({ips[n]: NodeEntry(ips[n], "node-1", **fields) for n, fields in limits.items()})
    table.set_node_addresses(dict.fromkeys(ips[8:], OtherHost(Role.GATEWAY)))
    for held in filter(table.pools.pool_containing, (ips[3], ips[8])):
        table.assign(Assignment("a/other", "p", (held,)))
    asked = lb(family, pool="p")  # a Service with port 80 that requests the pool
    # Only a Service that shares has its ports in `ports`.
    for each in (asked, replace(asked, ports=(), unshared_ports=(HTTP,))):
        refusal = explain_refusal(each, table)
        assert dict(refusal.pools)["p"].startswith(why)
        assert refusal.find_remedy("a/web", "metallb-system").words.startswith(remedy)
