"""Judges from the speakers' reports whether clients reach a VIP.

`judge_health` alone decides that, for `crier` and the status page.  Only recent observations count, not what
should happen.  This module judges whether packets reach a node; `serving_nodes.py` judges whether that node
forwards them, and `clients.py` whether real clients get replies.

Say 192.0.2.10 is on node-1, its *owner*.  The speaker there replies to ARP or NDP, so node-1 is also the
*responder*.  (While that speaker restarts, another node responds in its place, with node-1's MAC address.)
The speakers on node-2 and node-3 regularly send an ARP request for the VIP, a *self-check*.  In their
reports, `answered_by` lists who has replied, and `anomaly` is set after a wrong reply or none.  The health
is:

- `ok` if they have lately got the reply of node-1, and `unknown` without a recent self-check;
- `unanswered` if neither gets a reply, and `anomaly` if only one does, or if replies name another host;
- `several` if two speakers say that they respond, and `moving` if the responder is not the owner that
  speakers name.

Most of these are only symptoms.  `symptom_finding` therefore gets a next step for the user, and the nodes on
which another check may find the cause, such as a closed gossip port.
"""

from __future__ import annotations

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from fnmatch import fnmatchcase

from crier.diagnosis.checks.vip.clients import judge_clients
from crier.diagnosis.checks.vip.conflicts import explain_other_host, find_conflict
from crier.diagnosis.checks.vip.serving_nodes import judge_serving_nodes
from crier.diagnosis.checks.vip.stale_cache import STALE_CACHE, find_stale_cache
from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.observations import Observations
from crier.diagnosis.vip_health import VipHealth, symptom_between, symptom_finding, unhealthy
from crier.documents.speaker_documents import HostDocument, SpeakerVip
from crier.ops.remedies import (
    DOCTOR_COMMAND,
    Remedy,
    format_command,
    kubectl_edit_command,
    node_remedy,
    tcpdump_arp_remedy,
)
from crier.ops.text import format_age, short_list


def judge_health(observed: Observations) -> VipHealth:
    """Return the health of a VIP, with its evidence or its cause."""
    # A VIP that is a node's own address has no speaker reports.  `node_entries.py` has judged its path.
    vip_health = observed.node_entry_health or _judge_path(observed)
    for judge in (judge_serving_nodes, judge_clients):
        if vip_health.health == "ok":
            vip_health = judge(observed, vip_health)
    return vip_health


def _judge_path(observed: Observations) -> VipHealth:
    """Judge whether the VIP's packets reach exactly one node in layer 2, or a node with a BGP route."""
    if fault := find_stale_cache(observed) or find_conflict(observed):
        return fault
    responders = observed.responders
    if len(responders) > 1:
        next_step = Remedy("test the gossip between them", DOCTOR_COMMAND)
        return unhealthy(
            "several",
            symptom_between(
                responders[0],
                responders[1:],
                f"several nodes answer ARP or NDP: {short_list(responders)}",
                next_step,
                Symptom.SPLIT_BRAIN,
            ),
        )
    if responders:
        return _judge_owner(observed, responders[0])
    # Without candidates, the VIP is not meant for layer 2.  It is meant for BGP if nodes have sent its route
    # (`announced_by`), or have failed to (`route_faults`).
    has_candidates = any(report.candidates for report in observed.reports.values())
    if not has_candidates and (observed.announced_by or observed.route_faults):
        return _judge_routes(observed)
    return _judge_without_responder(observed)


def _judge_owner(observed: Observations, responder: str) -> VipHealth:
    """Judge a VIP with exactly one responder.  The VIP is still moving if speakers name another owner."""
    away_owner = observed.reports[responder].stand_in_for  # the owner, if its speaker is down
    owners = {report.owner for report in observed.reports.values() if report.owner}
    if away_owner or owners == {responder}:
        return _judge_replies(observed, responder, away_owner or responder)
    owner_names = " or ".join(sorted(owners)) or "unknown"
    cause = symptom_between(
        responder,
        owners,
        "it should take over and has not",
        observed.advice_to_read_events,
        Symptom.SPLIT_BRAIN,
    )
    return unhealthy(
        "moving", replace(cause, about=owner_names), f"{responder} answers, but the owner is {owner_names}"
    )


def _judge_routes(observed: Observations) -> VipHealth:
    """Judge a VIP that only BGP announces.  BGP does not say whether a router accepts a route."""
    if observed.announced_by:
        return VipHealth("ok", evidence=f"its route was sent by {short_list(observed.announced_by)}")
    fault = observed.route_faults[min(observed.route_faults)]
    peers = make_subjects("BGPPeer", fault.peer)
    if fault.remedy:
        return unhealthy(
            "unanswered",
            Finding("error", observed.route_problem, fault.remedy, grade="follows", symptom=Symptom.NO_ROUTE),
        )
    cause = symptom_finding(
        observed.route_problem, Remedy("check the sessions", DOCTOR_COMMAND), Symptom.NO_ROUTE
    )
    return unhealthy("unanswered", replace(cause, suspects=peers))


def _judge_replies(observed: Observations, responder: str, owner: str) -> VipHealth:
    """Judge a VIP with one responder, by the replies that the other speakers' self-checks have got.

    `owner` is the node that gets the packets.  It differs from `responder` if that is a stand-in.
    """
    note = _describe_responder(observed, responder, owner)
    expected = {responder, owner}
    replying_hosts = {host for report in observed.reports.values() for host in report.answered_by}
    unexpected_hosts = replying_hosts - expected
    # In a private VLAN, the router replies to all ARP requests, so self-checks prove nothing.
    if unexpected_hosts and all(map(observed.is_proxy_arp_router, unexpected_hosts)):
        why = "a router does local proxy ARP (a private VLAN?)"
        return VipHealth("ok", note, evidence=f"{responder} answers; the nodes cannot test that: {why}")
    ages = _find_confirmations(observed, expected)
    if observed.nodes_with_anomaly:
        return _explain_anomaly(observed, owner, expected, sorted(ages))
    if ages:
        return VipHealth(
            "ok", note, evidence=f"{short_list(sorted(ages))} got its reply {format_age(min(ages.values()))}"
        )
    return _judge_without_confirmation(observed, responder, owner)


def _describe_responder(observed: Observations, responder: str, owner: str) -> str:
    """Return what is unusual about the node that responds; "" if nothing is."""
    if owner != responder:
        return f"it stays on {owner}, whose speaker is away; {responder} answers for it"
    if owner not in observed.reporting_nodes:
        return f"{owner} answers, although its speaker did not respond"
    return ""


def _judge_without_confirmation(observed: Observations, responder: str, owner: str) -> VipHealth:
    """Judge a VIP for which no other node has got a reply lately.  It is `ok` if no node could get one."""
    if responder not in observed.reporting_nodes:
        text = f"its owner is {owner}, whose speaker did not respond"
        return unhealthy("unknown", symptom_finding(text, observed.advice_to_test_from_lan))
    note = _describe_responder(observed, responder, owner)
    # A speaker is isolated if no node on that LAN replies to it, so its failed self-check proves nothing.
    if isolated := sorted(node for node, report in observed.reports.items() if report.is_isolated):
        why = f"on its LAN, no other node answers {short_list(isolated)} (isolated ports?)"
        return VipHealth("ok", note, evidence=f"{responder} answers; the nodes cannot test that: {why}")
    if observed.has_unasked_testers:
        return VipHealth("ok", note, evidence=f"{responder} answers; no other node reports a missing reply")
    # Only another candidate with a working interface on the VIP's LAN can run a self-check.
    off_lan = {node for node, report in observed.reports.items() if not report.has_interface}
    without_test = {responder, owner, *off_lan}
    possible_testers = (node for node in observed.reporting_nodes if node not in without_test)
    if not any(node in observed.reports[responder].candidates for node in possible_testers):
        return VipHealth("ok", note, evidence=f"{responder} answers; no other node can probe it on the LAN")
    text = f"{responder} should answer, but no other node has seen a recent reply"
    return unhealthy("unknown", symptom_finding(text, observed.advice_to_test_from_lan))


def _find_confirmations(observed: Observations, expected: AbstractSet[str]) -> dict[str, float]:
    """Return the other nodes that recently got a reply from the expected node, with the reply's age."""
    return {
        node: age
        for node, report in observed.reports.items()
        if node not in expected
        and _has_only_reply_from(expected, report)
        and (age := observed.self_check_age(report)) is not None
    }


def _has_only_reply_from(expected: AbstractSet[str], report: SpeakerVip) -> bool:
    """Return whether a self-check got exactly one reply, and from an expected node.

    A speaker without gossip does not know the names of nodes.  It reports a MAC address, which counts, too.
    """
    hosts = report.answered_by
    return not report.anomaly and len(hosts) == 1 and (hosts[0] in expected or ":" in hosts[0])


def _explain_anomaly(
    observed: Observations, owner: str, expected: set[str], confirming: Sequence[str]
) -> VipHealth:
    """Return the health if self-checks get a reply from a wrong host, or no reply.

    `confirming` are the nodes whose self-checks get the right reply.
    """
    testers = observed.nodes_with_anomaly
    if hosts := {host for node in testers for host in observed.reports[node].answered_by} - expected:
        cause = _explain_second_responder(observed, owner, min(hosts))
        return unhealthy(
            "anomaly", cause, f"{cause.about} also replies for it, as seen from {short_list(testers)}"
        )
    protocol = "NDP" if ":" in observed.address else "ARP"
    note = f"{short_list(testers)} {'gets' if len(testers) == 1 else 'get'} no {protocol} reply from {owner}"
    if not confirming:
        return unhealthy("unanswered", _explain_no_reply(observed, owner), note)
    note += f", but {short_list(confirming)} {'does' if len(confirming) == 1 else 'do'}"
    next_step = tcpdump_arp_remedy(
        f"see whether the requests of {short_list(testers)} arrive", owner, observed.address
    )
    cause = symptom_between(owner, testers, note, next_step, Symptom.NO_ARP_REPLY)
    causes = f"a switch port or VLAN between {owner} and {short_list(testers)}", "a filter there", STALE_CACHE
    return unhealthy("anomaly", replace(cause, causes=causes))


def _explain_second_responder(observed: Observations, owner: str, host: str) -> Finding:
    """Return the finding for a second host in replies.  `host` is a node's name, or else a MAC address."""
    if ":" in host:
        return explain_other_host(
            host, observed.address, observed.routers, observed.nodes_without_speaker, observed.namespace
        )
    next_step = node_remedy(
        "see whether an interface has it", host, "ip", "address", "show", "to", observed.address
    )
    cause = symptom_finding(
        f"replies for addresses of {owner} also have its MAC address",
        next_step,
        Symptom.SECOND_RESPONDER | Symptom.SPLIT_BRAIN,
        host,
    )
    causes = "one of its interfaces has the address", "it does proxy ARP", "it has the MAC address of another"
    return replace(cause, about=host, causes=(*causes, STALE_CACHE))


def _explain_no_reply(observed: Observations, owner: str) -> Finding:
    """Return the finding for an owner whose ARP or NDP replies reach no other node."""
    causes = [
        "the switch or hypervisor drops replies for addresses other than the node's own (port security)",
        "Wi-Fi without promiscuous mode",
        STALE_CACHE,
    ]
    # If the owner reaches other speakers in the VIP's subnet, its switch port works.
    if owner not in observed.nodes_on_lan:
        causes.insert(0, "its switch port is cut off or in another VLAN")
    if ":" in observed.address:
        causes.insert(0, "the switch does MLD snooping without a querier")
    return Finding(
        "error",
        "its ARP or NDP replies reach no other node",
        tcpdump_arp_remedy("see whether requests arrive and replies leave", owner, observed.address),
        grade="possible",  # only the symptom was observed; `causes` are guesses
        about=owner,
        causes=tuple(causes),
        symptom=Symptom.NO_ARP_REPLY,
        suspects=make_subjects("Node", owner),
    )


def _judge_without_responder(observed: Observations) -> VipHealth:
    """Judge a VIP for which no speaker says that it responds."""
    if not observed.reporting_nodes:
        return unhealthy(
            "unknown", symptom_finding("no speaker responded", Remedy("find out why", DOCTOR_COMMAND))
        )
    # An obstacle is a reason in the configuration or the endpoints why no node may announce the VIP.
    if observed.obstacle is not None:
        return VipHealth(
            "unanswered", observed.obstacle.text, observed.obstacle, is_barred_from_announcing=True
        )
    for node, report in sorted(observed.reports.items()):
        if report.missing_interfaces:
            return _explain_missing_interface(observed, node)
    if owners := {report.owner for report in observed.reports.values() if report.owner}:
        return _judge_silent_owner(observed, min(owners))
    next_step = Remedy(
        "read the reason for each node", format_command("crier", "why", observed.service, "-o", "wide")
    )
    if any(report.candidates for report in observed.reports.values()):
        cause = symptom_finding(
            "no candidate for it works", next_step, Symptom.NO_ARP_REPLY, *observed.reports
        )
        return unhealthy("unanswered", cause)
    return unhealthy("unanswered", symptom_finding("no node may announce it", next_step))


def _judge_silent_owner(observed: Observations, owner: str) -> VipHealth:
    """Judge a VIP that has an owner, although the owner's speaker does not say that it responds."""
    if observed.nodes_with_anomaly:
        return _explain_anomaly(observed, owner, {owner}, ())
    if owner not in observed.reporting_nodes:  # it may still reply to ARP, which the self-checks show
        return _judge_replies(observed, owner, owner)
    text = f"{owner} should answer and does not"
    return unhealthy(
        "unanswered", symptom_finding(text, observed.advice_to_read_events, Symptom.SPLIT_BRAIN, owner)
    )


def _has_interface(host: HostDocument, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(each.name, pattern) for each in host.interfaces for pattern in patterns)


def _explain_missing_interface(observed: Observations, owner: str) -> VipHealth:
    """Return the health for an owner that lacks the interfaces which the L2Advertisement names.

    The remedy concerns the owner if other nodes have such an interface, and otherwise the L2Advertisement.
    """
    wanted = observed.reports[owner].wanted_interfaces
    names = ", ".join(wanted) or "that the L2Advertisement names"
    nodes_with_it = sorted(
        node for node, host in observed.hosts.items() if node != owner and _has_interface(host, wanted)
    )
    text, words = f"the nodes have no interface {names}", "correct or remove its spec.interfaces"
    if nodes_with_it:
        text = f"{owner} has no interface {names}, unlike {short_list(nodes_with_it)}"
        words = f"give {owner} this interface, or leave it out with spec.nodeSelectors"
    remedy = Remedy(words, kubectl_edit_command("l2advertisements", observed.namespace))
    cause = Finding("error", text, remedy, grade="seen", about="L2Advertisement")  # the cause was observed
    return unhealthy("unanswered", cause, f"{owner} has no interface {names}, so no host answers")
