"""Tests that the verdict of `crier why` covers each port from each place, and explains its exit status.

iris1 has the address `WEB` of the Service; iris1 to iris3 have a pod each.  The places are this machine
(`here`), the real clients, as a node counts them, other nodes, and the serving node.
They are the columns of the table of ports, in this order.  Only the first two can prove that a port works.
The verdict is `works` (all ports are proven), `unconfirmed` (no fault, but no proof), `partial` (a fault, but
some connections work) or `broken`.  `FAR` is behind a router: its failure is a fault only if it reaches
another port, or real clients get replies.  At most `MAX_PORTS` (128) ports are tested.  In `cluster`,
`silent` speakers do not reply to `crier`, `local` is the node of the only pod, `placed` that of the address,
and `answering` are the nodes that reply to ARP.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import product
from typing import get_args

import pytest

from crier.diagnosis.scales import PortOutcome
from crier.documents.lan_document import MAX_PORTS, LanConnection
from crier.documents.port_clients import PortClients
from crier.documents.speaker_documents import Connection
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import Answer, ClientLocation, LocalProbe
from crier.kube.model.endpoints import Endpoint, EndpointPort
from crier.kube.model.service import ServicePort
from crier_cli.common.exit_status import Exit
from crier_cli.why.explanation import Explanation, render_all
from crier_cli.why.port_table import PortRow, combine, has_differences, proves_all_ports
from tests.crier.diagnosis.builders import WEB, with_host, with_same_address, with_service_ports
from tests.crier_cli.builders import NODES, cluster, with_why
from tests.crier_cli.why.clients import explain, served, unreplied
from tests.crier_cli.why.rendering import printed_lines

UNTESTED = (
    "Not tested without --reach-application: packets after the handshake; whether its UDP ports are open now."
)
KEY = "default/web"
ON_LAN = ClientLocation("10.20.30.9", "eth0")
FAR = ClientLocation("192.0.2.2", doubt="it may have no route there", gateway="192.0.2.1")


def serving(tcp: Iterable[int] = (), udp: Iterable[int] = (), **fields: object) -> ClusterState:
    """Return a cluster in which `web` has these ports and further fields."""
    numbers = *(("TCP", port) for port in tcp), *(("UDP", port) for port in udp)
    ports = (ServicePort(protocol, port, f"port-{port}") for protocol, port in numbers)
    state = with_service_ports(cluster(placed={"web": "iris1"}), *ports)
    return replace(state, services={KEY: replace(state.services[KEY], **fields)})


def why(
    state: ClusterState,
    here: Mapping[int, int],
    *flows: PortClients,
    location: ClientLocation = ON_LAN,
    nodes: int = 3,
) -> Explanation:
    """Explain `web`.  Of 3 SYNs to a port, `here[port]` succeed from this machine, and `nodes` from iris2."""
    syns = tuple(LanConnection("", WEB, port, sent=3, accepted=count) for port, count in here.items())
    own = LocalProbe(WEB, location, connections=syns)
    tests = {"iris2": [LanConnection("iris1", WEB, port, sent=3, accepted=nodes) for port in here]}
    return explain(state, state.services[KEY], tests, [own], {"iris1": flows})


def replies(protocol: str, port: int) -> PortClients:
    return served(WEB, protocol, port)


def table_of(result: Explanation) -> list[str]:
    """Return the rows of the printed table of ports, without the address.  It is left out if all is well."""
    return [
        " ".join(line.split()[1:]) for line in printed_lines(result) if line.lstrip().startswith(f"{WEB}  ")
    ]


def test_a_service_is_proven_only_with_proof_in_each_row() -> None:
    good = PortRow(WEB, "TCP", 80, "ok")  # each place has an `PortOutcome`, by default "": not tested
    assert not proves_all_ports([])
    for here, clients, others, own in product(get_args(PortOutcome), repeat=4):
        is_proven = proves_all_ports([good, PortRow(WEB, "TCP", 81, here, clients, others, own)])
        has_proof = here == "ok" or (not here and clients == "ok")
        assert is_proven == (has_proof and not {"fail", "partial"} & {clients, others, own})


def test_an_inconclusive_test_counts_only_if_no_node_has_a_better_one() -> None:
    assert combine(["inconclusive", ""]) == "inconclusive"
    assert all(combine(["inconclusive", each]) == each for each in ("ok", "partial", "fail"))
    assert combine(["ok", "fail"]) == "partial"


def test_one_port_needs_the_table_only_if_its_places_disagree() -> None:
    assert has_differences([PortRow(WEB, "TCP", 80, this_machine="fail", clients="ok")])
    assert not has_differences([PortRow(WEB, "TCP", 80, this_machine="fail")])


def test_one_udp_port_does_not_vouch_for_another() -> None:
    state = serving([80], [3478, 10001])
    result = why(state, {80: 3}, replies("UDP", 10001))
    assert str(result.conclusion).startswith(
        "It works from this machine on TCP port 80, and no fault was found."
    )
    assert str(result.conclusion).endswith(f"UDP port 3478. {UNTESTED}")
    assert table_of(result) == [
        "TCP 80 ok - ok -",
        "UDP 3478 not tested - - -",
        "UDP 10001 not tested ok - -",
    ]
    result = why(state, {80: 3}, replies("UDP", 10001), unreplied(WEB, "UDP", 3478))
    assert str(result.conclusion).endswith(f"clients of {WEB} have got no reply on UDP port 3478. {UNTESTED}")
    result = why(state, {80: 3}, replies("UDP", 10001), replies("UDP", 3478))
    assert (result.verdict, table_of(result)) == ("works", [])


def test_the_replies_on_one_tcp_port_do_not_vouch_for_another() -> None:
    assert why(serving([80, 443]), {}, replies("TCP", 80)).verdict == "unconfirmed"
    assert why(serving([80, 443]), {}, replies("TCP", 80), replies("TCP", 443)).verdict == "works"


def test_the_ports_beyond_the_limit_are_named() -> None:
    result = why(serving(range(1, 201)), dict.fromkeys(range(1, MAX_PORTS + 1), 3))
    assert result.verdict == "unconfirmed"
    assert f"port {MAX_PORTS + 1}-200 of {WEB} was not tested" in result.conclusion


def test_the_first_line_names_each_kind_of_port_without_proof() -> None:
    result = why(serving([80], [53, 54]), {80: 0}, unreplied(WEB, "UDP", 54), location=FAR)
    assert re.findall(r"port (\d+)", str(result.conclusion)) == [
        "80",
        "54",
        "53",
    ]  # fails, no reply, no client


def test_many_ports_with_one_result_take_few_lines() -> None:
    ports = range(8000, 8100)
    assert len(printed_lines(why(serving(ports), dict.fromkeys(ports, 3), replies("TCP", 8000)))) <= 10
    broken = why(serving(ports), dict.fromkeys(ports, 0), nodes=0)
    assert str(broken.conclusion).startswith(f"It does not work: {WEB} port 8000-8099: iris1 answers no conn")
    assert sum(step.state == "fail" for step in broken.steps) == 2  # from the nodes, and from here


@pytest.mark.parametrize("location", [ON_LAN, FAR])
def test_the_replies_to_others_do_not_cancel_a_failure_of_this_machine(location: ClientLocation) -> None:
    result = why(serving([80, 8080]), {80: 0, 8080: 3}, replies("TCP", 80), location=location)
    assert str(result.conclusion).startswith(
        f"It works only in part: {WEB} port 80: it answers no connections"
    )
    assert (
        "other clients get replies, so the fault lies between this machine and the LAN" in result.conclusion
    )
    assert table_of(result) == ["TCP 80 fail ok ok -", "TCP 8080 ok - ok -"]
    result = why(serving([80]), {80: 0}, replies("TCP", 80), location=location)
    assert str(result.conclusion).startswith(
        f"Other clients get through, but not this machine: {WEB} port 80"
    )
    assert result.exit_status is Exit.WRONG  # a problem was found


def test_a_connection_to_one_port_shows_that_this_machine_has_a_route() -> None:
    assert why(serving([80, 8080]), {80: 0, 8080: 3}, location=FAR).verdict == "partial"
    result = why(serving([80, 8080]), {80: 0, 8080: 0}, location=FAR)
    assert result.verdict == "unconfirmed"
    assert "port 80, 8080: this machine gets no connection; other nodes get replies" in result.conclusion


def test_replies_are_too_old_if_the_nodes_fail_now() -> None:
    result = why(serving([80]), {80: 0}, replies("TCP", 80), nodes=0)
    assert result.verdict == "broken"
    assert "between this machine" not in str(result.steps)


def test_a_failure_that_the_source_ranges_explain_is_shown_but_no_fault() -> None:
    state = serving([80], has_source_ranges=True, source_ranges=("198.51.100.0/24",))
    result = why(state, {80: 0}, replies("TCP", 80))
    assert (result.verdict, result.exit_status) == ("unconfirmed", Exit.OK)
    assert str(result.conclusion).endswith(
        "this machine gets no connection; loadBalancerSourceRanges may block it"
    )


def test_pods_that_refuse_connections_are_named_with_the_port_that_was_tested() -> None:
    # iris1's own tests: the VIP accepts its connection, but a pod refuses it.
    connections = Connection(WEB, 80), Connection("10.1.0.1", 9, "iris1", "refused", service_port=80)
    state = with_why(serving([80], [53]), "iris1", connections=connections)
    assert f"{WEB} port 80: the address reaches iris1, but pods on iris1" in why(state, {}).conclusion


def test_exit_status_6_has_its_reason() -> None:
    state = with_service_ports(cluster(silent=["iris3"], local={"web": "iris1"}), ServicePort("TCP", 80))
    result = why(replace(state, read_errors={"events": "forbidden"}), {80: 3})
    assert (result.verdict, result.exit_status) == ("works", Exit.PARTIAL)
    for lines in (printed_lines(result), printed_lines(result, render_all)):
        assert " ".join(lines[2:4]).startswith(
            "Incomplete (exit status 6): cannot read events: forbidden, the speaker on iris3 did not respond"
        )


def test_a_target_port_that_no_pod_has_comes_before_any_guess() -> None:
    state = serving([80], selector={"app": "web"})
    web = state.services[KEY]
    web = replace(web, ports=(*web.ports, ServicePort("TCP", 443, "tls", target="https")))
    result = why(replace(state, services={KEY: web}), {80: 3, 443: 0}, nodes=0)
    assert str(result.conclusion).endswith(
        "port 443 has no endpoint: no ready pod has a port with the name of its targetPort, https"
    )
    assert result.grade == "follows"  # the configuration proves the cause


@pytest.mark.parametrize("port", [EndpointPort("other", "TCP", 8080), EndpointPort("port-80", "UDP", 8080)])
def test_an_endpoint_slice_with_another_port_name_or_protocol_is_named(port: EndpointPort) -> None:
    state = with_host(serving([80]), "iris1", kube_proxy="nftables")
    result = why(replace(state, slices=(replace(state.slices[0], ports=(port,)),)), {80: 0}, nodes=0)
    assert str(result.conclusion).endswith('its EndpointSlices lack the port "port-80" (TCP)')


def test_pods_without_an_address_of_the_family_are_named() -> None:
    state = serving([80])
    only_ipv6 = replace(state.slices[0], endpoints=(Endpoint(("fd00::1",), "iris1"),))
    result = why(replace(state, slices=(only_ipv6,)), {80: 0}, nodes=0)
    assert "none of its endpoints has an IPv4 address" in result.conclusion


@pytest.mark.parametrize("policy", ["Cluster", "Local"])
def test_with_the_policy_local_the_pods_of_the_serving_node_need_the_port(policy: str) -> None:
    state = serving([80], external_traffic_policy=policy)
    (whole,) = state.slices
    # The pod on iris1 is in a slice of its own, which lacks the port.
    old = replace(whole, name="old", endpoints=whole.endpoints[:1], ports=())
    result = why(
        replace(state, slices=(old, replace(whole, endpoints=whole.endpoints[1:]))), {80: 0}, nodes=0
    )
    assert ("port 80 has no endpoint on iris1" in result.conclusion) == (policy == "Local")


@pytest.mark.parametrize("silent", [(), NODES[1:]])
def test_nodes_with_one_address_are_an_error_although_this_machine_connects(silent: tuple[str, ...]) -> None:
    state = with_same_address(cluster(answering={WEB: NODES}, silent=silent, placed={"web": "iris2"}))
    result = why(state, {80: 3})  # `with_same_address` has given all nodes Vagrant's NAT address
    assert "iris1, iris2, iris3 report the same InternalIP, 10.0.2.15" in result.conclusion
    assert result.exit_status is Exit.WRONG


def test_several_hosts_that_answer_are_an_error_although_their_names_are_unknown() -> None:
    state, macs = cluster(silent=NODES), ("02:00:00:00:00:01", "02:00:00:00:00:02")
    own = LocalProbe(
        WEB,
        ON_LAN,
        answer=Answer(WEB, macs, nodes=("", "")),
        connections=(LanConnection("", WEB, 80, sent=3, accepted=3),),
    )
    result = explain(state, state.services[KEY], {}, [own])
    assert "several hosts answer this machine" in result.conclusion
    assert not result.healthy
