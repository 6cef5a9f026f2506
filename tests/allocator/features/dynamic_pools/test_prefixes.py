"""Tests pools of IPv6 suffixes in the controller: the choice of the prefix, and the Services' addresses.

The entry `::200-::250` means these suffixes in the /64 that the speakers see on the LAN.
`service(name, family)` is a LoadBalancer, and `SimulatedCluster` gives the allocator a simulated API server.
Its `put` adds Services, and `settle` allocates.  `resolve_pools` turns suffixes into addresses.
"""

from __future__ import annotations

import json
from ipaddress import IPv6Network

import pytest

from allocator.addresses.reconcile import Allocator
from allocator.features.dynamic_pools.prefixes import choose_prefixes
from crier.kube.model.dynamic_pools import DynamicState, LanReport, PoolReport, decode_report, encode
from crier.kube.model.pool import read_pools
from crier.policy.dynamic_pools import resolve_pools
from crier_cli.check.checker import Checker
from tests.allocator.simulated_cluster import SimulatedCluster, pool, pools, service

GLOBAL_1, GLOBAL_2, UNIQUE_LOCAL = (
    IPv6Network(f"{each}::/64") for each in ("2001:db8:1", "2001:db8:2", "fd00:1")
)
HOME = pools(pool("home", "::200-::250", "192.0.2.0/28"))


def use_prefix(cluster, prefix):
    """Give the pool `home` this prefix, and return the addresses of each Service afterwards."""
    cluster.allocator.configure(
        resolve_pools(DynamicState({"home": prefix} if prefix else {}), HOME), cluster.now
    )
    cluster.put(*cluster.services.values()).settle()
    return {each.name: each.ingress_ips for each in cluster.services.values()}


def requesting(name, address):
    return service(name, "v6", annotations={"metallb.io/loadBalancerIPs": address})


@pytest.mark.parametrize("restarts", [False, True])
def test_each_service_keeps_its_suffix(restarts):
    cluster = SimulatedCluster().put(service("a", "v6"), service("b", "dual"), service("c", "v6"))
    use_prefix(cluster.put(requesting("suffix", "::240"), requesting("whole", "2001:db8:1::241")), GLOBAL_1)
    del cluster.services["default/a"]
    if restarts:
        cluster.allocator = Allocator()
        # A new controller that knows no prefix yet takes no address away.
        assert use_prefix(cluster, None)["c"] == ("2001:db8:1::202",)
    assert use_prefix(cluster, GLOBAL_2) == {
        "b": ("192.0.2.0", "2001:db8:2::201"),
        "c": ("2001:db8:2::202",),
        "suffix": ("2001:db8:2::240",),
        "whole": ("2001:db8:2::241",),  # even a request for a whole address follows the prefix
    }


def test_a_fixed_pool_keeps_its_addresses_in_the_prefix():
    both = pools(pool("fixed", "2001:db8:1::200/128"), pool("home", "::200-::201"))
    _, home = resolve_pools(DynamicState({"home": GLOBAL_1}), both)
    assert home.networks == (IPv6Network("2001:db8:1::201/128"),)


def test_two_pools_may_not_have_the_same_suffix():
    assert "overlaps" in read_pools([pool("a", "::200-::250"), pool("b", "::240/124")]).errors[0].text


@pytest.mark.parametrize(
    ("present", "reported_by_nodes", "chosen"),
    [
        (None, [[GLOBAL_1], [GLOBAL_2], [GLOBAL_1]], GLOBAL_1),
        (GLOBAL_1, [[GLOBAL_1, GLOBAL_2], [GLOBAL_1, GLOBAL_2]], GLOBAL_1),  # a tie
        (GLOBAL_1, [[GLOBAL_1], [GLOBAL_2], [GLOBAL_2]], GLOBAL_2),
        (GLOBAL_1, [[], []], GLOBAL_1),
        (GLOBAL_1, [[UNIQUE_LOCAL], [UNIQUE_LOCAL]], GLOBAL_1),  # the router has lost its uplink
        (UNIQUE_LOCAL, [[UNIQUE_LOCAL, GLOBAL_1], [UNIQUE_LOCAL]], GLOBAL_1),
        (None, [[]], None),
    ],
)
def test_the_pool_keeps_its_prefix_unless_a_global_or_more_common_one_is_reported(
    present, reported_by_nodes, chosen
):
    reports = [
        decode_report(encode(LanReport({"home": PoolReport("eth0", tuple(each))})))
        for each in reported_by_nodes
    ]
    assert choose_prefixes(HOME, {"home": present} if present else {}, reports).get("home") == chosen


@pytest.mark.parametrize("prefix", ["fe80::/64", "2001:db8::/48", "192.0.2.0/24", "2001:db8::%1/64", 7, None])
def test_a_report_with_an_invalid_prefix_is_ignored(prefix):
    text = json.dumps({"pools": {"home": {"interface": "eth0", "prefixes": [prefix]}}})
    assert decode_report(text) == LanReport()


@pytest.mark.parametrize(("suffix", "errors"), [("::240", 0), ("::260", 1)])
def test_crier_check_compares_a_requested_suffix_with_the_pool(suffix, errors):
    """`crier check` validates manifests offline.  `finish` returns its findings."""
    checker = Checker()
    manifests = f"""
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {{name: home}}
spec: {{addresses: ["::200-::250"]}}
---
apiVersion: v1
kind: Service
metadata: {{name: web, annotations: {{metallb.io/loadBalancerIPs: "{suffix}"}}}}
spec: {{type: LoadBalancer, ports: [{{port: 80}}]}}
"""
    checker.read("home.yaml", manifests.encode())
    assert len(checker.finish()) == errors
