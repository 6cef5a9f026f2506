"""Checks the speakers' BGP sessions.  The texts are those of the speakers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from crier.diagnosis.bgp_routes import ESTABLISHED, session_problem
from crier.diagnosis.finding import Finding, Severity, Symptom, named
from crier.diagnosis.sentences import OWN, UNKNOWN, hide_address, read_session_error
from crier.diagnosis.survey import Survey, check
from crier.inspect.speaker_documents import SpeakerBgpSession
from crier.ops.remedies import Remedy
from crier.ops.text import some


@check("bgp")
def sessions(survey: Survey) -> Iterator[Finding]:
    found = [session for document in survey.documents.values() for session in document.bgp]
    working = {session.peer for session in found if not session_problem(session)}
    for finding in sorted(_by_error(survey, session_problem), key=lambda each: each.remedy.words == UNKNOWN):
        severity: Severity = "warning" if working >= {*finding.names("BGPPeer")} else "error"
        yield replace(finding, severity=severity, explains=Symptom.NO_ROUTE)
    for finding in _by_error(survey, _held):
        yield replace(finding, remedy=Remedy("repair the session of the node that got the new settings"))
    if found and not any(session_problem(session) or session.held for session in found):
        yield Finding("ok", f"{len(found)} sessions are up, and all routes were sent")


def _held(session: SpeakerBgpSession) -> str:
    return session.held and f"the session with {session.peer} keeps its old settings, because {session.held}"


@check("bfd")
def bfd(survey: Survey) -> Iterator[Finding]:
    def find_error(session: SpeakerBgpSession) -> str:
        if session.bfd in ("", "Up") or session.state != ESTABLISHED:
            return ""
        text = f"the session with {session.peer}: BFD is {session.bfd}"
        return f"{text}: {session.bfd_error}" if session.bfd_error else text

    return _by_error(survey, find_error)


def _by_error(survey: Survey, find_error: Callable[[SpeakerBgpSession], str]) -> Iterator[Finding]:
    """Yield a warning for each error, with all nodes that have it.  It names the addresses of all of them."""
    found: dict[tuple[str, str], dict[str, str]] = {}
    for speaker in survey.cluster.speakers:
        node = survey.cluster.nodes.get(speaker.node)
        for session in speaker.document.bgp if speaker.document else ():
            if error := find_error(session):
                error, own = hide_address(
                    error, (*(node.internal_ips if node else ()), speaker.pod.ip or OWN)
                )
                found.setdefault((session.peer, error), {})[speaker.node] = own
    for (peer, error), nodes in found.items():
        text, remedy = read_session_error(error.replace(OWN, some(nodes.values())), survey.namespace, peer)
        yield Finding(
            "warning", text, remedy, named("Node", *nodes) + named("BGPPeer", peer), about=some(nodes)
        )
