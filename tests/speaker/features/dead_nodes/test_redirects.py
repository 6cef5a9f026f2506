"""The Service `web` has a pod on each node, and an ingress controller has one on node-1, which plans."""

import socket
from ipaddress import ip_network

import pytest

from speaker.features.dead_nodes.timeline import Phase
from tests.speaker.features.dead_nodes.builders import (
    HTTP,
    backends,
    endpoint_slice,
    frontend,
    ingress,
    internal,
    later_plan,
    packed,
    plan,
    pod,
    pods_on,
    service,
)

FIRST, SECOND, DEAD = PODS = pods_on(1, 2, 3)
TO_DEAD_POD = frontend("10.0.3.3", port=8080)
PROXY, PROXY_PODS = ingress(pod("10.0.1.80", "node-1"), pod("10.0.2.80", "node-2"))
SERVICES, SLICES = [PROXY, internal()], [PROXY_PODS, endpoint_slice(PODS)]
BOTH = ["10.0.1.1 8080", "10.0.2.2 8080"]


@pytest.mark.parametrize("phase", Phase)
def test_only_the_proxies_of_this_node_are_redirected_and_only_after_a_hiccup(phase):
    planned = later_plan(SERVICES, SLICES, phase)
    if phase in (Phase.SUSPECT, Phase.SILENT):
        assert not planned.list_redirected()
        return
    assert (planned.list_redirected(), backends(planned, TO_DEAD_POD)) == ({TO_DEAD_POD}, BOTH)
    assert planned.detours[TO_DEAD_POD].sources == (ip_network("10.0.1.80"),)
    assert planned.detours[TO_DEAD_POD].dead == (packed("10.0.3.3") if phase is Phase.DEAD else set())


@pytest.mark.parametrize(
    ("proxy", "pods"),
    [
        (service("ingress", ["192.0.2.80"]), PROXY_PODS),
        (internal("ingress", "10.96.0.80", labels={"app.kubernetes.io/name": "traefik"}), PROXY_PODS),
        (service("ingress", labels={"app.kubernetes.io/name": "traefik"}, loadBalancerClass="x"), PROXY_PODS),
        ingress(pod("172.30.0.1", "node-1")),  # in the host's network
        ingress(pod("fd00::80", "node-1")),
    ],
)
def test_no_other_pod_is_redirected(proxy, pods):
    assert not later_plan([proxy, internal()], [pods, endpoint_slice(PODS)], Phase.DEAD).list_redirected()


@pytest.mark.parametrize("more", [{"in_cluster": False}, {"living": packed("10.0.3.3")}])
def test_neither_with_the_narrow_setting_nor_from_a_pod_that_has_sent_a_packet(more):
    assert not later_plan(SERVICES, SLICES, Phase.DOWN, **more).list_redirected()


@pytest.mark.parametrize(
    ("other", "pods", "port", "expected"),
    [
        ({}, [SECOND, DEAD, pod("10.0.2.9", "node-2")], 8080, ["10.0.2.2 8080"]),
        ({"address": "None"}, [SECOND, DEAD], 8080, ["10.0.2.2 8080"]),
        ({}, [DEAD], 8080, None),
        ({}, [DEAD], 9090, BOTH),
        ({"sessionAffinity": "ClientIP"}, PODS, 8080, None),
        ({}, [*PODS[:2], pod("10.0.3.3", "node-2")], 8080, None),  # the address is a living pod's, too
        ({"ports": []}, PODS, 8080, None),
    ],
)
def test_a_substitute_is_in_every_service_that_has_the_dead_pod_on_this_port(other, pods, port, expected):
    services = [*SERVICES, internal("other", **{"address": "10.96.0.2", **other})]
    slices = [*SLICES, endpoint_slice(pods, "other", [{**HTTP, "port": port}])]
    assert backends(later_plan(services, slices, Phase.DOWN), TO_DEAD_POD) == expected


def test_a_headless_service_is_enough_and_udp_is_not_redirected():
    ports = [HTTP, {**HTTP, "name": "quic", "protocol": "UDP"}]
    slices = [PROXY_PODS, endpoint_slice(PODS, ports=[{**each, "port": 8080} for each in ports])]
    services = [PROXY, internal(address="None", ports=ports)]
    assert plan(services, slices).watched, "the silence must be measured, although no detour exists"
    assert later_plan(services, slices, Phase.DOWN).detours.keys() == {TO_DEAD_POD}
    assert TO_DEAD_POD.protocol == socket.IPPROTO_TCP


@pytest.mark.parametrize("phase", [Phase.DOWN, Phase.RETURNED])
@pytest.mark.parametrize("stale", [PODS, PODS[:2]])
def test_a_redirect_never_serves_a_pod_that_gets_the_same_address(phase, stale):
    services, phases = [*SERVICES, internal("other", "10.96.0.2")], {"node-3": phase}
    slices = [PROXY_PODS, endpoint_slice(stale)]
    planned = plan(services, slices, phases, later_plan(services, SLICES, Phase.DEAD))
    assert backends(planned, TO_DEAD_POD) == BOTH, "also while the proxy follows the removal"
    assert not plan(services, [*slices, endpoint_slice(PODS, "other")], phases, planned).list_redirected()
