"""Tests what `crier status` and `crier why` make of the speakers' reports about real clients.

iris1 has the address `WEB`, with port 53 for TCP and UDP.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from crier.diagnosis.overview import overview
from crier.documents.lan_document import LanConnection
from crier.documents.port_clients import PortClients
from crier.kube.model.service import ServicePort
from crier_cli.why.command import explain
from tests.crier.diagnosis.builders import WEB, with_host, with_service_ports
from tests.crier_cli.builders import change_vips, cluster
from tests.crier_cli.why.clients import served, unreplied, with_clients

MAIL = "10.20.30.2"
TCP_SERVED, UDP_SERVED = served(WEB, "TCP", 53), served(WEB, "UDP", 53)
DEAD = PortClients(WEB, "UDP", 53, "failing", 40, 40)
HALF = replace(DEAD, state="partial", unreplied=20)


def serving(**by_node):
    state = with_service_ports(
        cluster(placed={"web": "iris1"}), *(ServicePort(each, 53) for each in ("TCP", "UDP"))
    )
    return with_clients(state, by_node)


def why(state, tests=None):
    return explain(state, state.services["default/web"], tests)


def list_problems(state):
    return [each for each in overview(state).problems if each.severity != "info"]


@pytest.mark.parametrize(
    ("by_node", "health", "shown", "verdict"),
    [
        ({}, "ok", "announced", "unconfirmed"),
        ({"iris1": [TCP_SERVED, UDP_SERVED]}, "ok", "ok", "works"),
        ({"iris1": [unreplied(WEB, "UDP", 53)]}, "ok", "announced", "unconfirmed"),
        ({"iris1": [TCP_SERVED, replace(DEAD, state="unreplied")]}, "ok", "ok", "unconfirmed"),
        ({"iris2": [TCP_SERVED, DEAD]}, "ok", "announced", "unconfirmed"),  # a former owner
        ({"iris1": [DEAD]}, "failing", "failing", "broken"),
        ({"iris1": [TCP_SERVED, DEAD]}, "partial", "partial", "partial"),
        ({"iris1": [HALF]}, "partial", "partial", "partial"),
    ],
)
def test_green_needs_served_clients(by_node, health, shown, verdict):
    state = serving(**by_node)
    (vip,) = overview(state).vips
    assert (vip.health, vip.shown_health, why(state).verdict) == (health, shown, verdict)
    assert [each.severity for each in list_problems(state)] == ["warning"] * (health != "ok")


@pytest.mark.parametrize(
    ("clients", "words", "cause"),
    [
        (DEAD, "at UDP port 53 on iris1, 0 of 40 attempts got a reply", "(the chain FORWARD)"),
        (
            replace(DEAD, refusals=9),
            "at UDP port 53 on iris1, 0 of 40 attempts got a reply, and 9 were refused",
            "targetPort",
        ),
        (HALF, "at UDP port 53 on iris1, 20 of 40 attempts (50%) got a reply", "some pods"),
    ],
)
def test_status_names_the_node_and_why_the_cause(clients, words, cause):
    (problem,) = list_problems(state := serving(iris1=[clients]))
    assert problem.text.summary == words
    conclusion = why(state).conclusion
    assert words in conclusion.summary
    assert cause in conclusion.causes[0]


@pytest.mark.parametrize(
    ("services", "refusals", "remedy"),
    [
        (
            ["web"],
            40,
            "compare its targetPort with the port of its pods: kubectl -n default describe service web",
        ),
        (["web"], 0, "find the cause: crier why default/web"),
        (["web", "mail"], 40, f"find the cause: crier why {WEB}"),
    ],
)
def test_status_points_to_the_target_port_of_a_single_service_that_refuses(services, refusals, remedy):
    state = cluster(dict.fromkeys(services, (WEB,)), placed=dict.fromkeys(services, "iris1"))
    state = with_clients(state, {"iris1": [replace(DEAD, refusals=refusals)]})
    (problem,) = (each for each in list_problems(state) if "got a reply" in each.text)
    assert problem.remedy == remedy


def test_a_known_cause_replaces_the_guesses():
    state = with_host(serving(iris1=[DEAD]), "iris1", sysctls={"all": {"forwarding": 0}})
    assert [each.check for each in list_problems(state)] == ["forwarding"]
    assert why(state).grade == "seen"


def test_why_names_a_closed_udp_port_that_has_never_replied():
    state = serving(iris1=[replace(unreplied(WEB, "UDP", 53), refusals=1)])
    assert (why(state).verdict, list_problems(state)) == ("broken", [])


@pytest.mark.parametrize(("age", "verdict"), [(0, "partial"), (20, "unconfirmed")])
def test_a_newer_test_outweighs_only_old_refusals(age, verdict):
    state = serving(iris1=[replace(DEAD, protocol="TCP", refusals=40, age=age)])
    assert why(state, {"iris2": [LanConnection("iris1", WEB, 53, 3, 3)]}).verdict == verdict


def test_a_node_with_a_share_of_the_connections_counts():
    state = change_vips(
        serving(iris1=[UDP_SERVED], iris2=[DEAD]), lambda *_: {"shares": {"iris1": 0.5, "iris2": 0.5}}
    )
    (vip,) = overview(state).vips
    assert (vip.health, "on iris2" in vip.note, why(state).verdict) == ("partial", True, "partial")


@pytest.mark.parametrize("clients", [DEAD, HALF])
def test_silent_clients_are_no_fault_while_a_test_passes(clients):
    state = serving(iris1=[replace(clients, protocol="TCP")])
    assert why(state, {"iris2": [LanConnection("iris1", WEB, 53, 3, 3)]}).verdict == "unconfirmed"


def test_the_share_is_shown_also_if_it_is_no_fault():
    state = serving(iris1=[replace(TCP_SERVED, attempts=1000, unreplied=1)])
    (vip,) = overview(state).vips
    assert (vip.shown_health, vip.note) == ("ok", "999 of 1000 attempts (99%) got a reply")
    assert sum(vip.note in str(step) for step in why(state).steps) == 1


@pytest.mark.parametrize(
    ("failing", "others", "headings"),
    [
        (replace(DEAD, refusals=40), [], [f"{WEB} (default/web)", f"{MAIL} (default/mail)"]),
        (DEAD, [served("192.0.2.99", "TCP", 80)], [f"{WEB} (default/web)", f"{MAIL} (default/mail)"]),
        (DEAD, [], ["iris1"]),
    ],
    ids=["refused", "another VIP serves", "no VIP serves"],
)
def test_each_service_has_its_own_finding_unless_the_node_serves_nobody(failing, others, headings):
    state = cluster({"web": (WEB,), "mail": (MAIL,)}, placed={"web": "iris1", "mail": "iris1"})
    state = with_clients(state, {"iris1": [failing, replace(failing, address=MAIL), *others]})
    assert sorted(each.about for each in list_problems(state)) == sorted(headings)
