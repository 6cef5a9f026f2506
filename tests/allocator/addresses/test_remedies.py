"""Tests that the remedy for a refused address fits the cause.

A *remedy* is the advice in the Event; each constant is one such sentence.  `choose_addresses` returns a
`Refusal` if the Service cannot get the `wanted` address.  In the allocation table, 192.0.2.7 is in use with
the sharing key "k" and the same port, 192.0.2.8 is reserved for another Service, and the pool avoids
addresses that end in .255.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from allocator.addresses.assignment import Assignment, Reservation, SharingKey
from allocator.addresses.choose import (
    ANOTHER_ADDRESS,
    ANOTHER_PORT,
    BUGGY_ADDRESS,
    ONE_POOL,
    Refusal,
    RefusalReason,
    choose_addresses,
)
from allocator.addresses.request import read_request
from allocator.addresses.table import AllocationTable
from crier.kube.model.addresses import parse_address
from crier.kube.model.service import Service, ServicePort
from tests.allocator.simulated_cluster import pool, pools

HTTP = ServicePort("TCP", 80)


@pytest.mark.parametrize(
    ("wanted", "key", "remedy"),
    [
        ("192.0.2.7", "", RefusalReason.IN_USE.value),
        ("192.0.2.7", "k", ANOTHER_PORT),
        ("192.0.2.8", "", ANOTHER_ADDRESS),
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
    table.reserve(Reservation("a/former", (parse_address("192.0.2.8"),), until=1.0, exclusive=True))
    service = Service(
        namespace="a",
        name="web",
        type="LoadBalancer",
        cluster_ips=("10.96.0.9", "fd00::9")[: wanted.count(",") + 1],
        ip_family_policy="RequireDualStack" if "," in wanted else "SingleStack",
        ports=(HTTP,),
        annotations={"metallb.io/loadBalancerIPs": wanted, "metallb.io/allow-shared-ip": key},
    )
    refusal = choose_addresses(read_request(service, {}), table)  # {}: the namespace's labels
    assert isinstance(refusal, Refusal)
    assert refusal.find_remedy("a/web", "metallb-system").words == remedy
