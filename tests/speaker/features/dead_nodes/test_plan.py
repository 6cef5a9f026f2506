"""By default, node-3 is silent.  `hosts` returns the pods of the VIP's detour; None if it has none."""

import socket
from ipaddress import ip_address, ip_network

import pytest

from speaker.features.dead_nodes import port_pods
from speaker.features.dead_nodes.plan import Kind, Plan
from speaker.features.dead_nodes.timeline import Phase
from tests.speaker.features.dead_nodes.builders import (
    CLUSTER_IP,
    HTTP,
    VIP4,
    VIP6,
    backends,
    endpoint_slice,
    frontend,
    internal,
    later_plan,
    packed,
    plan,
    pod,
    pods_on,
    service,
)

HUNG, SILENT = Phase.SUSPECT, Phase.SILENT


def hosts(pods, gone=None):
    found = backends(plan([service()], [endpoint_slice(pods)], gone))
    return found and [each.split()[0] for each in found]


def test_new_flows_go_to_the_pods_of_the_other_nodes():
    planned = plan([service()], [endpoint_slice(pods_on(1, 2, 3))])
    assert backends(planned) == ["10.0.1.1 8080", "10.0.2.2 8080"]
    assert planned.detours[frontend()].avoided == {ip_address("10.0.3.3").packed}
    assert (planned.nodes, planned.services) == ({"node-3"}, {"default/web"})
    assert planned.owners == dict.fromkeys(planned.detours, "default/web")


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
    assert plan([service()], [endpoint_slice(pods)]).detours == {}


@pytest.mark.parametrize(
    "other",
    [
        service(sessionAffinity="ClientIP"),
        service(labels={"service.kubernetes.io/service-proxy-name": ""}),
        service(entry={"ipMode": "Proxy"}),
        service(loadBalancerClass="other"),
        service(vips=["198.51.100.1"]),
        service(vips=["no address"]),
        internal(sessionAffinity="ClientIP"),
        internal(internalTrafficPolicy="Local"),
        internal(labels={"service.kubernetes.io/service-proxy-name": ""}),
        internal(address="None"),
        service("other"),
    ],
)
def test_other_services_are_left_to_their_proxy(other):
    planned = plan([other], [endpoint_slice(pods_on(1, 2, 3))])
    assert not (planned.detours)
    assert not (planned.watched)
    assert not (planned.nodes)


@pytest.mark.parametrize(
    ("spec", "more", "kinds"),
    [
        ({}, {}, {VIP4: Kind.VIP, CLUSTER_IP: Kind.CLUSTER_IP}),
        ({}, {"in_cluster": False}, {VIP4: Kind.VIP}),
        ({"type": "NodePort"}, {}, {CLUSTER_IP: Kind.CLUSTER_IP}),
        ({"type": "NodePort"}, {"in_cluster": False}, {}),
        ({"loadBalancerClass": "other"}, {}, {CLUSTER_IP: Kind.CLUSTER_IP}),
        ({"entry": {"ipMode": "Proxy"}}, {}, {CLUSTER_IP: Kind.CLUSTER_IP}),
        ({"internalTrafficPolicy": "Local"}, {}, {VIP4: Kind.VIP}),
        ({"externalTrafficPolicy": "Local"}, {}, {VIP4: Kind.LOCAL_VIP, CLUSTER_IP: Kind.CLUSTER_IP}),
        ({"externalTrafficPolicy": "Local"}, {"is_ipvs": True}, {CLUSTER_IP: Kind.CLUSTER_IP}),
    ],
)
def test_each_address_has_a_detour_where_kube_proxy_uses_all_pods(spec, more, kinds):
    web = service(clusterIPs=[CLUSTER_IP, "fd00:96::1"], **spec)
    planned = plan([web], [endpoint_slice(pods_on(1, 3))], **more)
    assert {key: each.kind for key, each in planned.detours.items()} == {
        frontend(address): kind for address, kind in kinds.items()
    }
    assert bool(planned.vip_services) == (VIP4 in kinds)


@pytest.mark.parametrize("phase", [each for each in Phase if each is not Phase.RETURNED])
def test_open_flows_end_only_for_a_dead_node(phase):
    planned = later_plan([service()], [endpoint_slice(pods_on(1, 3))], phase)
    is_dead = phase in (Phase.DEAD, Phase.REBOOTED)
    assert planned.detours[frontend()].dead == (packed("10.0.3.2") if is_dead else set())
    assert planned.watched == dict.fromkeys(packed("10.0.3.2", "172.30.0.3"), "node-3")


@pytest.mark.parametrize(
    ("phase", "is_dropped", "early_resets", "ends"),
    [
        (Phase.DEAD, False, False, False),
        (Phase.DEAD, True, False, True),
        (Phase.DEAD, False, True, True),
        (Phase.REBOOTED, False, False, True),
        *((each, True, True, False) for each in (HUNG, SILENT, Phase.BOOTING, Phase.RETURNED)),
    ],
)
def test_flows_to_a_cluster_ip_end_only_when_kubernetes_agrees(phase, is_dropped, early_resets, ends):
    services, before = [service(clusterIPs=[CLUSTER_IP])], [endpoint_slice(pods_on(1, 3))]
    slices = [endpoint_slice(pods_on(1))] if is_dropped else before
    planned = plan(services, slices, {"node-3": phase}, plan(services, before), early_resets=early_resets)
    assert backends(planned, frontend(CLUSTER_IP)) == ["10.0.1.1 8080"]
    assert planned.detours[frontend(CLUSTER_IP)].dead == (packed("10.0.3.2") if ends else set())
    assert bool(planned.detours[frontend()].dead) == (phase in (Phase.DEAD, Phase.REBOOTED))


def test_a_primary_keeps_the_connections_of_its_own_service():
    services = [internal("primary", "10.96.0.1"), internal("replicas", "10.96.0.2")]
    slices = [endpoint_slice(pods_on(3), "primary"), endpoint_slice(pods_on(3, 1), "replicas")]
    assert later_plan(services, slices, Phase.DEAD).detours.keys() == {frontend("10.96.0.2")}


@pytest.mark.parametrize("phases", [{"node-3": Phase.DEAD}, {}])
def test_a_detour_outlasts_the_pods_removal_and_uses_the_current_pods(phases):
    planned = plan([service()], [endpoint_slice(pods_on(1, 3))])
    planned = plan([service()], [endpoint_slice(pods_on(1))], phases, planned, now=50)
    assert (backends(planned), planned.nodes, planned.lingers_since) == (["10.0.1.1 8080"], set(), 50)
    assert bool(planned.detours[frontend()].dead) == bool(phases), "as with pod failover, which is faster"
    slices = [endpoint_slice(pods_on(2))]
    planned = plan([service()], slices, phases, planned, now=59, forgetting_time=49)
    assert backends(planned) == ["10.0.2.1 8080"]
    assert plan([service()], slices, phases, planned, now=61, forgetting_time=51) == Plan()


def test_a_pod_that_has_sent_a_packet_keeps_its_flows():
    planned = later_plan([service()], [endpoint_slice(pods_on(1, 3))], Phase.DEAD, living=packed("10.0.3.2"))
    assert not planned.detours[frontend()].dead


@pytest.mark.parametrize("has_rebooted", [False, True])
def test_a_dead_primarys_flows_end_when_its_service_has_another_pod_however_late(has_rebooted):
    def follow(pods, now, earlier):
        phases = {"node-3": Phase.DEAD}
        if has_rebooted and now >= 45:
            phases = {"node-3": Phase.REBOOTED} if now == 45 else {}
        return plan([service()], [endpoint_slice(pods)], phases, earlier, now=now, forgetting_time=now - 10)

    planned = plan([service()], [endpoint_slice(pods_on(3))])
    assert planned.watched, "the silence is measured beforehand"
    for now, pods in ((5, pods_on(3)), (45, []), (900, [])):
        planned = follow(pods, now, planned)
        assert (planned.detours, planned.watched) == ({}, {}), "the wait needs neither rules nor probes"
    for now in (1000, 1009):
        planned = follow(pods_on(1), now, planned)
        assert planned.detours[frontend()].dead == packed("10.0.3.1")
    assert follow(pods_on(1), 1011, planned) == Plan()


@pytest.mark.parametrize("is_listening", [True, False])
def test_a_pod_that_is_dropped_early_waits_for_the_decision_if_one_will_come(is_listening):
    planned = plan([service()], [endpoint_slice(pods_on(1, 3))])
    for now in (3, 60):
        more = {"now": now, "forgetting_time": now - 10, "is_listening": is_listening}
        planned = plan([service()], [endpoint_slice(pods_on(1))], after=planned, **more)
    assert bool(planned.detours) == is_listening


def test_a_pause_leaves_no_detour():
    slices = [endpoint_slice(pods_on(1, 3))]
    returned = later_plan([service()], slices, Phase.RETURNED)
    assert (returned.detours, returned.watched) == ({}, {})
    assert plan([service()], slices, {}, plan([service()], slices)) == Plan()


def test_after_a_reboot_only_the_former_pods_are_avoided_until_their_slice_drops_them():
    living, former, new = pod("10.0.1.1", "node-1"), pod("10.0.3.1", "node-3"), pod("10.0.3.2", "node-3")
    planned = plan([service()], [endpoint_slice([living, former])])
    for phase, pods, expected in (
        (Phase.DEAD, [living, former, new], ["10.0.1.1 8080"]),
        (Phase.REBOOTED, [living, former, new], ["10.0.1.1 8080", "10.0.3.2 8080"]),
        (Phase.RETURNED, [living, new], ["10.0.1.1 8080", "10.0.3.2 8080"]),
        (Phase.RETURNED, [living, former, new], None),
    ):
        planned = plan([service()], [endpoint_slice(pods)], {"node-3": phase}, planned)
        assert backends(planned) == expected


def follow_phases(*steps, **more):
    """Return the last plan for some steps, each with node-3's phase or None, and the numbers of its pods."""
    planned = None
    for phase, numbers in steps:
        pods = [pod("10.0.1.1", "node-1"), *(pod(f"10.0.3.{number}", "node-3") for number in numbers)]
        planned = plan(
            [service()], [endpoint_slice(pods)], {"node-3": phase} if phase else {}, planned, **more
        )
    return planned


def test_a_hiccup_after_a_reboot_spares_the_new_pod_but_not_the_former_one():
    planned = follow_phases(
        (SILENT, [1]), (Phase.REBOOTED, [1]), (None, [1, 2]), (SILENT, [1, 2]), (None, [1, 2])
    )
    assert (backends(planned), planned.detours[frontend()].dead) == (
        ["10.0.1.1 8080", "10.0.3.2 8080"],
        packed("10.0.3.1"),
    )


@pytest.mark.parametrize("between", [Phase.BOOTING, Phase.RETURNED])
def test_a_reboot_before_the_decision_ends_only_the_former_pods_flows(between):
    planned = follow_phases((SILENT, [1]), (between, [1, 2]), (Phase.REBOOTED, [1, 2]))
    assert planned.detours[frontend()].dead == packed("10.0.3.1")


def test_a_lost_pod_whose_address_has_replied_is_only_avoided():
    planned = follow_phases((SILENT, [1]), (Phase.REBOOTED, [1]), living=packed("10.0.3.1"))
    planned = plan([service()], [endpoint_slice([*pods_on(1), pod("10.0.3.1", "node-3")])], {}, planned)
    assert (backends(planned), planned.detours[frontend()].dead) == (["10.0.1.1 8080"], set())


@pytest.mark.parametrize("is_still_ready", [True, False])
def test_a_lost_pod_is_forgotten_if_kubernetes_keeps_calling_it_ready(is_still_ready):
    planned = follow_phases((SILENT, [1]), (Phase.REBOOTED, [1]))
    slices = [endpoint_slice(pods_on(1) + [pod("10.0.3.1", "node-3")] * is_still_ready)]
    assert plan([service()], slices, {}, planned, now=61, forgetting_time=51) == Plan()


def test_a_lost_pod_stays_avoided_while_the_slices_may_be_outdated():
    planned = follow_phases((SILENT, [1]), (Phase.REBOOTED, [1]))
    slices = [endpoint_slice([*pods_on(1), pod("10.0.3.1", "node-3")])]
    planned = plan([service()], slices, {}, planned, now=600, forgetting_time=590, is_current=False)
    assert backends(planned) == ["10.0.1.1 8080"]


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
    monkeypatch.setattr(port_pods, "MAX_SIZE", 6)
    sizes = {"a": 3, "b": 2, "c": 2, "d": 2}
    services = [service(name, [f"192.0.2.{ord(name)}"]) for name in sizes]
    slices = [endpoint_slice(pods_on(3, *[1] * (size - 1)), name) for name, size in sizes.items()]
    assert plan(services, slices).services == {"default/b", "default/c", "default/d"}


def test_vips_get_their_room_before_cluster_ips(monkeypatch):
    monkeypatch.setattr(port_pods, "MAX_SIZE", 4)
    slices = [endpoint_slice(pods_on(3, 1), "a"), endpoint_slice(pods_on(3, 1, 1))]
    assert plan([internal("a"), service()], slices).services == {"default/web"}
