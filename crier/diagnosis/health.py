"""Judges whether clients reach an address, from what speakers have observed.

`judge` is the only function that decides about the health of an address.  `crier status`, `why`, `doctor`
and `verify`, and the status page use it.  A plan is no observation, and an old observation counts no more.
"""

from __future__ import annotations

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from fnmatch import fnmatchcase

from crier.diagnosis.conflicts import find_conflict, other_host
from crier.diagnosis.finding import Finding, Symptom, named
from crier.diagnosis.observations import Observations
from crier.diagnosis.serving_nodes import (
    judge_serving_nodes,
)
from crier.diagnosis.verdict import Verdict, symptom_finding, unhealthy
from crier.inspect.speaker_documents import HostDocument, SpeakerVip
from crier.ops.remedies import DOCTOR, Remedy, edit, shell, watch_packets
from crier.ops.text import since, some


def judge(seen: Observations) -> Verdict:
    """Return the health of an address."""
    verdict = _judge_path(seen)
    return judge_serving_nodes(seen, verdict) if verdict.health == "ok" else verdict


def _judge_path(seen: Observations) -> Verdict:
    """Judge whether packets for the address reach exactly one node, or a node with a route."""
    if conflict := find_conflict(seen):
        return conflict
    answering = seen.answering
    if len(answering) > 1:
        look = Remedy("test the gossip between them", DOCTOR)
        return unhealthy(
            "several", symptom_finding(f"{some(answering)} answer", look, Symptom.SPLIT, *answering)
        )
    if answering:
        return _judge_owner(seen, answering[0])
    has_candidates = any(report.candidates for report in seen.reports.values())
    if not has_candidates and (seen.announced_by or seen.unreceived):
        return _judge_routes(seen)
    return _judge_silence(seen)


def _judge_owner(seen: Observations, answering: str) -> Verdict:
    """Judge an address for which one speaker answers."""
    away = seen.reports[answering].stand_in_for
    owners = {report.owner for report in seen.reports.values() if report.owner}
    if away or owners == {answering}:
        return _judge_answers(seen, answering, away or answering)
    others = " or ".join(sorted(owners)) or "unknown"
    cause = symptom_finding(
        "it should take over and has not", seen.read_events, Symptom.SPLIT, answering, *owners
    )
    return unhealthy(
        "moving", replace(cause, about=others), f"{answering} answers, but the owner is {others}"
    )


def _judge_routes(seen: Observations) -> Verdict:
    """Judge an address that is announced by BGP only.  BGP does not say whether a router accepts a route."""
    if seen.announced_by:
        return Verdict("ok", seen=f"its route was sent by {some(seen.announced_by)}")
    peers = named("BGPPeer", seen.unreceived[min(seen.unreceived)].peer)
    cause = symptom_finding(seen.no_route, Remedy("check the sessions", DOCTOR), Symptom.NO_ROUTE)
    return unhealthy("unanswered", replace(cause, suspects=peers))


def _judge_answers(seen: Observations, answering: str, owner: str) -> Verdict:
    """Judge an address for which one speaker answers, by what the other speakers' queries found on the LAN.

    `owner`: the node that gets the packets.  It is not `answering` while its own speaker does not run.
    """
    note = f"it stays on {owner}, whose speaker is away; {answering} answers for it"
    if owner == answering:
        note = "" if owner in seen.responding else f"{owner} answers, although its speaker did not respond"
    expected = {answering, owner}
    strangers = {host for report in seen.reports.values() for host in report.answered_by} - expected
    if strangers and all(map(seen.is_proxy, strangers)):
        why = "a router does local proxy ARP (a private VLAN?)"
        return Verdict("ok", note, seen=f"{answering} answers; the nodes cannot test that: {why}")
    ages = _find_confirmations(seen, expected)
    if seen.complaining:
        return _explain_faults(seen, owner, expected, sorted(ages))
    if ages:
        return Verdict("ok", note, seen=f"{some(sorted(ages))} got its reply {since(min(ages.values()))}")
    if answering not in seen.responding:
        return unhealthy(
            "unknown", symptom_finding(f"its owner is {owner}, whose speaker did not respond", seen.ask_lan)
        )
    if isolated := sorted(node for node, report in seen.reports.items() if report.is_isolated):
        why = f"on its LAN, no other node answers {some(isolated)} (isolated ports?)"
        return Verdict("ok", note, seen=f"{answering} answers; the nodes cannot test that: {why}")
    off_lan = {node for node, report in seen.reports.items() if not report.has_interface}
    others = (node for node in seen.responding if node not in expected and node not in off_lan)
    if not any(node in seen.reports[answering].candidates for node in others):
        return Verdict("ok", note, seen=f"{answering} answers; no other node can probe it on the LAN")
    text = f"{answering} should answer, but no other node has seen a recent reply"
    return unhealthy("unknown", symptom_finding(text, seen.ask_lan))


def _find_confirmations(seen: Observations, expected: AbstractSet[str]) -> dict[str, float]:
    """Return the other nodes that got the right answer lately, each with its age in seconds."""
    return {
        node: age
        for node, report in seen.reports.items()
        if node not in expected and _is_from(expected, report) and (age := seen.age(report)) is not None
    }


def _is_from(expected: AbstractSet[str], report: SpeakerVip) -> bool:
    """Return whether the expected node alone answered a query.  Speakers without gossip know no names."""
    hosts = report.answered_by
    return not report.anomaly and len(hosts) == 1 and (hosts[0] in expected or ":" in hosts[0])


def _explain_faults(seen: Observations, owner: str, expected: set[str], confirming: Sequence[str]) -> Verdict:
    """Return the verdict if the right speaker answers, but other nodes get something else from the LAN.

    `confirming`: the nodes that get the right answer.
    """
    askers = seen.complaining
    if hosts := {host for node in askers for host in seen.reports[node].answered_by} - expected:
        cause = _explain_second_answer(seen, owner, min(hosts))
        return unhealthy("anomaly", cause, f"{cause.about} answers, too, as {some(askers)} reports")
    note = f"{some(askers)} {'gets' if len(askers) == 1 else 'get'} no answer from {owner}"
    if not confirming:
        return unhealthy("unanswered", _explain_no_answer(seen, owner, askers), note)
    note += f", but {some(confirming)} {'does' if len(confirming) == 1 else 'do'}"
    look = _watch_queries(seen, f"see whether the requests of {some(askers)} arrive", owner)
    cause = symptom_finding(note, look, Symptom.NO_ANSWER, owner, *askers)
    causes = f"a switch port or VLAN between {owner} and {some(askers)}", "a filter there"
    return unhealthy("anomaly", replace(cause, causes=causes))


def _explain_second_answer(seen: Observations, owner: str, host: str) -> Finding:
    """`host`: the name of a node, or the MAC address of another host."""
    if ":" in host:
        return other_host(host, seen.address, seen.routers, seen.nodes_without_speaker, seen.namespace)
    look = Remedy(
        f"see whether an interface has it; on {host}", shell("ip", "address", "show", "to", seen.address)
    )
    cause = symptom_finding(
        f"it also answers for addresses of {owner}", look, Symptom.SECOND_NODE | Symptom.SPLIT, host
    )
    causes = "one of its interfaces has the address", "it does proxy ARP", "it has the MAC address of another"
    return replace(cause, about=host, causes=causes)


def _explain_no_answer(seen: Observations, owner: str, askers: Sequence[str]) -> Finding:
    """Return the finding for an owner whose answers reach no other node."""
    cut_off = "a port that is cut off or in another VLAN"
    causes = [
        "the switch or hypervisor drops replies for addresses other than the node's own (port security)",
        "Wi-Fi without promiscuous mode",
    ]
    if ":" in seen.address:
        causes.insert(0, "MLD snooping without a querier")
    is_connected = owner in seen.connected
    return Finding(
        "error",
        "its ARP or NDP replies reach no other node",
        _watch_queries(seen, "see whether requests arrive and replies leave", owner),
        grade="possible",
        about=owner,
        tested_from=tuple(askers),
        ruled_out=(cut_off,) if is_connected else (),
        causes=tuple(causes) if is_connected else (cut_off, *causes),
        symptom=Symptom.NO_ANSWER,
        suspects=named("Node", owner),
    )


def _watch_queries(seen: Observations, words: str, node: str) -> Remedy:
    condition = ("icmp6",) if ":" in seen.address else ("arp", "host", seen.address)
    return watch_packets(words, node, *condition)


def _judge_silence(seen: Observations) -> Verdict:
    """Judge an address for which no speaker answers."""
    if not seen.responding:
        return unhealthy("unknown", symptom_finding("no speaker responded", Remedy("find out why", DOCTOR)))
    if seen.obstacle is not None:
        return Verdict("unanswered", seen.obstacle.text, seen.obstacle, is_obstacle=True)
    for node, report in sorted(seen.reports.items()):
        if report.missing_interfaces:
            return _explain_missing_interface(seen, node)
    if owners := {report.owner for report in seen.reports.values() if report.owner}:
        return _judge_silent_owner(seen, min(owners))
    look = Remedy("read the reason for each node", shell("crier", "why", seen.service, "-o", "wide"))
    if any(report.candidates for report in seen.reports.values()):
        cause = symptom_finding("no candidate for it works", look, Symptom.NO_ANSWER, *seen.reports)
        return unhealthy("unanswered", cause)
    return unhealthy("unanswered", symptom_finding("no node may announce it", look))


def _judge_silent_owner(seen: Observations, owner: str) -> Verdict:
    if seen.complaining:
        return _explain_faults(seen, owner, {owner}, ())
    if owner not in seen.responding:
        return _judge_answers(seen, owner, owner)
    text = f"{owner} should answer and does not"
    return unhealthy("unanswered", symptom_finding(text, seen.read_events, Symptom.SPLIT, owner))


def _has_any(host: HostDocument, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(each.name, pattern) for each in host.interfaces for pattern in patterns)


def _explain_missing_interface(seen: Observations, owner: str) -> Verdict:
    """Blame the L2Advertisement only if no other node has the interface that it names."""
    wanted = seen.reports[owner].wanted_interfaces
    names = ", ".join(wanted) or "that the L2Advertisement names"
    others = sorted(node for node, host in seen.hosts.items() if node != owner and _has_any(host, wanted))
    text, words = f"the nodes have no interface {names}", "correct or remove its spec.interfaces"
    if others:
        text = f"{owner} has no interface {names}, unlike {some(others)}"
        words = f"give {owner} this interface, or leave it out with spec.nodeSelectors"
    remedy = Remedy(words, edit("l2advertisements", seen.namespace))
    cause = Finding("error", text, remedy, grade="seen", about="L2Advertisement")
    return unhealthy("unanswered", cause, f"{owner} has no interface {names}; no host answers")
