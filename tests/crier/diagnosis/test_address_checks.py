"""Tests the checks of the VIPs on the LAN: other hosts, routes and subnets.

`cluster()` is a healthy cluster with the nodes iris1 to iris3, the pool 10.20.30.0/24 and the Service
default/web with 10.20.30.1 (`WEB`).  `with_host` changes what a speaker reports about its node.
`doctor_checks` returns the results of `crier doctor`; `only_problem` and `worst_states` select them by the
check's name.  `only_problem` asserts a single result, a warning or failure with advice.  Speakers *query* a
VIP by ARP: `answered_by` lists who has replied, and `anomaly` names a fault that repeats.  `claimed_by` is a
host that has sent ARP from the VIP.  `vip_lines` are the rows of `crier status`.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from crier.diagnosis.checks.vip.all_vips import vip_lines
from crier.documents.speaker_documents import KernelRoute, SpeakerInterface
from crier.inspect.cluster import ClusterState
from crier.kube.model.node_facts import NodeFacts
from tests.crier.diagnosis.builders import WEB, with_host
from tests.crier.diagnosis.findings import only_problem, worst_states
from tests.crier_cli.builders import change_vips, cluster, doctor_checks
from tests.speaker.controlplane.builders import pool_object

MAC = "02:00:00:00:00:99"


def with_report(state: ClusterState, **fields: Any) -> ClusterState:
    """Return the cluster with other fields in the first speaker's report about each VIP."""
    return change_vips(state, lambda node, _: fields if node == "iris1" else {})


def addresses_of_iris2(text: str) -> NodeFacts:
    """Return the Lease in which the speaker of iris2 lists its node's addresses, as ADDRESS=INTERFACE."""
    return NodeFacts(node="iris2", node_addresses=text)


def routes(*more: KernelRoute) -> tuple[KernelRoute, ...]:
    """Return these routes and a default route through 10.20.30.254, which has the MAC address `MAC`."""
    return (KernelRoute("0.0.0.0/0", "eth0", "10.20.30.254", MAC), *more)


LAN = KernelRoute("10.20.30.0/24", "eth0")


def test_an_address_that_a_node_has_on_an_interface() -> None:
    state = addresses_of_iris2(f"{WEB}=eth1,10.20.30.7=eth0")  # a VIP, and a free address of the pool
    checks = doctor_checks(cluster(leases=(state,)))
    service, pool = (check for check in checks if check.name == "duplicates")
    assert str(service.text) == f"{WEB} (default/web): it is also an address of node iris2 (interface eth1)"
    assert service.advice.endswith(f"ip address del {WEB} dev eth1")
    assert str(pool.text) == "10.20.30.7 of pool default is also an address of node iris2 (interface eth0)"
    (vip,) = vip_lines(cluster(leases=(state,)))
    assert (vip.health, vip.note) == ("conflict", "it is also an address of node iris2 (interface eth1)")


def test_no_command_removes_the_address_at_which_the_cluster_reaches_a_node() -> None:
    state = addresses_of_iris2(f"{WEB}=eth0")
    healthy = cluster(leases=(state,))
    nodes = {**healthy.nodes, "iris2": replace(healthy.nodes["iris2"], internal_ips=(WEB,))}
    assert (
        "edit ipaddresspools"
        in only_problem(doctor_checks(replace(healthy, nodes=nodes)), "duplicates").command
    )


def test_the_name_of_an_interface_is_quoted_in_the_command() -> None:
    state = addresses_of_iris2(f"{WEB}=x;id")
    assert (
        only_problem(doctor_checks(cluster(leases=(state,))), "duplicates").command
        == f"ip address del {WEB} dev 'x;id'"
    )


def test_if_several_nodes_answer_the_advice_is_to_look_for_the_address_on_them() -> None:
    # kube-proxy's IPVS mode without strictARP would be a cause, but this cluster does not use IPVS.
    state = with_report(cluster(), answered_by=("iris1", "iris2", "iris3"), anomaly="answered_twice")
    check = only_problem(doctor_checks(state), "answers")
    assert f"ip address show to {WEB}" in check.advice
    assert "strictARP" not in str(check.text) + check.advice, "nothing shows that there is IPVS"


def test_a_router_with_proxy_arp() -> None:
    state = with_report(with_host(cluster(), "iris2", routes=routes(LAN)), claimed_by=MAC)
    check = only_problem(doctor_checks(state), "duplicates")
    assert (
        str(check.text) == f"{WEB} (default/web): router 10.20.30.254 ({MAC}) uses it, too, as iris1 reports"
    )
    assert "proxy_arp=0" in check.advice
    (vip,) = vip_lines(state)
    assert vip.cause.remedy == check.advice, "crier status has the same remedy"


def test_another_host_may_be_a_router_or_another_cluster() -> None:
    two = {"web": (WEB,), "mail": ("10.20.30.2",)}  # no node has a route, so `MAC` is no known router
    state = with_report(cluster(two), answered_by=("iris1", MAC), anomaly="answered_twice")
    check = only_problem(doctor_checks(state), "duplicates")
    assert (
        str(check.text)
        == f"host {MAC}: it uses addresses of Services; it affects 2 addresses of pool default"
    )
    for words in ("MAC table", "proxy ARP", "another load balancer or cluster"):
        assert words in check.advice


@pytest.mark.parametrize("hosts", [(MAC,), ("iris1", MAC)])
def test_one_reply_of_another_host_is_enough(hosts: tuple[str, ...]) -> None:
    """A speaker reports an anomaly only after the second query, but `crier doctor` triggers only one."""
    check = only_problem(doctor_checks(with_report(cluster(), answered_by=hosts)), "duplicates")
    assert (check.state, str(check.text)) == ("fail", f"{WEB}: host {MAC}: it uses addresses of Services")
    assert "remove the address from the pool" in check.advice


def test_a_router_that_answers_queries_is_named() -> None:
    state = with_host(cluster(), "iris2", routes=routes(LAN))
    state = with_report(state, answered_by=("iris1", MAC), anomaly="answered_twice")
    check = only_problem(doctor_checks(state), "duplicates")
    router = f"router 10.20.30.254 ({MAC})"
    assert str(check.text) == f"{WEB} (default/web): {router} also replies for it, as seen from iris1"


def test_a_node_that_answers_is_no_other_host() -> None:
    """Without gossip, speakers do not know each other's MAC addresses."""
    state = with_host(cluster(), "iris2", interfaces=(SpeakerInterface("eth0", up=True, mac=MAC),))
    assert worst_states(doctor_checks(with_report(state, answered_by=(MAC,))))["duplicates"] == "ok"


def test_a_vip_that_the_node_has_no_route_back_to() -> None:
    away = KernelRoute("192.0.2.0/24", "eth0")
    # kube-proxy's route to the VIP itself leads to no client.
    itself = KernelRoute(f"{WEB}/32", "kube-ipvs0")
    check = only_problem(doctor_checks(with_host(cluster(), "iris1", routes=(away, itself))), "routes")
    assert str(check.text).startswith(f"iris1 has no route back to clients in the subnet of {WEB}; only")
    # A host route to a neighbor of the VIP is enough.
    router = KernelRoute("10.20.30.254/32", "net1")
    assert worst_states(doctor_checks(with_host(cluster(), "iris1", routes=(away, router))))["routes"] == "ok"
    # With only the default route, replies would take a detour through the router.
    check = only_problem(doctor_checks(with_host(cluster(), "iris1", routes=routes(away))), "routes")
    assert str(check.text).startswith(f"{WEB} is in no subnet of iris1")
    assert worst_states(doctor_checks(with_host(cluster(), "iris1", routes=routes(LAN))))["routes"] == "ok"


@pytest.mark.parametrize(("address", "kind"), [("10.20.30.0", "network"), ("10.20.30.255", "broadcast")])
def test_an_edge_of_the_subnet_as_a_vip(address: str, kind: str) -> None:
    pools = {"p": pool_object("p", f"{address}/32")}
    state = with_host(cluster({"web": (address,)}, pools=pools), "iris1", routes=routes(LAN))
    check = only_problem(doctor_checks(state), "subnets")
    assert check.state == "fail"
    assert f"default/web: {address} is the {kind} address" in check.text
    check = only_problem(  # now no Service has the address, so the pool is named
        doctor_checks(with_host(cluster(pools=pools), "iris1", routes=routes(LAN))), "subnets"
    )
    assert str(check.text).startswith(f"pool p: {address} is the {kind} address")


def test_the_anycast_address_of_an_ipv6_subnet_in_a_pool() -> None:
    pools = {"p": pool_object("p", "2001:db8::/120")}
    lan = KernelRoute("2001:db8::/64", "eth0")
    check = only_problem(
        doctor_checks(with_host(cluster(pools=pools), "iris1", routes=routes(lan))), "subnets"
    )
    assert str(check.text).startswith("pool p: 2001:db8:: is the subnet-router anycast address")


def test_a_cidr_that_does_not_start_on_its_boundary() -> None:
    state = cluster(pools={"p": pool_object("p", "172.30.1.200/28")}, services={})
    # The warning names the real start of the network.
    assert "172.30.1.192" in only_problem(doctor_checks(state), "pools").text


def test_a_pool_in_the_networks_of_the_cluster() -> None:
    state = cluster()
    assert not [check for check in doctor_checks(state) if check.name == "cluster-networks"]
    nodes = {**state.nodes, "iris2": replace(state.nodes["iris2"], pod_ranges=("10.20.30.128/25",))}
    inner = replace(state.services["default/web"], name="db", type="ClusterIP", cluster_ips=("10.20.30.9",))
    state = replace(state, nodes=nodes, services={**state.services, "default/db": inner})
    check = only_problem(doctor_checks(state), "cluster-networks")
    assert "the pod range 10.20.30.128/25 of iris2" in check.text
    assert "the cluster IP 10.20.30.9 of default/db" in check.text
    assert "edit ipaddresspool" in check.command
