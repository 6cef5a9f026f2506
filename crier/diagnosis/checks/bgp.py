"""Checks the speakers' BGP sessions.  The texts are those of the speakers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from bgp_lite.errors import Explanation
from crier.diagnosis.bgp_routes import ESTABLISHED, describe, session_problem
from crier.diagnosis.finding import Finding, Severity, Symptom, join, named
from crier.diagnosis.legacy_messages import read_session_error
from crier.diagnosis.survey import Survey, check
from crier.inspect.speaker_documents import SpeakerBgpSession
from crier.ops.remedies import Remedy, edit, watch_packets
from crier.ops.text import some

BGP_PACKETS: Final = ("tcp", "port", "179")
BFD_PACKETS: Final = ("udp", "port", "3784", "or", "4784")


class SessionFault(NamedTuple):
    """What is wrong with the BGP session between one node and one BGPPeer."""

    node: str
    peer: str
    problem: str
    error: Explanation
    """The speaker's explanation, with its remedy."""


@check("bgp")
def sessions(survey: Survey) -> Iterator[Finding]:
    found = [*_find_failed(survey), *_find_held(survey)]
    count = sum(1 for _ in _find_sessions(survey))
    if count and not found:
        yield Finding("ok", f"{count} sessions are up, and all routes were sent")
    yield from found


def _find_failed(survey: Survey) -> Iterator[Finding]:
    found = list(_find_sessions(survey))
    working = {session.peer for _, session, _ in found if not session_problem(session)}
    failed = [
        SessionFault(
            node, session.peer, problem, session.error or read_session_error(session.last_error, addresses)
        )
        for node, session, addresses in found
        if (problem := session_problem(session))
    ]
    for finding in _join(survey, sorted(failed, key=lambda fault: not fault.error.remedy)):
        severity: Severity = "warning" if working >= {*finding.names("BGPPeer")} else "error"
        yield replace(finding, severity=severity, symptom=Symptom.SILENCE, explains=Symptom.NO_ROUTE)


def _find_held(survey: Survey) -> Iterator[Finding]:
    fix = Explanation(remedy="repair the session of the node that got the new settings")
    held = (
        SessionFault(
            node, each.peer, f"the session with {each.peer} keeps its old settings, because {each.held}", fix
        )
        for node, each, _ in _find_sessions(survey)
        if each.held
    )
    return _join(survey, held)


@check("bfd")
def bfd(survey: Survey) -> Iterator[Finding]:
    failed = (
        SessionFault(
            node,
            each.peer,
            f"the session with {each.peer}: BFD is {each.bfd}",
            each.bfd_parts or read_session_error(each.bfd_error),
        )
        for node, each, _ in _find_sessions(survey)
        if each.bfd not in ("", "Up") and each.state == ESTABLISHED
    )
    return (replace(each, symptom=Symptom.SILENCE) for each in _join(survey, failed, BFD_PACKETS))


@check("affinity")
def affinity(survey: Survey) -> Iterator[Finding]:
    """Find Services whose session affinity depends on the router.  Each kube-proxy has its own."""
    services = survey.cluster.services
    routed = {key for vip in survey.vips if len(vip.bgp_nodes) > 1 for key in vip.services}
    text = (
        "sessionAffinity ClientIP holds only if the router sends all connections of a client to one node, "
        "and several nodes announce the address"
    )
    remedy = Remedy("let the router hash only addresses, not ports (Linux: fib_multipath_hash_policy=0)")
    hint = Finding("hint", text, remedy, grade="follows")
    return join(
        "Service", ((key, hint) for key in sorted(routed) if services[key].session_affinity != "None")
    )


def _find_sessions(survey: Survey) -> Iterator[tuple[str, SpeakerBgpSession, tuple[str, ...]]]:
    """Yield each session, with the name and the addresses of its node."""
    for speaker in survey.cluster.speakers:
        if speaker.document is None:
            continue
        node = survey.cluster.nodes.get(speaker.node)
        addresses = node.internal_ips if node else ()
        for session in speaker.document.bgp:
            yield speaker.node, session, (*addresses, speaker.pod.ip)


def _join(
    survey: Survey, faults: Iterable[SessionFault], packets: tuple[str, ...] = BGP_PACKETS
) -> Iterator[Finding]:
    """Yield a warning for each error, with all nodes that have it.  It names the addresses of all of them.

    `packets`: the filter for tcpdump that shows more, if the cause is a guess.
    """
    found: dict[tuple[str, str, Explanation], dict[str, str]] = {}
    for node, peer, problem, error in faults:
        found.setdefault((peer, problem, replace(error, local="")), {})[node] = error.local
    for (peer, problem, error), nodes in found.items():
        text = describe(problem, error, *nodes.values())
        subjects = named("Node", *nodes) + named("BGPPeer", peer)
        if error.is_guess or not error.remedy:
            look = watch_packets("read the router's log, and see what it answers", min(nodes), *packets)
            yield Finding("warning", text, look, subjects, grade="possible", about=some(nodes))
        else:
            command = edit("bgppeers", survey.namespace, peer) if error.is_here else ""
            remedy = Remedy(error.remedy.replace("{local}", some(nodes.values())), command)
            yield Finding("warning", text, remedy, subjects, grade="seen", about=some(nodes))
