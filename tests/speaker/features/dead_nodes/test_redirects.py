"""The Service `web` has a pod on each node, and an ingress controller has one on node-1, which plans."""

import socket
from ipaddress import ip_network

import pytest

from speaker.features.dead_nodes.plan import Detour, Kind
from speaker.features.dead_nodes.timeline import Phase
from tests.speaker.features.dead_nodes.builders import (
    CLUSTER_IP,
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
SUBSTITUTE = ["10.0.2.2 8080"]
HEADLESS = internal("shards", "None")


@pytest.mark.parametrize("phase", Phase)
def test_only_the_proxies_of_this_node_are_redirected_and_only_from_the_moment_of_decision_on(phase):
    planned = later_plan(SERVICES, SLICES, phase)
    if phase not in (Phase.DEAD, Phase.REBOOTED):
        assert not planned.list_redirected()
        return
    assert (planned.list_redirected(), backends(planned, TO_DEAD_POD)) == ({TO_DEAD_POD}, SUBSTITUTE)
    assert planned.detours[TO_DEAD_POD].sources == (ip_network("10.0.1.80"),)
    assert planned.detours[TO_DEAD_POD].dead == packed("10.0.3.3")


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


@pytest.mark.parametrize(
    ("with_its_mac", "is_redirected"),
    [(["fd00::80", "fe80::80"], True), ([], False), (["fd00::80", "10.0.1.81"], False)],
)
def test_a_proxy_is_also_redirected_in_the_family_that_its_service_lacks(with_its_mac, is_redirected):
    neighbors = dict.fromkeys(packed("10.0.1.80", *with_its_mac), b"proxy") | dict.fromkeys(
        packed("fd00::9"), b"other"
    )
    slices = [PROXY_PODS, endpoint_slice([pod("fd00::2", "node-2"), pod("fd00::3", "node-3")])]
    detours = later_plan(SERVICES, slices, Phase.DEAD, neighbors=neighbors).detours
    assert [each.sources for each in detours.values()] == [(ip_network("fd00::80"),)] * is_redirected


@pytest.mark.parametrize("more", [{"in_cluster": False}, {"living": packed("10.0.3.3")}])
def test_neither_with_the_narrow_setting_nor_from_a_pod_that_has_sent_a_packet(more):
    assert not later_plan(SERVICES, SLICES, Phase.DEAD, **more).list_redirected()


@pytest.mark.parametrize(
    ("other", "pods", "port", "expected"),
    [
        ({}, [SECOND, DEAD, pod("10.0.2.9", "node-2")], 8080, ["10.0.2.2 8080"]),
        ({}, [FIRST, DEAD], 8080, ["10.0.1.1 8080"]),
        ({}, [DEAD], 8080, None),
        ({}, [DEAD], 9090, SUBSTITUTE),
        ({"sessionAffinity": "ClientIP"}, PODS, 8080, None),
        ({}, [*PODS[:2], pod("10.0.3.3", "node-2")], 8080, None),  # the address is a living pod's, too
        ({"ports": []}, PODS, 8080, None),
    ],
)
def test_a_substitute_is_in_every_service_that_has_the_dead_pod_on_this_port(other, pods, port, expected):
    services = [*SERVICES, internal("other", **{"address": "10.96.0.2", **other})]
    slices = [*SLICES, endpoint_slice(pods, "other", [{**HTTP, "port": port}])]
    assert backends(later_plan(services, slices, Phase.DEAD), TO_DEAD_POD) == expected


@pytest.mark.parametrize("ports", [[{**HTTP, "port": 8080}], [{**HTTP, "port": 7000}], []])
def test_a_pod_that_a_headless_service_lists_is_never_replaced(ports):
    services, phases = [*SERVICES, HEADLESS], {"node-3": Phase.DEAD}
    planned = later_plan(services, [*SLICES, endpoint_slice(PODS, "shards", ports)], Phase.DEAD)
    assert planned.detours.keys() == {frontend(CLUSTER_IP)}
    dropped = [PROXY_PODS, endpoint_slice(PODS[:2]), endpoint_slice(PODS[:2], "shards", ports)]
    assert not plan(services, dropped, phases, planned).list_redirected(), "nor after its removal"


@pytest.mark.parametrize(
    "services",
    [[HEADLESS], [HEADLESS, internal()], [internal(sessionAffinity="ClientIP")]],
    ids=["headless", "both", "affinity"],
)
@pytest.mark.parametrize(
    ("pods", "more", "ends"),
    [
        (PODS, {}, False),
        (PODS, {"early_resets": True}, True),
        (PODS[:2], {}, True),
        (PODS[:2], {"living": packed("10.0.3.3")}, False),
        ([], {}, False),  # no new connection could succeed
        ([*PODS[:2], pod("10.0.3.3", "node-2")], {}, False),
    ],
)
def test_connections_to_a_pod_without_a_substitute_end_when_kubernetes_agrees(services, pods, more, ends):
    def follow(pods, phase, earlier, **more):
        slices = [PROXY_PODS, *(endpoint_slice(pods, each.name) for each in services)]
        return plan([PROXY, *services], slices, {"node-3": phase}, earlier, **more)

    planned = follow(pods, Phase.DEAD, follow(PODS, Phase.SILENT, None), **more)
    ending = Detour(Kind.POD, (), frozenset(), frozenset(packed("10.0.3.3")), (ip_network("10.0.1.80"),))
    assert planned.detours.get(TO_DEAD_POD) == (ending if ends else None)
    assert not planned.list_redirected()


def test_one_service_that_drops_the_pod_is_enough_because_a_headless_one_may_publish_unready_pods():
    services, shards = [*SERVICES, HEADLESS], endpoint_slice(PODS, "shards")
    planned = later_plan(services, [*SLICES, shards], Phase.DEAD)
    planned = plan(services, [PROXY_PODS, endpoint_slice(PODS[:2]), shards], {"node-3": Phase.DEAD}, planned)
    assert planned.detours[TO_DEAD_POD].dead == packed("10.0.3.3")


def test_a_dead_pod_has_one_substitute_on_all_nodes_and_the_dead_pods_are_spread():
    pods = pods_on(*[1, 2, 3] * 10)
    first, second = (
        later_plan(SERVICES, [PROXY_PODS, endpoint_slice(each)], Phase.DEAD) for each in (pods, pods[::-1])
    )
    assert first.substitutes == second.substitutes
    assert {len(first.detours[each].backends) for each in first.list_redirected()} == {1}
    assert len(set(first.substitutes.values())) > 5
    more = [PROXY_PODS, endpoint_slice(pods_on(*[1, 2, 3] * 10, *[1] * 50))]
    assert plan(SERVICES, more, {"node-3": Phase.DEAD}, first).substitutes == first.substitutes


def list_redirected_after_removal(slices, phases=None, **more):
    """Let Kubernetes drop the dead pod, and the detour end.  Then plan once more with these inputs."""
    planned, dead = later_plan(SERVICES, SLICES, Phase.DEAD), {"node-3": Phase.DEAD}
    for now in (40, 60):
        dropped = [PROXY_PODS, endpoint_slice(PODS[:2])]
        planned = plan(SERVICES, dropped, dead, planned, now=now, forgetting_time=now - 10)
    assert (planned.detours, planned.list_finishing()) == ({}, {TO_DEAD_POD})
    for each in [{"node-2": Phase.SILENT}, phases] if phases else [{}]:
        planned = plan(SERVICES, [PROXY_PODS, *slices], each, planned, **more)
    return planned.list_redirected() & {TO_DEAD_POD}


def test_redirected_connections_may_finish_until_a_slice_has_the_address_again():
    remaining = endpoint_slice(PODS[:2])
    assert list_redirected_after_removal([remaining])
    assert not list_redirected_after_removal([endpoint_slice(PODS)])
    assert not list_redirected_after_removal([remaining, endpoint_slice([DEAD], "other", [])])
    assert not list_redirected_after_removal([remaining], finished={(TO_DEAD_POD.address, 8080)})
    assert not list_redirected_after_removal([remaining], {"node-2": Phase.DEAD}), "the substitute has died"


def test_a_service_without_a_detour_is_enough_and_udp_is_not_redirected():
    ports = [HTTP, {**HTTP, "name": "quic", "protocol": "UDP"}]
    slices = [PROXY_PODS, endpoint_slice(PODS, ports=[{**each, "port": 8080} for each in ports])]
    services = [PROXY, internal(internalTrafficPolicy="Local", ports=ports)]
    assert plan(services, slices).watched, "the silence must be measured, although no detour exists"
    assert later_plan(services, slices, Phase.DEAD).detours.keys() == {TO_DEAD_POD}
    assert TO_DEAD_POD.protocol == socket.IPPROTO_TCP


@pytest.mark.parametrize("phase", [Phase.DEAD, Phase.REBOOTED])
@pytest.mark.parametrize("stale", [PODS, PODS[:2]])
def test_a_redirect_never_serves_a_pod_that_gets_the_same_address(phase, stale):
    services, phases = [*SERVICES, internal("other", "10.96.0.2")], {"node-3": phase}
    slices = [PROXY_PODS, endpoint_slice(stale)]
    planned = plan(services, slices, phases, later_plan(services, SLICES, Phase.DEAD))
    assert backends(planned, TO_DEAD_POD) == SUBSTITUTE, "also while the proxy follows the removal"
    assert not plan(services, [*slices, endpoint_slice(PODS, "other")], phases, planned).list_redirected()
