"""`backends` returns the pods of a port's detour as text, and None if the port is left to kube-proxy."""

import socket
from ipaddress import ip_address, ip_network

import pytest

from speaker.features.dead_nodes import plan as planning
from speaker.features.dead_nodes.plan import Plan
from tests.speaker.features.dead_nodes.builders import (
    HTTP,
    HUNG,
    SILENT,
    VIP4,
    VIP6,
    endpoint_slice,
    frontend,
    plan,
    pod,
    pods_on,
    service,
)


def backends(planned, key=None):
    detour = planned.detours.get(key or frontend())
    return detour and [f"{ip_address(address)} {port}" for address, port in detour.backends]


def hosts(pods, gone=None):
    found = backends(plan([service()], [endpoint_slice(pods)], gone))
    return found and [each.split()[0] for each in found]


def test_new_flows_go_to_the_pods_of_the_other_nodes():
    planned = plan([service()], [endpoint_slice(pods_on(1, 2, 3))])
    assert backends(planned) == ["10.0.1.1 8080", "10.0.2.2 8080"]
    assert planned.detours[frontend()].avoided == {ip_address("10.0.3.3").packed}
    assert (planned.nodes, planned.services) == ({"node-3"}, {"default/web"})


@pytest.mark.parametrize(
    "pods",
    [
        pods_on(1, 2),
        pods_on(3, 3),
        [*pods_on(1), pod("10.0.3.1", "node-3", ready=False, serving=True)],
        [*pods_on(3), pod("10.0.1.1", "node-1", ready=False, serving=True, terminating=True)],
        [*pods_on(3), pod("db.example.org", "node-1"), pod("x" * 200, "node-1"), {"nodeName": "node-1"}],
    ],
)
def test_only_a_service_with_ready_pods_both_there_and_elsewhere_gets_a_detour(pods):
    assert plan([service()], [endpoint_slice(pods)]) == Plan()


@pytest.mark.parametrize(
    "other",
    [
        service(externalTrafficPolicy="Local"),
        service(sessionAffinity="ClientIP"),
        service(labels={"service.kubernetes.io/service-proxy-name": ""}),
        service(entry={"ipMode": "Proxy"}),
        service(loadBalancerClass="other"),
        service(vips=["198.51.100.1"]),
        service(vips=["no address"]),
        service(type="ClusterIP"),
        service("other"),
    ],
)
def test_other_services_are_left_to_their_proxy(other):
    assert plan([other], [endpoint_slice(pods_on(1, 2, 3))]) == Plan()


@pytest.mark.parametrize(
    ("nodes", "gone", "remaining"),
    [
        ((1, 3), {"node-3": HUNG}, ["10.0.1.1"]),
        ((1, 3, 3), {"node-3": HUNG}, None),
        ((1, 3, 3), {"node-3": SILENT}, ["10.0.1.1"]),
        ((1, 2, 3), {"node-2": HUNG, "node-3": SILENT}, ["10.0.1.1", "10.0.2.2"]),
        ((1, 2, 3, 1), {"node-2": HUNG, "node-3": SILENT}, ["10.0.1.1", "10.0.1.4"]),
    ],
)
def test_a_node_that_replies_is_avoided_only_while_half_of_the_pods_remain(nodes, gone, remaining):
    assert hosts(pods_on(*nodes), gone) == remaining


def test_each_port_and_family_has_its_own_pods():
    dns = {"name": "dns", "protocol": "UDP", "port": 80}
    slices = [
        endpoint_slice(pods_on(1, 3), ports=[{**HTTP, "port": 8080}, {**dns, "port": 53}]),
        endpoint_slice(pods_on(2), ports=[{**HTTP, "port": 9090}, {**dns, "protocol": "TCP"}]),
        endpoint_slice(pods_on(1), ports=[{**HTTP, "port": 8080}]),  # a pod that changes its slice
        endpoint_slice(pods_on(4), ports=[{**HTTP, "port": None}]),
        endpoint_slice([pod("fd00::1", "node-1"), pod("fd00::3", "node-3")]),
    ]
    planned = plan([service(vips=(VIP4, VIP6), ports=[HTTP, dns])], slices)
    assert {key: backends(planned, key) for key in planned.detours} == {
        frontend(): ["10.0.1.1 8080", "10.0.2.1 9090"],
        frontend(protocol=socket.IPPROTO_UDP): ["10.0.1.1 53"],
        frontend(VIP6): ["fd00::1 8080"],
    }


@pytest.mark.parametrize(
    ("hints", "remaining"),
    [
        ([{"zones": "a"}, {"zones": "b"}, {"zones": "a"}], ["10.0.1.1"]),
        ([{"zones": "a"}, {"zones": "b"}, {"zones": "b"}], None),  # kube-proxy does not choose node-3 anyway
        ([{"zones": "b"}, {"zones": "c"}, {"zones": "a"}], ["10.0.1.1", "10.0.2.1"]),
        ([{"zones": "a"}, {}, {"zones": "b"}], ["10.0.1.1", "10.0.2.1"]),  # all pods need a hint
        ([{"zones": "ca"}, {"zones": "b"}, {"zones": "a"}], ["10.0.1.1"]),
        ([{"nodes": [f"node-{number}"], "zones": "a"} for number in (1, 2, 3)], None),
        ([{"nodes": ["node-4"], "zones": zone} for zone in "baa"], ["10.0.2.1"]),
    ],
)
def test_near_pods_are_preferred_as_by_kube_proxy(hints, remaining):
    pods = [pod(f"10.0.{number}.1", f"node-{number}", **each) for number, each in enumerate(hints, 1)]
    assert hosts(pods) == remaining


@pytest.mark.parametrize(
    ("ranges", "sources"),
    [
        ([" 198.51.100.7/24 ", "fd00::/8", "010.0.0.0/8"], ["198.51.100.0/24"]),
        ([f"10.{number}.0.0/16" for number in range(70)], [f"10.{number}.0.0/16" for number in range(64)]),
        (["fd00::/8"], []),
    ],
)
def test_a_detour_is_only_for_sources_that_are_surely_admitted(ranges, sources):
    planned = plan([service(loadBalancerSourceRanges=ranges)], [endpoint_slice(pods_on(1, 3))])
    expected = [tuple(map(ip_network, sources))] if sources else []
    assert [each.sources for each in planned.detours.values()] == expected


def test_a_huge_service_does_not_take_the_room_of_others(monkeypatch):
    monkeypatch.setattr(planning, "MAX_SIZE", 6)
    sizes = {"a": 3, "b": 2, "c": 2, "d": 2}
    services = [service(name, [f"192.0.2.{ord(name)}"]) for name in sizes]
    slices = [endpoint_slice(pods_on(3, *[1] * (size - 1)), name) for name, size in sizes.items()]
    assert plan(services, slices).services == {"default/b", "default/c", "default/d"}
