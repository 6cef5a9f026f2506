"""Tests that `crier why` judges a Service by its test connections, and not only by the faults it finds.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1.
`placed` sets a Service's node, `local` that of its only pod, with the policy Local, and `answering` the nodes
that respond to ARP; two are a fault.  A `LanConnection` counts the SYNs sent to a node, and those that it
accepted; a `LocalProbe` has those from *this machine*, on which `crier` runs.  An `Answer` has the MAC
addresses that replied to this machine's ARP request, and the node of each, or "".  `explain` returns the
`steps` that were checked, a sentence (`conclusion`), and a `verdict`: "partial" for a fault with working
connections, "unconfirmed" for no fault and no client's test.  `healthy` means no fault.  `with_host` and
`with_why` change what a speaker reports about its node and about the Service.
"""

from __future__ import annotations

from dataclasses import replace

import pytest
from msgspec.structs import replace as change

from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import Connection, KernelRoute, PortCheck, ServicePlacement
from crier.inspect.local_probe import Answer, ClientLocation, LocalProbe
from crier_cli.why.command import explain
from tests.crier.diagnosis.builders import with_host
from tests.crier_cli.builders import cluster, with_why

VIP = "10.20.30.1"
HEALTHY = cluster(placed={"web": "iris1"})
WEB = HEALTHY.services["default/web"]
ON_A_NODE = replace(HEALTHY.nodes["iris1"], internal_ips=(VIP,))
# Each cluster, and the start of its conclusion without any test connection.
FAULTS = {
    "no advertisement": (cluster(l2_advertisements=()), "It does not work"),
    "a node's own address": (
        cluster(answering={VIP: ()}, nodes={**HEALTHY.nodes, "iris1": ON_A_NODE}),
        "It does not work",
    ),
    "another class": (
        replace(HEALTHY, services={WEB.key: replace(WEB, load_balancer_class="example.org/other")}),
        "Crier does not serve it",
    ),
}


def from_here(*accepted: int, answer: Answer | None = None) -> list[LocalProbe]:
    """Return a test in which the ports 80, 81 and so on have each accepted so many of 3 connections."""
    connections = (
        LanConnection("", VIP, port, sent=3, accepted=count) for port, count in enumerate(accepted, 80)
    )
    return [
        LocalProbe(VIP, ClientLocation("10.20.31.9", "eth0"), answer=answer, connections=tuple(connections))
    ]


def verdict(state, own=(), tests=None) -> str:
    """Return the conclusion up to its colon.  `own` has this machine's SYNs, `tests` those by sender node."""
    result = explain(state, state.services["default/web"], tests or {}, own)
    assert not result.healthy
    return str(result.conclusion).partition(":")[0]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_does_not_hide_that_clients_get_through(fault: str) -> None:
    state, untested = FAULTS[fault]
    assert verdict(state) == untested
    assert explain(state, state.services["default/web"], {}, from_here(3)).verdict == "partial"


def test_a_fault_with_a_failed_connection_is_broken() -> None:
    assert verdict(cluster(l2_advertisements=()), from_here(0)) == "It does not work"


def test_a_connection_proves_nothing_if_another_host_answers() -> None:
    stranger = Answer(VIP, ("02:00:00:00:00:99",), nodes=("",))
    assert verdict(cluster(l2_advertisements=()), from_here(3, answer=stranger)) == "It does not work"


def test_with_one_closed_port_of_two_it_works_in_part() -> None:
    assert verdict(HEALTHY, from_here(3, 0)) == "It works only in part"
    ports = [
        LanConnection("iris1", VIP, 80, sent=3, accepted=3),
        LanConnection("iris1", VIP, 81, sent=3, refused=3),
    ]
    assert verdict(HEALTHY, tests={"iris2": ports}) == "It works only in part"


def test_nodes_that_connect_count_unless_this_machine_fails() -> None:
    split = cluster(answering={VIP: ("iris1", "iris2")})
    tests = {"iris3": [LanConnection("iris1", VIP, 80, sent=3, accepted=3)]}
    assert verdict(split, tests=tests) == "Other nodes get through, but it has a fault"
    assert verdict(split, from_here(0), tests) == "It does not work"


def with_node_without_speaker(state):  # adds the node "master"
    return replace(state, nodes={**state.nodes, "master": replace(state.nodes["iris1"], name="master")})


def test_a_node_without_a_speaker_is_no_fault() -> None:
    state = with_node_without_speaker(HEALTHY)
    result = explain(state, WEB)
    assert {step.state for step in result.steps} == {"ok"}
    assert result.nodes[-1].node == "master"
    assert result.nodes[-1].objection == "no speaker is meant to run there"


def test_a_local_service_whose_only_pod_has_no_speaker_is_not_announced() -> None:
    state = with_node_without_speaker(cluster(local={"web": "master"}))
    result = explain(state, state.services["default/web"])
    assert str(result.conclusion).startswith("It does not work")
    assert "master: no speaker is meant to run there" in result.conclusion


def test_with_some_accepted_connections_it_works_in_part_whatever_else_fails() -> None:
    split = cluster(answering={VIP: ("iris1", "iris2")}, placed={"web": "iris1"})
    assert verdict(split, from_here(2)) == "It works only in part"


@pytest.mark.parametrize(
    ("error", "expected"), [("", "It works only in part"), ("timeout", "It does not work")]
)
def test_if_only_some_pods_reply_it_works_in_part(error: str, expected: str) -> None:
    pods = (  # iris1's own connections to two pods; the one to the VIP, below, always times out
        Connection(address="10.244.1.2", port=80, error=error, node="iris1"),
        Connection(address="10.244.2.2", port=80, error="timeout", node="iris2"),
    )
    state = with_why(HEALTHY, "iris1", connections=(Connection(VIP, 80, error="timeout"), *pods))
    assert verdict(state) == expected
    some_syns = {"iris2": [LanConnection("iris1", VIP, 80, sent=3, accepted=1)]}
    assert verdict(state, tests=some_syns) == "It works only in part"


def test_a_speaker_need_not_list_a_node_without_a_speaker_as_a_candidate() -> None:
    """The step "election" would warn that iris1 lists other candidates for the VIP than the API shows."""
    state = replace(HEALTHY, speakers=tuple(each for each in HEALTHY.speakers if each.node != "iris3"))
    state = with_why(state, "iris1", services={WEB.key: ServicePlacement((VIP,), ("iris1", "iris2"))})
    assert "election" not in {step.step for step in explain(state, WEB).steps}


@pytest.mark.parametrize("answers_for_nodes", [True, False])
def test_the_router_of_a_private_vlan_is_no_conflict(answers_for_nodes: bool) -> None:
    """The gateway replies to ARP for the VIP (`claimed_by`): a conflict, unless it does so for nodes, too."""
    router = "02:00:00:00:00:99"
    routes = KernelRoute("10.20.30.0/24", "eth0"), KernelRoute("0.0.0.0/0", "eth0", "10.20.30.254", router)
    other_node = PortCheck("iris2", mac=router if answers_for_nodes else "")  # iris2's MAC, as iris1 sees it
    state = with_host(HEALTHY, "iris1", routes=routes, gossip=(other_node,))
    claimed = tuple(change(vip, claimed_by=router) for vip in state.speaker_reports["iris1"].vips)
    state = with_why(state, "iris1", vips=claimed)
    result = explain(state, WEB, {}, from_here(3, answer=Answer(VIP, (router,), nodes=("",))))
    assert str(result.conclusion).startswith(
        "It works from this machine" if answers_for_nodes else "It does not work"
    )


@pytest.mark.parametrize(
    ("default", "subnet", "is_limited"),
    [("eth1", "10.20.30.0/23", True), ("eth0", "10.20.30.0/23", False), ("eth1", "10.20.30.0/24", False)],
)
def test_only_a_routed_client_tests_an_asymmetric_return_path(
    default: str, subnet: str, is_limited: bool
) -> None:
    """The VIP is on eth0, so the path is asymmetric if the `default` route is on eth1.

    `is_limited`: that path stays untested, because with the /23 this machine, 10.20.31.9, is on the LAN.
    """
    routes = KernelRoute(subnet, "eth0"), KernelRoute("0.0.0.0/0", default, "10.9.9.1")
    result = explain(with_host(HEALTHY, "iris1", routes=routes), WEB, {}, from_here(3))
    assert result.healthy
    assert ("Not tested: clients behind a router" in result.conclusion) == is_limited
    untested = explain(with_host(HEALTHY, "iris1", routes=routes), WEB, {})
    assert untested.verdict == "unconfirmed"
    assert ("Not tested: clients behind a router" in untested.conclusion) == (default == "eth1")
