"""Tests that `crier why` says "It works" only with proof, and which finding its first line names.

iris1, one of three nodes with a pod each, has the Service's address `WEB`, 10.20.30.1.  Proof is a connection
from this machine (`from_here`), or real clients that the owner has served.
Other nodes' SYNs always succeed here, but prove nothing.  The `conclusion` is the first line.  The verdict is
`works`, `unconfirmed` (no fault, but no proof), `partial` (a fault, but some connections work) or `broken`.
`with_host` changes what a speaker reports about its node, `with_why` its own test connections, and `local`
sets a Service's only pod, with the policy Local.  From a location with a `doubt`, a failure is no fault
unless real clients get replies.  An "active" `GatewayStatus(pool, router, interface)` means that the nodes
send the pool's replies to that router.  `from_here(n)`: n of 3 connections succeed.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest
from msgspec.structs import replace as change

from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.scales import decide_verdict
from crier.documents.lan_document import LanConnection
from crier.documents.port_clients import PortClients
from crier.documents.speaker_documents import Connection, GatewayStatus, KernelRoute, WhyDocument
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier.kube.model.service import ServicePort
from crier_cli.why.client_location import Machine, find_location
from crier_cli.why.explanation import Explanation
from tests.crier.diagnosis.builders import (
    ESTABLISHED,
    TWO_NETWORKS,
    WEB,
    with_dead_node,
    with_host,
    with_service_ports,
    with_sessions,
)
from tests.crier_cli.admission_states import restricted_cluster
from tests.crier_cli.builders import NODES, change_documents, cluster, with_why
from tests.crier_cli.why.clients import explain, served, unreplied

KEY, SECOND = "default/web", "10.20.30.2"
ON_LAN = ClientLocation("10.20.30.9", "eth0")
NODES_CONNECT = {"iris2": [LanConnection("iris1", WEB, 80, sent=3, accepted=3)]}
UDP_REPLIES, TCP_REPLIES = (served(WEB, protocol, 80) for protocol in ("UDP", "TCP"))
# The VIP is on eth0, but replies to clients behind a router leave by eth1, where a firewall may drop them.
ASYMMETRIC = KernelRoute("10.20.30.0/24", "eth0"), KernelRoute("0.0.0.0/0", "eth1", "10.9.9.1")


def serving(*protocols: str, addresses: tuple[str, ...] = (WEB,)) -> ClusterState:
    state = cluster({"web": addresses}, placed={"web": "iris1"})
    ports = tuple(ServicePort(protocol=protocol, port=80) for protocol in protocols)
    return with_service_ports(state, *ports)


def from_here(accepted: int, location: ClientLocation = ON_LAN) -> LocalProbe:
    return LocalProbe(WEB, location, connections=(LanConnection("", WEB, 80, sent=3, accepted=accepted),))


def why(state: ClusterState, *own: LocalProbe, **clients: PortClients) -> Explanation:
    """Explain `web` with these tests of this machine, and the clients' flows on each named node."""
    flows = {node: [each] for node, each in clients.items()}
    has_tcp = {port.protocol for port in state.services[KEY].ports} != {"UDP"}
    return explain(state, state.services[KEY], NODES_CONNECT if has_tcp else {}, own, flows)


def test_only_proof_without_a_fault_works() -> None:
    for has_fault, is_proven, passes_any in product((False, True), repeat=3):
        verdict = decide_verdict(has_fault=has_fault, is_proven=is_proven, passes_any=passes_any)
        assert (verdict == "works") == (is_proven and not has_fault)
        assert (verdict in ("partial", "broken")) == has_fault


@pytest.mark.parametrize(
    ("protocols", "own", "clients", "verdict"),
    [
        ("TCP", (), {}, "unconfirmed"),
        ("TCP", (from_here(3),), {}, "works"),
        ("TCP", (), {"iris1": TCP_REPLIES}, "works"),
        ("TCP", (), {"iris2": TCP_REPLIES}, "unconfirmed"),  # a former owner
        ("TCP", (from_here(0),), {"iris1": TCP_REPLIES}, "partial"),
        ("TCP", (from_here(0, ClientLocation(doubt="it is far")),), {"iris1": TCP_REPLIES}, "partial"),
        ("UDP", (), {}, "unconfirmed"),
        ("UDP", (), {"iris1": UDP_REPLIES}, "works"),
        ("UDP", (), {"iris1": unreplied(WEB, "UDP", 80)}, "unconfirmed"),
        ("TCP UDP", (from_here(3),), {}, "unconfirmed"),
        ("TCP UDP", (), {"iris1": UDP_REPLIES}, "unconfirmed"),
        ("TCP UDP", (from_here(3),), {"iris1": UDP_REPLIES}, "works"),
    ],
)
def test_each_protocol_needs_proof(
    protocols: str, own: tuple[LocalProbe, ...], clients: dict[str, PortClients], verdict: str
) -> None:
    result = why(serving(*protocols.split()), *own, **clients)
    claims_all = str(result.conclusion).startswith("It works") and "Not confirmed" not in result.conclusion
    assert (result.verdict, claims_all) == (verdict, verdict == "works")


def test_each_address_needs_proof() -> None:
    result = why(serving("TCP", addresses=(WEB, SECOND)), from_here(3))
    assert str(result.conclusion).startswith(
        "It works from this machine on TCP port 80, and no fault was found. "
        f"Not confirmed: no client has tested {SECOND}."
    )


def test_only_its_own_client_can_test_udp() -> None:
    assert why(serving("UDP"), LocalProbe(WEB, ON_LAN)).remedy.startswith("use the application's own client")


def test_only_a_udp_reply_to_a_routed_client_on_an_asymmetric_return_path_is_no_proof() -> None:
    udp, tcp = (with_host(serving(protocol), "iris1", routes=ASYMMETRIC) for protocol in ("UDP", "TCP"))
    routed, gateway = change(UDP_REPLIES, served=("routed",)), GatewayStatus("default", WEB, "eth0", "active")
    # The node sees a UDP reply leave, but not arrive.  A TCP handshake proves the arrival.
    assert why(udp, iris1=routed).verdict == "unconfirmed"
    assert "clients behind a router" in why(udp, iris1=UDP_REPLIES).untested
    assert why(udp, iris1=UDP_REPLIES).verdict == why(serving("UDP"), iris1=routed).verdict == "works"
    assert why(change_documents(udp, gateways=(gateway,)), iris1=routed).verdict == "works"
    assert str(why(tcp, iris1=change(routed, protocol="TCP")).conclusion).endswith(
        "replies in the last minute."
    )


def off_subnet() -> tuple[ClusterState, tuple[KernelRoute, ...]]:
    """Return a cluster whose nodes are in another subnet than the VIP, and their routes."""
    state = restricted_cluster()  # its nodes are in 10.20.31.0/24
    routes = KernelRoute("10.20.31.0/24", "eth0"), KernelRoute("0.0.0.0/0", "eth0", "10.20.31.1")
    for node in NODES:
        state = with_host(state, node, routes=routes)
    return state, routes


def test_a_pool_in_no_subnet_is_the_first_line() -> None:
    state, routes = off_subnet()
    # This machine, 10.20.31.9, is on the nodes' LAN, because its subnet contains the API server.
    location = find_location(state, Machine(routes=routes, api_host="10.20.31.101"), WEB, "10.20.31.9")
    result = why(state, from_here(0, location))
    assert str(result.conclusion).startswith(f"It does not work: {WEB} is in no subnet")
    assert f"over the LAN, but {WEB} is in no subnet" in why(state).conclusion
    assert why(state, from_here(3, location)).verdict == "works", "a router has a route for it"
    # Without a route to the nodes, behind a router, or on a LAN that only has the same prefix:
    for far in (Machine(), Machine(routes[1:], api_host="10.20.31.101"), Machine(routes)):
        assert find_location(state, far, WEB, "10.20.31.9").doubt


def test_a_gateway_of_the_pool_gives_the_nodes_a_route_to_its_subnet() -> None:
    state = change_documents(
        off_subnet()[0], gateways=(GatewayStatus("default", "10.20.30.254/24", "eth2", "active"),)
    )
    assert {each.severity for each in diagnose(state) if each.check == "routes"} == {"ok"}


@pytest.mark.parametrize("to_pod", [(), (Connection("10.1.0.1", 80, node="iris3", error="no answer"),)])
def test_a_dead_node_comes_before_the_connections_to_its_pod(to_pod: tuple[Connection, ...]) -> None:
    state = with_dead_node("iris3", placed={"web": "iris1"})
    state = with_why(state, "iris1", connections=to_pod)
    result = why(state, from_here(2))
    assert str(result.conclusion).startswith("It works only in part: iris3: it is down, or cut off")
    assert result.command == "kubectl describe node iris3"
    assert not any("tcpdump" in step.remedy for step in result.steps)


def test_a_dead_node_without_its_pods_does_not_appear() -> None:
    result = why(with_dead_node("iris3", local={"web": "iris1"}), from_here(3))
    assert (result.verdict, {step.state for step in result.steps}) == ("works", {"ok"})


def test_the_return_path_of_another_service_or_pool_does_not_appear() -> None:
    state = cluster({"web": (WEB,), "other": (SECOND,)}, placed={"web": "iris1", "other": "iris2"})
    state = with_host(state, "iris2", routes=ASYMMETRIC)
    state = change_documents(state, gateways=(GatewayStatus("dmz", "192.0.2.1/24", "eth2", "no_reply"),))
    assert "return-path" not in {step.step for step in why(state).steps}
    other = explain(state, state.services["default/other"])
    assert [str(step.text)[:6] for step in other.steps if step.step == "return-path"] == ["iris2:"]


def test_a_node_that_answers_arp_only_on_another_lan_is_named() -> None:
    state = with_dead_node("iris3", placed={"web": "iris1"})
    # `away`: the other speakers still get ARP replies from iris3, although its speaker is gone.
    members = tuple(
        change(each, away=each.name == "iris3") for each in state.speaker_reports["iris1"].members
    )
    why_document = WhyDocument(
        "iris1", connections=(Connection("10.1.0.1", 80, node="iris3", error="no answer"),)
    )
    running = change_documents(replace(state, speakers=state.speakers[:2]), members=members).speakers
    state = replace(state, speakers=(replace(running[0], why=why_document), running[1], state.speakers[2]))
    assert "iris3: it is cut off from the network of the nodes" in why(state).conclusion


def test_replies_may_be_older_than_an_error_of_their_node() -> None:
    result = why(with_host(serving("UDP"), "iris1", sysctls={"all": {"forwarding": 0}}), iris1=UDP_REPLIES)
    assert str(result.conclusion).startswith("Some clients get replies, but iris1: net.ipv4.ip_forward")
    assert "net.ipv4.ip_forward" in result.untested[-1]


def test_bgp_brings_a_shared_address_to_a_node_without_the_pod() -> None:
    """All nodes announce the address by BGP (`with_sessions`), but `web` has a pod only on iris1."""
    state = cluster({"web": (WEB,), "other": (WEB,)}, local={"web": "iris1", "other": "iris2"})
    shares = {
        key: replace(each, annotations={"metallb.io/allow-shared-ip": "a"})
        for key, each in state.services.items()
    }
    state = with_sessions(replace(state, services=shares), **dict.fromkeys(NODES, ESTABLISHED))
    assert "has the policy Local, but no pod on iris2, iris3" in why(state).conclusion


def test_an_address_in_no_subnet_comes_before_the_rp_filter_drops_of_its_node() -> None:
    state, routes = off_subnet()
    strict = {"interfaces": TWO_NETWORKS, "sysctls": {"all": {"rp_filter": 1}}, "rp_filter_drops": 3}
    assert (
        "is in no subnet" in why(with_host(state, "iris1", routes=routes, **strict), from_here(0)).conclusion
    )
