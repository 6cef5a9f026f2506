"""Tests which nodes get the new connections of a Service with `--balance`, and with which weights (*shares*).

`view` builds what a control plane knows of the cluster.  `slice_of(name, endpoint("a"))` gives a Service a
pod on node a, and `ad_object` is an L2Advertisement.  The nodes are a, b and c, and a plans.  The last tests
cover what the BPF program learns about each VIP.  `able` are the nodes that accept connections which a VIP's
owner forwards, and `waiting` the new endpoints whose kube-proxy has not confirmed them on the health check
port.  A `Share` has (node, weight) pairs.  With the policy Cluster, the default, all nodes get equal weights,
but a node that has all pods serves alone, which saves a hop.
"""

from __future__ import annotations

import random
from dataclasses import replace
from ipaddress import ip_network
from types import SimpleNamespace

import pytest

from crier.documents.port_clients import Port
from crier.election.candidates import ServiceOptions
from crier.kube.model.service import ServicePort
from speaker.controlplane.l2.plan import L2Planner, plan
from speaker.features.persistence import vips
from speaker.features.persistence.contents import WantedContents
from speaker.features.persistence.kernel.keys import address_key
from speaker.features.persistence.kernel.layout import PingRange, PortFlag, Vip, VipFlag
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.shares import Share
from speaker.features.persistence.new_endpoints import READY_TIMEOUT, NewEndpoints
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.plan import ServiceOnNode, SharePlanner
from speaker.ipc.messages import InterfaceSubnet, NodeAddresses
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    cordoned,
    endpoint,
    node,
    nodes,
    on_node,
    service,
    slice_of,
    view,
)
from tests.speaker.controlplane.dataplane_states import vip_status
from tests.speaker.controlplane.lab import settings
from tests.speaker.features.persistence.plans import ALL, IP, OWN_SUBNET, make_plan

HTTP = Port(IP, "TCP", 80)
SPREAD = endpoint("a"), endpoint("b")


def shares(planned, able=ALL, waiting=frozenset(), hung=frozenset()):
    planner = SharePlanner("a")
    planner.plan(planned, able, waiting, hung)
    return planner.shares


def test_with_policy_cluster_all_candidates_serve_all_ports():
    wanted = Share((("a", 1), ("b", 1), ("c", 1)))
    assert shares(make_plan(*SPREAD)) == {HTTP: wanted, Port(IP, "SCTP", 81): wanted}


@pytest.mark.parametrize(
    ("pods", "local", "serving"),
    [("ab", True, "a"), ("ab", False, "ac"), ("b", True, "b"), ("b", False, "b")],
)
def test_a_hung_node_gets_new_flows_only_if_it_has_all_pods(pods, local, serving):
    weights = shares(make_plan(*map(endpoint, pods), local=local), hung={"b"})[HTTP].weights
    assert "".join(dict(weights)) == serving


def test_the_only_node_with_ready_pods_serves_alone_if_it_can():
    planned = make_plan(endpoint("b"), endpoint("b"), endpoint("c", ready=False))
    assert shares(planned)[HTTP].weights == (("b", 1),)
    assert shares(planned, able=frozenset("ac"))[HTTP].weights == (("a", 1), ("c", 1))


def test_services_with_the_same_nodes_share_their_weights_also_with_the_next_plan():
    found = [replace(service(f"s{n}", f"10.20.30.{n}"), ports=(ServicePort("TCP", 80),)) for n in (1, 2)]
    slices = [slice_of("s1", *SPREAD), slice_of("s2", endpoint("b"), endpoint("c"))]
    planner, seen = SharePlanner("a"), []
    for _ in range(2):
        made = plan(view(found, slices, nodes(*ALL), configuration(ad_object())), "a", ServiceOptions())
        planner.plan(made, ALL, frozenset())
        seen += [share.weights for share in planner.shares.values()]
    assert [each is seen[0] for each in seen] == 4 * [True]


def test_with_policy_local_nodes_serve_in_proportion_to_their_ready_endpoints():
    endpoints = [endpoint("a"), endpoint("b"), endpoint("b"), endpoint("c", ready=False, serving=True)]
    assert shares(make_plan(*endpoints, local=True))[HTTP].weights == (("a", 1), ("b", 2))


def test_a_service_that_prefers_the_same_node_needs_no_second_node_if_possible():
    """Otherwise a connection would end with the node that translates it, although its pod is elsewhere."""
    endpoints = [endpoint("b"), endpoint("b"), endpoint("c")]
    assert shares(make_plan(*endpoints, same_node=True))[HTTP].weights == (("b", 2), ("c", 1))
    only_a = make_plan(*endpoints, same_node=True, ads=[ad_object(nodeSelectors=on_node("a"))])
    assert shares(only_a)[HTTP].weights == (("a", 1),)


def test_terminating_endpoints_serve_if_no_other_is_ready():
    endpoints = [endpoint("a", ready=False, serving=True), endpoint("b", ready=False, serving=False)]
    assert shares(make_plan(*endpoints, local=True))[HTTP].weights == (("a", 1),)


def test_nodes_that_may_not_announce_the_address_do_not_serve():
    only_two = make_plan(*SPREAD, ads=[ad_object(nodeSelectors=on_node("a", "b"))])
    assert shares(only_two)[HTTP].weights == (("a", 1), ("b", 1))
    drained = make_plan(*SPREAD, found=[node("a", drain="*"), node("b"), node("c")])  # "*": of all VIPs
    assert shares(drained)[HTTP].weights == (("b", 1), ("c", 1))


def terminating(name):
    return endpoint(name, ready=False, serving=True, terminating=True)


@pytest.mark.parametrize(
    ("local", "pods", "cordon", "serving", "wanted"),
    [
        pytest.param(False, SPREAD, "a", "abc", "bc", id="Cluster"),
        pytest.param(False, [endpoint("a")], "a", "abc", "a", id="Cluster, all pods there"),
        pytest.param(False, [terminating("a")], "a", "abc", "bc", id="Cluster, they terminate"),
        pytest.param(False, [endpoint("c")], "a", "ab", "b", id="Cluster, the pods' node does not serve"),
        pytest.param(False, SPREAD, "a", "a", "a", id="the last serving node"),
        pytest.param(False, SPREAD, "abc", "abc", "abc", id="all nodes"),
        pytest.param(False, [terminating("a")], "abc", "abc", "a", id="all nodes, the pod terminates"),
        pytest.param(True, SPREAD, "a", "abc", "b", id="Local"),
        pytest.param(True, SPREAD, "ab", "abc", "ab", id="Local, all nodes with pods"),
        pytest.param(True, [*SPREAD, endpoint("c")], "ab", "abc", "abc", id="Local, most pods"),
        pytest.param(True, [endpoint("a"), terminating("b")], "a", "abc", "a", id="Local, the ready pod"),
        pytest.param(True, [terminating("a")], "a", "abc", "a", id="Local, the last resort"),
    ],
)
def test_a_cordoned_node_gets_a_share_only_if_it_is_needed(local, pods, cordon, serving, wanted):
    # A letter for each node.  A cordoned node is needed if it has all ready pods, or no other can serve.
    found = [cordoned(name) if name in cordon else node(name) for name in ALL]
    weights = shares(make_plan(*pods, local=local, found=found), able=frozenset(serving))[HTTP].weights
    assert "".join(dict(weights)) == wanted


def test_a_cordoned_node_keeps_its_share_until_the_new_endpoint_is_served():
    planned = make_plan(*SPREAD, local=True, found=[cordoned("a"), node("b")])
    assert shares(planned, waiting={ServiceOnNode("default/web", "b")})[HTTP].weights == (("a", 1),)
    assert shares(planned)[HTTP].weights == (("b", 1),)


def test_a_cordon_and_an_uncordon_each_cause_new_shares():
    l2_planner, planner = L2Planner("a", ServiceOptions()), SharePlanner("a")
    web = replace(service("web", IP), ports=(ServicePort("TCP", 80),))
    slices, configured = [slice_of("web", *SPREAD)], configuration(ad_object())
    for first, wanted in ((node("a"), "ab"), (cordoned("a"), "b"), (node("a"), "ab")):
        planned = l2_planner.plan(view([web], slices, [first, node("b")], configured))
        assert planner.read_plan(planned)  # True: the shares must be planned again
        planner.plan(planned, ALL, frozenset())
        assert "".join(dict(planner.shares[HTTP].weights)) == wanted


def test_nodes_that_cannot_serve_for_others_get_nothing():
    assert shares(make_plan(*SPREAD), able=frozenset("ab"))[HTTP].weights == (("a", 1), ("b", 1))
    assert shares(make_plan(*SPREAD), able=frozenset())[HTTP].weights == ()


def test_a_cordoned_node_keeps_the_clients_with_affinity():
    planned = make_plan(*SPREAD, affinity="ClientIP", found=[cordoned("a"), node("b")])
    assert shares(planned)[HTTP].weights == (("a", 1), ("b", 1))


def test_client_affinity_is_kept():
    assert shares(make_plan(endpoint("a"), affinity="ClientIP"))[HTTP].sticky


def test_a_new_endpoint_waits_for_its_kube_proxy():
    planned = make_plan(endpoint("a"), endpoint("b"), local=True, check_port=30123)
    planner, new = SharePlanner("a"), NewEndpoints()
    planner.plan(planned, ALL, frozenset())
    new.update(planner.find_health_check_ports().keys(), 0.0)
    assert not new.waiting  # the endpoints of the first update are older than this speaker

    more = make_plan(endpoint("a"), endpoint("b"), endpoint("c"), local=True, check_port=30123)
    planner.plan(more, ALL, new.waiting)
    assert planner.find_health_check_ports()[ServiceOnNode("default/web", "c")] == 30123
    new.update(planner.find_health_check_ports().keys(), 1.0)
    assert new.waiting == {ServiceOnNode("default/web", "c")}
    planner.plan(more, ALL, new.waiting)
    assert planner.shares[HTTP].weights == (("a", 1), ("b", 1))

    new.handle_health_checks({ServiceOnNode("default/web", "c"): False}, 1.1)
    assert new.waiting
    new.handle_health_checks({ServiceOnNode("default/web", "c"): True}, 1.2)
    planner.plan(more, ALL, new.waiting)
    assert planner.shares[HTTP].weights == (("a", 1), ("b", 1), ("c", 1))


def test_a_kube_proxy_that_cannot_be_asked_delays_an_endpoint_only_for_a_while():
    new = NewEndpoints()
    new.update(frozenset(), 0.0)
    new.update({ServiceOnNode("default/web", "a")}, 1.0)
    new.handle_health_checks({}, 1.0 + READY_TIMEOUT)
    assert not new.waiting


def test_new_endpoints_serve_at_once_if_there_is_no_other():
    planned = make_plan(endpoint("c"), local=True, check_port=30123)
    waiting = frozenset({ServiceOnNode("default/web", "c")})
    assert shares(planned, waiting=waiting)[HTTP].weights == (("c", 1),)


def test_an_annotation_turns_balancing_off_for_a_service():
    assert shares(make_plan(endpoint("a"), annotations={"crier.dev/balance": "false"})) == {}
    assert shares(make_plan(endpoint("a"), annotations={"crier.dev/balance": "true"}))


@pytest.mark.parametrize(
    ("local", "here", "gone"),
    [
        (True, [], {"TCP", "UDP"}),
        (True, [endpoint("a", ready=False, serving=False)], {"UDP"}),  # kube-proxy ends only its UDP flows
        (True, [endpoint("a", ready=False, serving=True)], set()),
        (False, [], set()),
    ],
    ids=["no pod", "not ready", "terminating", "policy Cluster"],
)
def test_flows_must_leave_a_node_only_if_it_lacks_a_needed_pod(local, here, gone):
    """The flag `GONE` makes the BPF program give up the flows of a port.  `here` are the pods on node a."""
    planned = make_plan(
        endpoint("b"), *here, local=local, ports=(ServicePort("TCP", 80), ServicePort("UDP", 80))
    )
    ports = vips.ServiceReader("a", replies_to_pings=True).read(planned).ports
    assert {port.protocol for port, flags in ports.items() if PortFlag.GONE in flags} == gone
    assert Port(IP, "UDP", 80) in ports


def test_a_node_is_tested_with_ports_that_it_would_serve_for_any_client():
    """A node becomes `able` by answering a forwarded SYN from the VIP.  A switch may let only the VIP's owner
    send from it, so a test of the owner would prove nothing.  `find` returns the ports for each node's test.
    """

    def find(planned, ip_version=4, owner=None):
        planner = SharePlanner("a")
        planner.plan(planned, frozenset(), frozenset())
        return planner.find_test_ports({ip_version}, {IP: owner})

    assert find(make_plan(endpoint("b"), local=True)) == {"b": [HTTP]}
    assert find(make_plan(endpoint("b"))) == {name: [HTTP] for name in ALL}
    assert find(make_plan(endpoint("b"), has_source_ranges=True)) == {}
    assert find(make_plan(endpoint("b")), ip_version=6) == {}
    assert find(make_plan(endpoint("b")), owner="b").keys() == {"a", "c"}, "a switch lets the owner send"


def test_a_node_prefers_the_vips_that_it_owns_for_testing_a_peer():
    services = [
        replace(service(name, ip), ports=(ServicePort("TCP", 80),))
        for name, ip in (("web", IP), ("dns", "10.20.30.2"))
    ]
    slices = [slice_of(name, endpoint("a")) for name in ("web", "dns")]
    planner = SharePlanner("a")
    planner.plan(
        plan(view(services, slices, nodes(*ALL), configuration(ad_object())), "a", ServiceOptions()),
        ALL,
        frozenset(),
    )
    assert planner.find_test_ports({4}, {IP: "a", "10.20.30.2": "c"})["b"] == [HTTP]  # IP version, owners


@pytest.mark.parametrize(
    ("planned", "is_kept", "is_pinged"),
    [
        (make_plan(*SPREAD), True, True),
        (make_plan(*SPREAD, ads=[ad_object(ipAddressPools=["other"])]), True, True),  # no L2Advertisement
        (make_plan(endpoint("a", ready=False, serving=True)), True, False),
        (make_plan(), True, False),
        (make_plan(endpoint("a"), ingress_ips=("192.168.99.1",)), False, False),
    ],
    ids=["layer 2", "routed", "terminating", "no endpoint", "in no pool"],
)
def test_connections_are_kept_for_each_address_of_a_pool(planned, is_kept, is_pinged):
    # The BPF program keeps the connections of these VIPs across a move.  With `PINGS`, it replies to pings.
    facts = vips.ServiceReader("a", replies_to_pings=True).read(planned).vips
    assert (IP in facts, facts.get(IP) is VipFlag.PINGS) == (is_kept, is_pinged)
    assert not any(vips.ServiceReader("a", replies_to_pings=False).read(planned).vips.values())


def test_only_the_clients_that_a_service_admits_may_ping_it():
    ranges = ("192.0.2.7/24", "2001:db8::/32", "no range")
    planned = make_plan(endpoint("a"), has_source_ranges=True, source_ranges=ranges)
    facts = vips.ServiceReader("a", replies_to_pings=True).read(planned)
    assert facts.vips == {IP: VipFlag.PINGS_OF_SOME}
    # 248 bits: 128 of the VIP, and the IPv4-mapped /24.
    assert [*facts.ping_ranges] == [PingRange(248, address_key(IP), address_key("192.0.2.0")).pack()]


@pytest.mark.parametrize(
    ("subnets", "ranges", "clients"),
    [
        ([OWN_SUBNET, "198.51.100.0/24", "2001:db8::/64"], None, [OWN_SUBNET]),
        (["198.51.100.0/24"], None, []),  # a routed VIP
        ([OWN_SUBNET], ("0.0.0.0/0",), [OWN_SUBNET]),
        ([OWN_SUBNET], (f"{IP}/32", "198.51.100.0/24"), [f"{IP}/32"]),
        ([OWN_SUBNET], ("no range",), []),
    ],
)
async def test_by_default_only_admitted_clients_in_its_subnet_may_ping_a_vip(subnets, ranges, clients):
    planned = make_plan(endpoint("a"), has_source_ranges=ranges is not None, source_ranges=ranges or ())
    dataplane = SimpleNamespace(hello=SimpleNamespace(node="a"), member_statuses=(), vip_statuses=())
    default = settings().answer_pings
    wanted = WantedContents(Paths("a", 5.0, random.Random(1)), dataplane, replies_to_pings=default)
    for present in (["203.0.113.0/24"], subnets):  # the node's subnets change
        dataplane.addresses = NodeAddresses((), tuple(InterfaceSubnet(each, "eth0") for each in present))
        await wanted.update_services(planned)
        await wanted.update_vips(frozenset(), (), None, 0.0)
    assert [*wanted.maps["ping_ranges"]] == [
        PingRange(224 + each.prefixlen, address_key(IP), address_key(str(each[0]))).pack()
        for each in map(ip_network, clients)
    ]
    assert (
        wanted.maps["vips"][address_key(IP)]
        == Vip(flags=VipFlag.ELSEWHERE | VipFlag.PINGS_OF_SOME * bool(clients)).pack()
    )


def test_the_owner_of_a_vip_remembers_the_one_before():
    owners = vips.Owners("a")
    # Each row: the new owner, the last owner other than a, and a peer that has lost the VIP to another peer.
    for owner, wanted, losers in (("b", "b", ""), (None, "b", ""), ("a", "b", ""), ("c", "c", "b")):
        assert owners.update((vip_status(IP, owner),)) == set(map(node_id, losers))
        assert owners.former_owner_ids == {IP: node_id(wanted)}
        assert set(owners.own_vips) == ({IP} if owner == "a" else set())
    owners.update(())
    assert owners.former_owner_ids == {}


def test_a_vip_settles_when_no_other_node_can_have_had_it_for_a_while():
    """Other nodes are not asked about an unknown UDP flow of a *settled* VIP.  `update` takes this node's
    VIPs, the nodes that it reaches, and the time.  It returns the settled VIPs.
    """
    settled, later = vips.SettledVips(), vips.SETTLE_TIME
    assert settled.update({IP}, ALL, 0.0) == settled.update({IP}, {"a"}, later - 1) == set()
    assert settled.update({IP}, {"a"}, later) == {IP}
    assert settled.update({IP}, ALL, later + 1) == set(), "a partition has ended"
    assert settled.update({IP}, ALL, 2 * later + 1) == {IP}
    settled.update(set(), ALL, 3 * later)
    assert settled.update({IP}, ALL, 3 * later + 1) == set(), "it has been elsewhere"
