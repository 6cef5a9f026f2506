"""Tests the health of a VIP, which says what its clients see, and the cause that is named for it.

The *owner* n1 responds to ARP for the VIP (`answering`).  The speakers on n2 and n3 send ARP requests for it,
and report who has replied (`answered_by`), and when.  `judge` starts from these healthy reports.  The
result's `health` is `ok`, `unknown` (no proof either way), or a fault: `unanswered` (no reply), `anomaly`
(missing or extra replies at some nodes), `several` (two nodes respond), `conflict` (another host has the
address), `moving`, or `unserved` (ARP works, but connections fail).  A reply counts for `MAX_REPLY_AGE`,
180 s.  `reporting_nodes` have returned a status, with or without this VIP.  `connections` has each node's
test connections: to the VIP, or to a pod on `node`.  One without an `error` has worked.
"""

from __future__ import annotations

from typing import Any

import pytest

from crier.diagnosis.checks.vip.all_vips import vip_lines
from crier.diagnosis.checks.vip.health import judge_health
from crier.diagnosis.finding import Finding
from crier.diagnosis.observations import MAX_REPLY_AGE, Observations, RouteFault
from crier.diagnosis.vip_health import VipHealth
from crier.documents.kube_proxy import MAX_STATUS_AGE
from crier.documents.speaker_documents import (
    Connection,
    HostDocument,
    KubeProxyStatus,
    SpeakerInterface,
    SpeakerVip,
)
from crier.policy.node_addresses import NodeAddress
from tests.crier_cli.builders import AT, change_documents, cluster

NOW = 1_800_000_000.0
VIP = "192.0.2.200"
NODES = ("n1", "n2", "n3")
STRANGER = "02:00:00:00:00:99"


def report(node: str, **fields: Any) -> SpeakerVip:
    """Return the report of a speaker about a VIP that n1 owns and answers for."""
    usual = {
        "candidates": NODES, "owner": "n1", "answering": node == "n1",
        "answered_by": ("n1",), "answered_at": NOW - 12,
    }  # fmt: skip
    return SpeakerVip(VIP, **{**usual, **fields})


def judge(reports: dict[str, dict[str, Any]] | None = None, **fields: Any) -> VipHealth:
    """Judge the VIP with all three reports.  `reports` has only what is unusual in each; None is nothing."""
    usual: dict[str, Any] = {
        "reports": {node: report(node, **(reports or {}).get(node, {})) for node in NODES},
        "reporting_nodes": frozenset(NODES),
        "has_kube_proxy": True,
        "kube_proxies": dict.fromkeys(NODES, KubeProxyStatus("works", NOW - 1)),
    }
    return judge_health(Observations(address=VIP, services=("default/web",), now=NOW, **{**usual, **fields}))


def judge_only(**observed: Any) -> VipHealth:
    """Judge the VIP without the usual reports."""
    return judge_health(Observations(address=VIP, now=NOW, **observed))


def test_ok_needs_a_reply_that_another_node_got() -> None:
    result = judge()
    assert (result.health, result.cause) == ("ok", None)
    assert result.evidence == "n2, n3 got its reply 12 s ago"


@pytest.mark.parametrize(
    "others",
    [
        {"answered_by": (), "answered_at": 0.0},
        {"answered_at": NOW - MAX_REPLY_AGE - 1},
        {"answered_by": ("n2",)},  # from before a move
    ],
    ids=["never asked", "old", "another owner"],
)
def test_without_a_fresh_reply_the_health_is_unknown(others: dict[str, Any]) -> None:
    result = judge({"n2": others, "n3": others})
    assert result.health == "unknown"
    assert result.cause
    assert str(result.cause.remedy) == "test from a host on its network: crier why default/web --lan eth0"


def test_nodes_that_hear_no_other_node_prove_no_fault() -> None:
    # The speaker gets no ARP reply from any node, as behind a switch with port isolation.
    isolated = {"answered_by": (), "is_isolated": True}
    result = judge({"n2": isolated, "n3": isolated})
    assert (result.health, result.cause) == ("ok", None)
    assert "the nodes cannot test that" in result.evidence
    assert judge({"n2": isolated, "n3": {"anomaly": "unanswered", "answered_by": ()}}).health == "unanswered"


def test_speakers_ask_less_often_if_there_are_many_vips() -> None:
    old = {node: {"answered_at": NOW - 500} for node in NODES}
    assert judge(old).health == "unknown"
    assert judge(old, vip_count=1000).health == "ok"  # 3 rounds of 5 requests a second take 600 s


def test_nobody_else_can_ask_for_the_vip_of_a_single_node() -> None:
    alone = judge_only(reports={"n1": report("n1", candidates=("n1",))}, reporting_nodes={"n1"})
    assert (alone.health, alone.evidence) == ("ok", "n1 answers; no other node can probe it on the LAN")


def test_replies_that_reach_no_node_reach_no_client() -> None:
    silent = {"anomaly": "unanswered", "answered_by": ()}
    result = judge({"n2": silent, "n3": silent})
    assert result.health == "unanswered"
    assert result.cause
    assert result.note == "n2, n3 get no ARP reply from n1"
    assert result.cause.about == "n1"
    assert "port security" in result.cause.causes[1]

    result = judge({"n2": silent})
    assert result.health == "anomaly"
    assert result.cause
    assert result.cause.text == "n2 gets no ARP reply from n1, but n3 does"
    assert result.cause.remedy.words == "see whether the requests of n2 arrive; on n1"


def test_the_report_of_a_node_that_is_cut_off_does_not_count() -> None:
    silent = {"anomaly": "unanswered", "answered_by": ()}
    assert judge({"n2": silent}, cut_off={"n2"}).health == "ok"  # n2 knows that it has lost the LAN
    assert judge({"n2": silent, "n3": silent}, cut_off={"n2"}).note == "n3 gets no ARP reply from n1"


def test_an_ipv6_query_can_get_lost_before_it_arrives() -> None:
    """Many switches forward no multicast without MLD queries."""
    silent = {"anomaly": "unanswered", "answered_by": ()}
    reports = {node: report(node, **(silent if node != "n1" else {})) for node in NODES}
    result = judge_health(
        Observations(address="fd00::200", now=NOW, reports=reports, reporting_nodes=frozenset(NODES))
    )
    assert result.cause
    assert "MLD" in result.cause.causes[0]


@pytest.mark.parametrize(("host", "about"), [(STRANGER, f"host {STRANGER}"), ("n3", "n3")])
def test_another_host_that_answers_is_named(host: str, about: str) -> None:
    result = judge({"n2": {"anomaly": "answered_twice", "answered_by": ("n1", host)}})
    assert result.health == "anomaly"
    assert result.cause
    assert result.cause.about == about


def names(*hosts: str) -> dict[str, Any]:
    """Return the fields of a report whose self-checks have twice got these wrong replies."""
    return {"anomaly": "answered_by_wrong_host" if hosts else "unanswered", "answered_by": hosts}


@pytest.mark.parametrize(
    ("reports", "cached"),
    [
        ({"n1": names("n1", "n3"), "n2": names("n3"), "n3": names()}, "n3"),
        ({"n1": names("n1", "n3"), "n3": names()}, "n3"),
        ({"n2": {**names(STRANGER), "claimed_by": STRANGER}}, STRANGER),
        ({"n2": {"answered_by": (STRANGER,), "claimed_by": STRANGER}}, STRANGER),
        (
            {"n1": {"answering": False}, "n2": names("n3"), "n3": {"answering": True, "stand_in_for": "n1"}},
            "n3",
        ),
    ],
    ids=["moved", "only the owner hears it", "forgotten former owner", "first self-check", "stand-in"],
)
def test_a_reply_instead_of_the_owners_is_a_stale_cache(
    reports: dict[str, dict[str, Any]], cached: str
) -> None:
    cause = judge(reports).cause
    assert cause
    assert cause.text.startswith("a switch or router has missed the move to n1")
    assert cause.text.endswith(cached)
    assert not cause.about, "no host is accused"


def test_an_interface_that_no_node_has() -> None:
    lacks = {"missing_interfaces": True, "wanted_interfaces": ("eth9",)}  # as the L2Advertisement names it
    result = judge({"n1": lacks})
    assert result.health == "unanswered"
    assert result.note == "n1 has no interface eth9, so no host answers"
    assert result.cause
    assert "spec.interfaces" in str(result.cause.remedy)
    others = {"n2": {"owner": "n2", **lacks}, "n3": {"owner": "n2"}}
    again = judge({**others, "n1": {"owner": "n2", "answering": False}})  # the VIP has moved to n2
    assert again.note.startswith("n2 has no interface eth9")
    assert again.cause == result.cause, "one mistake is one cause on all nodes"
    alone = judge({"n1": lacks}, hosts={"n2": HostDocument("n2", (SpeakerInterface("eth9"),))}).cause
    assert alone
    assert alone.remedy.words.startswith("give n1 this interface"), "the others have it"


def test_an_obstacle_is_the_cause_only_if_no_node_responds() -> None:
    # An `obstacle` is the reason why no node may announce the VIP.
    cause = Finding("error", "no L2Advertisement selects its pool")
    assert judge(reports=None, obstacle=cause).health == "ok", "speakers announce it all the same"
    result = judge_only(reporting_nodes=frozenset(NODES), obstacle=cause)
    assert (result.health, result.cause) == ("unanswered", cause)


def test_an_owner_whose_speaker_sends_no_report_may_still_answer_arp() -> None:
    others = {node: report(node) for node in NODES[1:]}
    result = judge(reports=None, reporting_nodes=frozenset(NODES[1:]))  # n1 is missing here
    assert result.health == "ok"
    result = judge_only(reports=others, reporting_nodes=frozenset(NODES[1:]))
    assert result.note == "n1 answers, although its speaker did not respond"
    old = {node: report(node, answered_at=0.0) for node in NODES[1:]}  # they have never asked
    assert judge_only(reports=old, reporting_nodes=frozenset(old)).health == "unknown"


def test_a_stand_in_keeps_the_vip_healthy() -> None:
    """While the speaker of n1 restarts, n2 responds with the MAC address of n1."""
    away = {"n1": {"answering": False}, "n2": {"answering": True, "stand_in_for": "n1"}}
    result = judge(away)
    assert result.health == "ok"
    assert result.note == "it stays on n1, whose speaker is away; n2 answers for it"


def test_a_stand_in_beside_an_owner_without_gossip_is_no_split_brain() -> None:
    assert judge({"n2": {"answering": True, "stand_in_for": "n1"}}).health == "ok"


# A `silent` kube-proxy accepts a connection on its health port, but does not respond.
BROKEN = {"n1": KubeProxyStatus("silent", NOW - 1), "n2": KubeProxyStatus("works", NOW - 1)}


def test_the_kube_proxy_of_the_owner_counts() -> None:
    result = judge(kube_proxies=BROKEN)
    assert result.health == "unknown", "its rules for older Services still work"
    assert "`crier why default/web` tests its ports" in result.note
    assert result.cause
    assert "whose kube-proxy does not answer" in result.cause.text
    assert "spec.nodeName=n1" in str(result.cause.remedy)

    served = {"n1": (Connection(VIP, 80),)}  # a test connection from n1 has worked
    assert judge(kube_proxies=BROKEN, connections=served).health == "ok"
    refused = {"n1": (Connection(VIP, 80, error="no answer within 1 s"),)}
    result = judge(kube_proxies=BROKEN, connections=refused)
    assert result.health == "unserved"
    assert result.note == "the address reaches n1, whose kube-proxy does not serve port 80"


@pytest.mark.parametrize(
    ("state", "others", "age", "health"),
    [
        ("absent", "works", 1, "unknown"),
        ("absent", "absent", 1, "ok"),  # for example Cilium without kube-proxy
        ("silent", "works", MAX_STATUS_AGE + 1, "ok"),  # the report is too old to count
        ("unhealthy", "works", 1, "unknown"),
        ("", "works", 1, "ok"),  # no report yet
    ],
)
def test_the_health_is_unknown_if_the_owner_lacks_a_working_kube_proxy_that_others_have(
    state: Any, others: Any, age: float, health: str
) -> None:
    # `cluster()` has the nodes iris1 to iris3 and the time `AT`. iris1 owns the VIP and has the odd state.
    odd, usual = KubeProxyStatus(state, AT - age), KubeProxyStatus(others, AT - 1)
    changed = change_documents(
        cluster(placed={"web": "iris1"}), kube_proxy=lambda node: odd if node == "iris1" else usual
    )
    assert vip_lines(changed)[0].health == health


def test_pods_that_do_not_answer_the_owner_are_named() -> None:
    pods = (
        Connection("10.1.2.1", 8080, node="n2"),
        Connection("10.1.3.1", 8080, node="n3", error="no answer within 1 s"),
    )
    result = judge(connections={"n1": (Connection(VIP, 80), *pods)})
    assert result.health == "unserved"
    assert result.note.startswith("the address reaches n1, but pods on n3 do not answer it")
    assert result.cause
    assert result.cause.causes == ("the network or a network policy between n1 and n3", "the pods there")


@pytest.mark.parametrize(
    ("node", "error", "command", "first_cause"),
    [
        ("n3", "Connection refused", "kubectl", "a wrong targetPort"),
        ("n1", "no answer within 1 s", "kubectl", "a wrong targetPort"),
        ("n3", "no answer within 1 s", "tcpdump", "the network or a network policy between n1 and n3"),
    ],
)
def test_the_network_stays_a_cause_until_a_packet_has_crossed_it(
    node: str, error: str, command: str, first_cause: str
) -> None:
    """A refusal shows that packets cross the network.  A pod on the owner n1 needs no network."""
    tried = Connection(VIP, 80, error=error), Connection("10.1.3.1", 8080, node=node, error=error)
    cause = judge(connections={"n1": tried}).cause
    assert cause
    assert (cause.remedy.command.split()[0], cause.causes[0]) == (command, first_cause)


def test_a_second_responder_or_owner_changes_the_health() -> None:
    result = judge({"n2": {"answering": True}})
    assert (result.health, result.note) == ("several", "several nodes answer ARP or NDP: n1, n2")
    result = judge({"n2": {"claimed_by": STRANGER}})  # that host has sent ARP from the VIP
    assert result.health == "conflict"
    assert judge(node_with_address=NodeAddress("n2", "eth0")).health == "conflict"  # its own address
    assert judge({node: {"owner": "n3"} for node in NODES}).health == "moving"  # but n1 still responds


def test_a_bgp_address_is_healthy_if_a_node_announces_it() -> None:
    def routed(**fields: Any) -> VipHealth:
        return judge_only(reporting_nodes=frozenset(NODES), **fields)

    assert routed(announced_by=("n1",)).health == "ok"  # the nodes that advertise its route
    why = "the session with tor is Active"
    result = routed(route_faults={"n1": RouteFault("tor", why)})
    assert result.health == "unanswered"
    assert result.cause
    assert result.cause.suspects == (("BGPPeer", "tor"),)
    assert routed(announced_by=("n1",), kube_proxies=BROKEN).health == "unknown"


def test_a_node_without_the_interface_need_not_confirm_the_owner() -> None:
    off_lan = {"answered_by": (), "answered_at": 0.0, "has_interface": False}
    assert judge({"n2": off_lan, "n3": off_lan}).health == "ok"
