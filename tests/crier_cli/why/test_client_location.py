"""Tests what `crier why` concludes from its tests on *this machine*, the one on which `crier` runs.

iris1 has the `VIP` (10.20.30.1) of `web`, and the nodes are 10.20.31.101 to .103.  A `ClientLocation` has an
`interface` if this machine is on the VIP's LAN, a `doubt` if a failure would prove nothing, and an `obstacle`
if no test is sent.  A `LocalProbe` has the ARP replies and the SYNs of this machine.  `explain(state,
service, syns_of_nodes, local_probes)` is the result; `healthy` means that it has found no fault, and `grade`
says whether the cause was `seen` or is only `possible`.  An `Answer` has the MAC addresses that replied to
ARP, and the node of each, or "".  `Machine` has this machine's routes, its neighbors' MAC addresses, and the
address at which it reaches the API server.  `source` is the address from which it would send.  A
`KernelRoute` is (network, interface, gateway), and a `LanConnection` counts SYNs to (node, address, port).
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import KernelRoute, SpeakerInterface
from crier.inspect.local_probe import Answer, ClientLocation, LocalProbe
from crier.inspect.reader import ReadOptions
from crier.net import tcp_check
from crier.net.route_lookup import NextHop
from crier_cli import doctor
from crier_cli.why.client_location import Machine, find_location
from crier_cli.why.command import explain
from crier_cli.why.explanation import Explanation
from crier_cli.why.local_probes import confirm_with_kernel, probe_from_this_machine, try_closing
from tests.crier.diagnosis.builders import with_host
from tests.crier_cli.admission_states import CLIENTS, VIP, restricted_cluster
from tests.crier_cli.builders import cluster

NODE_MAC, OTHER_MAC, SOURCE = "02:00:00:00:00:01", "02:00:00:00:00:99", "10.20.30.50"
STATE = with_host(  # without arguments, `restricted_cluster` is healthy and admits all clients
    restricted_cluster(), "iris1", interfaces=(SpeakerInterface("eth0", up=True, mac=NODE_MAC),)
)
DEFAULT, LAN = KernelRoute("0.0.0.0/0", "wlan0", "192.168.1.1"), KernelRoute("10.20.0.0/16", "eth0")
ON_LAN, FAR = ClientLocation(SOURCE, "eth0"), ClientLocation("192.168.1.5", doubt="it may have no way there")
OPENS = (
    "It works from this machine, as far as a handshake shows. Not tested without --reach-application: "
    "packets after the handshake."
)
OPENS_AND_CLOSES = "It works from this machine: connections open and close. No request was sent."
NODES_CONNECT = {"iris2": [LanConnection("iris1", VIP, 80, sent=3, accepted=3)]}  # iris2 is the sender


@pytest.mark.parametrize(
    ("machine", "source", "interface", "is_doubted", "is_sent"),
    [
        # The API server, or a node among the neighbors, shows that the subnet is the nodes' LAN.
        (Machine([DEFAULT, LAN], api_host="10.20.31.101"), SOURCE, "eth0", False, True),
        (
            Machine([LAN], neighbors={"10.20.31.9": NODE_MAC}, api_host="127.0.0.1"),
            SOURCE,
            "eth0",
            False,
            True,
        ),
        # Here nothing shows it.
        (
            Machine([DEFAULT, LAN], neighbors={"10.20.31.9": OTHER_MAC}, api_host="k8s.example"),
            SOURCE,
            "eth0",
            True,
            True,
        ),
        (Machine([DEFAULT], api_host="10.20.31.101"), "192.168.1.5", "", True, True),  # only a default route
        (Machine([DEFAULT], api_host="127.0.0.1"), "192.168.1.5", "", False, False),  # only an SSH tunnel
        (Machine([LAN], api_host="10.20.31.101"), "10.20.31.102", "", False, False),  # a node
        (Machine([], api_host="10.20.31.101"), "", "", False, False),  # no route
        (Machine([LAN], api_host="10.20.31.101"), VIP, "", False, False),  # IPVS makes the address local
        (Machine([]), SOURCE, "", True, True),  # a route in another table
        (Machine([KernelRoute("10.20.0.0/16", "eth0", "192.168.1.1")]), SOURCE, "", True, True),  # a router
        (Machine([KernelRoute("0.0.0.0/0", "wg0")]), SOURCE, "", True, True),  # a VPN
        # This machine is in the nodes' subnet, but the VIP is outside it, and may be on another LAN.
        (Machine([KernelRoute("10.20.31.0/24", "eth0")], api_host="10.20.31.101"), SOURCE, "", True, True),
    ],
)
def test_the_routes_and_neighbors_show_where_this_machine_is(
    machine: Machine, source: str, interface: str, is_doubted: bool, is_sent: bool
) -> None:
    location = find_location(STATE, machine, VIP, source)
    assert location.interface == interface
    assert bool(location.doubt) == is_doubted
    assert (not location.obstacle) == is_sent


@pytest.mark.parametrize("is_in_pod", [True, False], ids=["in a pod", "with --no-client-test"])
async def test_no_test_is_sent(is_in_pod: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "api")
    if not is_in_pod:
        monkeypatch.delenv("KUBERNETES_SERVICE_HOST")
    command = SimpleNamespace(options=SimpleNamespace(lan=None, no_client_test=not is_in_pod))
    assert await probe_from_this_machine(command, STATE, STATE.services["default/web"]) == ()


def syns(accepted: int, sent: int = 3) -> tuple[LanConnection]:
    return (LanConnection("", VIP, 80, sent=sent, accepted=accepted),)


def why(location: ClientLocation, accepted: int, *macs: str, sends_arp: bool = True) -> Explanation:
    """Explain `web` after 3 SYNs of this machine, and ARP replies from `macs`.  Other nodes can connect."""
    nodes = tuple("iris1" if mac == NODE_MAC else "" for mac in macs)
    answer = Answer(VIP, macs, nodes=nodes) if sends_arp else None
    own = LocalProbe(VIP, location, answer=answer, connections=syns(accepted=accepted))
    return explain(STATE, STATE.services["default/web"], NODES_CONNECT, [own])


def test_the_node_that_answers_is_named() -> None:
    result = why(ON_LAN, 3, NODE_MAC)
    assert (str(result.conclusion), result.remedy) == (OPENS, "")
    assert f"{VIP}: iris1 ({NODE_MAC}) answers this machine" in [str(step.text) for step in result.steps]


def test_another_host_that_replies_is_named_although_it_accepts_connections() -> None:
    result = why(ON_LAN, 3, NODE_MAC, OTHER_MAC)
    assert (result.healthy, result.grade) == (False, "seen")
    assert f"iris1 and host {OTHER_MAC}, which has no speaker, both answer" in result.conclusion
    result = why(ON_LAN, 3, OTHER_MAC)
    assert (result.healthy, result.grade) == (True, "possible"), "an access point may answer for the node"
    assert f"{OTHER_MAC} answers this machine, and is not a node" in result.conclusion


def test_a_machine_without_a_way_there_finds_no_fault() -> None:
    for found in (why(FAR, 0, sends_arp=False), why(replace(ON_LAN, doubt="it may be another LAN"), 0)):
        assert found.healthy
        assert str(found.conclusion).startswith("Other nodes connect to it over the LAN, but ")
    assert not why(ON_LAN, 0).healthy
    assert str(why(FAR, 3, sends_arp=False).conclusion) == OPENS


@pytest.mark.parametrize("routes", [(LAN,), (LAN, DEFAULT)])
def test_a_node_without_a_route_back_is_named(routes: tuple[KernelRoute, ...]) -> None:
    state = with_host(STATE, "iris1", routes=routes)
    own = LocalProbe(VIP, replace(FAR, source="192.168.1.5"), connections=syns(accepted=0))
    result = explain(state, state.services["default/web"], NODES_CONNECT, [own])
    assert result.healthy, "this machine may have no way there"  # the `doubt` of `FAR`
    # The suggested command checks the route of iris1 back to this machine.
    assert (result.command == "ip route get 192.168.1.5") == (DEFAULT not in routes)


def test_a_machine_outside_the_source_ranges_finds_no_fault() -> None:
    state = restricted_cluster(has_source_ranges=True, source_ranges=(CLIENTS,))  # without `SOURCE`
    own = LocalProbe(VIP, ON_LAN, connections=syns(accepted=0))
    assert explain(state, state.services["default/web"], {}, [own]).healthy


def test_a_client_that_connects_outweighs_nodes_that_do_not() -> None:
    own = LocalProbe(VIP, ON_LAN, connections=syns(accepted=3))
    result = explain(
        STATE, STATE.services["default/web"], {"iris2": [LanConnection("iris1", VIP, 80, sent=3)]}, [own]
    )
    assert str(result.conclusion) == OPENS


@pytest.mark.parametrize("error", [None, TimeoutError()])
async def test_it_works_from_here_only_if_programs_can_connect(
    error: OSError | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Raw SYNs bypass this machine's routes, neighbor table and firewall, but a normal socket does not."""

    async def connect(*_: object, **__: object) -> OSError | None:
        await trio.lowlevel.checkpoint()
        return error

    monkeypatch.setattr(tcp_check, "find_connect_error", connect)
    answer = Answer(VIP, (NODE_MAC,), nodes=("iris1",))
    # Raw SYNs were accepted.  Now the same ports are tried with a normal socket.
    own = await confirm_with_kernel(
        LocalProbe(VIP, ON_LAN, answer=answer, connections=syns(accepted=12, sent=12))
    )
    result = explain(STATE, STATE.services["default/web"], NODES_CONNECT, [own])
    assert result.healthy == (error is None)  # with an error, the conclusion lists the possible causes
    assert ("route back to this machine" in result.conclusion) == (error is not None)
    assert ("old MAC address" in result.conclusion) == (error is not None)
    assert "admits only the cluster" not in result.conclusion, "its frames have passed"  # the raw SYNs


@pytest.mark.parametrize(("node", "has_moved"), [("iris1", False), ("iris3", True), ("", False)])
def test_an_answer_of_another_node_shows_that_the_address_has_moved(node: str, has_moved: bool) -> None:
    own = LocalProbe(VIP, ON_LAN, answer=Answer(VIP, (NODE_MAC,), nodes=(node,)))
    assert explain(STATE, STATE.services["default/web"], NODES_CONNECT, [own]).has_moved == has_moved


@pytest.mark.parametrize(
    ("answers", "verdict"),
    [
        ([True], OPENS_AND_CLOSES),
        ([False], "It does not work"),
    ],
)
async def test_a_handshake_alone_is_not_enough(
    answers: list[bool], verdict: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stateful firewall that sees one direction passes only handshakes.  `answers`: is each FIN ACKed?"""

    async def close(*_: object) -> bool:
        await trio.lowlevel.checkpoint()
        return next(results)

    results = iter(answers)
    monkeypatch.setattr(tcp_check, "is_fin_acknowledged", close)
    state = with_host(STATE, "iris1", routes=(LAN,))  # iris1 replies directly; this machine uses a router
    location = find_location(state, Machine([KernelRoute("0.0.0.0/0", "eth0", "10.20.0.1")]), VIP, SOURCE)
    # Opens and closes one connection to each port that has accepted SYNs.
    own = await try_closing(LocalProbe(VIP, location, connections=syns(accepted=3)), [80])
    result = explain(state, state.services["default/web"], NODES_CONNECT, [own])
    assert str(result.conclusion).startswith(verdict)
    path = "the SYN went to the router 10.20.0.1, and the reply came straight from iris1"
    assert (path in result.conclusion, result.healthy) == (not all(answers), all(answers))


@pytest.mark.parametrize(
    ("known", "sends_arp", "accepted", "is_old"),
    [
        (OTHER_MAC, True, 3, True),
        (NODE_MAC, True, 3, False),
        (OTHER_MAC, False, 0, True),
        (OTHER_MAC, False, 3, False),
    ],
)
def test_an_old_entry_of_the_neighbor_table_is_named(
    known: str, sends_arp: bool, accepted: int, is_old: bool
) -> None:
    """`known` is this machine's entry for the VIP.  It is old if ARP contradicts it, or connections fail."""
    answer = Answer(VIP, (NODE_MAC,), nodes=("iris1",)) if sends_arp else None
    own = LocalProbe(VIP, ON_LAN, answer=answer, connections=syns(accepted=accepted), known_mac=known)
    result = explain(STATE, STATE.services["default/web"], NODES_CONNECT, [own])
    assert (f"still had the MAC address of a former owner ({known})" in result.conclusion) == is_old
    assert result.healthy != is_old


def test_a_machine_whose_connections_work_in_part_has_a_way_there() -> None:
    assert str(why(FAR, 1, sends_arp=False).conclusion).startswith("It works only in part")


@pytest.mark.parametrize("network", [f"{VIP}/32", "2001:db8::7/128"])
@pytest.mark.parametrize(
    ("interface", "gateway", "is_routed"), [("eth0", "fe80::1", True), ("wg0", "", True), ("eth0", "", False)]
)
def test_a_host_route_can_lead_away_from_the_lan(network, interface, gateway, is_routed):
    routes = [LAN, KernelRoute("2001:db8::/64", "eth0"), KernelRoute(network, interface, gateway)]
    location = find_location(
        STATE, Machine(routes, {"10.20.31.9": NODE_MAC}), network.partition("/")[0], SOURCE
    )
    assert (location.may_be_routed, location.gateway) == (is_routed, gateway)


ROUTER, IRIS2 = "10.20.31.254", "10.20.31.102"
NODES_LAN = KernelRoute("10.20.31.0/24", "eth0")


@pytest.mark.parametrize(
    ("in_table", "hop", "node", "redirected_by"),
    [
        (ROUTER, ("eth0", ROUTER), "", ""),
        (ROUTER, ("eth0", IRIS2), "iris2", ROUTER),
        (IRIS2, ("eth0", IRIS2), "iris2", ""),  # a static route
        (ROUTER, ("eth1", IRIS2), "iris2", ""),  # a route in another table
        (ROUTER, ("eth0", "10.20.31.253"), "", ""),  # the second router of a multipath route
        ("10.20.31.101", ("eth0", IRIS2), "iris2", ""),  # this machine peers with the nodes
        ("fe80::1", ("eth0", "fe80::11"), "iris1", "fe80::1"),
        ("fe80::1", ("eth0", "fe80::12"), "", "fe80::1"),  # its node does not answer
    ],
)
def test_the_kernels_next_hop_counts(in_table, hop, node, redirected_by):
    routes = NODES_LAN, KernelRoute("0.0.0.0/0", "eth0", in_table)
    next_hops = {VIP: NextHop(hop[0], ip_address(hop[1]))}
    found = find_location(
        STATE, Machine(routes, {"fe80::11": NODE_MAC}, next_hops=next_hops), VIP, "10.20.31.9"
    )
    assert (found.gateway, found.next_node, found.redirected_by) == (hop[1], node, redirected_by)


@pytest.mark.parametrize(
    ("dead", "accepted", "is_fault"), [(["iris2"], 0, True), (["iris2"], None, True), ([], 3, False)]
)
def test_a_redirect_to_a_dead_node_is_the_fault_also_without_a_tcp_port(dead, accepted, is_fault):
    state = cluster(dead=dead, owners={VIP: "iris1"})
    location = ClientLocation(SOURCE, gateway=IRIS2, next_node="iris2", redirected_by=ROUTER)
    tested = () if accepted is None else (LanConnection("", VIP, 80, sent=3, accepted=accepted),)
    found = explain(state, state.services["default/web"], {}, [LocalProbe(VIP, location, connections=tested)])
    (step,) = (each for each in found.steps if "ICMP redirect" in each.text)
    assert (step.state, "iris2 is down" in step.text) == ("fail" if is_fault else "warn", is_fault)
    assert ("ICMP redirect" in found.conclusion) == is_fault


def explain_from(state, location, accepted):
    own = LocalProbe(VIP, location, connections=syns(accepted=accepted))
    return explain(state, state.services["default/web"], {}, [own])


def test_a_static_route_to_a_node_without_a_pod_is_the_fault():
    location = ClientLocation(SOURCE, gateway=IRIS2, next_node="iris2")
    found = explain_from(cluster(local={"web": "iris1"}), location, accepted=0)
    assert "the route of this machine leads to iris2, which does not announce" in found.conclusion
    assert "iris2 has no ready pod" in found.conclusion


def test_a_redirect_to_an_unknown_link_local_address_is_the_fault():
    location = ClientLocation(SOURCE, gateway="fe80::12", redirected_by="fe80::1")
    assert "no node that answers has this next hop" in explain_from(STATE, location, accepted=0).conclusion


@pytest.mark.parametrize(("routes", "warnings"), [((LAN,), 1), ((), 0)], ids=["beside the node", "far away"])
def test_a_handshake_does_not_prove_a_router_that_the_replies_bypass(routes, warnings):
    state = with_host(STATE, "iris1", routes=routes)
    found = explain_from(state, ClientLocation(SOURCE, gateway=ROUTER), accepted=3)
    assert sum(f"replies bypass the router {ROUTER}" in each.text for each in found.steps) == warnings


@pytest.mark.parametrize(("hop", "states"), [(IRIS2, ["warn"]), (ROUTER, [])])
async def test_doctor_warns_on_a_machine_that_follows_a_redirect(hop, states, monkeypatch):
    routes = NODES_LAN, KernelRoute("0.0.0.0/0", "eth0", ROUTER)
    machine = Machine(routes, next_hops={VIP: NextHop("eth0", ip_address(hop))})
    monkeypatch.setattr(doctor, "check_permissions", AsyncMock(return_value=()))
    monkeypatch.setattr(doctor, "read_cluster_best_effort", AsyncMock(return_value=STATE))
    monkeypatch.setattr(doctor, "read_machine", AsyncMock(return_value=machine))
    monkeypatch.setattr(doctor, "find_source", lambda _: "10.20.31.9")
    _, report = await doctor.examine(None, ReadOptions(host=True))
    assert [each.state for each in report.checks if each.name == "redirects"] == states
