"""Checks the BGP and BFD sessions between the nodes and their routers, for `crier doctor`.

Each speaker reports its sessions, and explains the last error of each.  It writes `{local}` for its node's
address, so the same fault on ten nodes has the same text, and becomes one finding.

If the speaker knows the cause, such as a wrong AS number, the finding has the grade `seen` and a remedy.
Otherwise its grade is `possible`, and it suggests a packet capture.  With the `symptom` NODE_SILENT, it is
shown as an effect if another check knows why that node does not reply.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from bgp_lite.errors import Explanation
from crier.diagnosis.bgp_routes import ESTABLISHED, describe_wait, session_problem
from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, Symptom, make_subjects, merge_findings
from crier.diagnosis.scales import Severity
from crier.documents.speaker_documents import SpeakerBgpSession
from crier.election.sessions import Sessions, find_sessions
from crier.ops.remedies import Remedy, tcpdump_remedy
from crier.ops.text import short_list

BGP_FILTER: Final = ("tcp", "port", "179")
BFD_FILTER: Final = ("udp", "port", "3784", "or", "4784")
"""The tcpdump filters for both protocols."""
LIKELY_CAUSE: Final = ". Likely cause: "
"""Separates what was observed from its cause, in the explanation of a failed session."""


class SessionFault(NamedTuple):
    """What is wrong with the BGP session between one node and one BGPPeer."""

    node: str
    peer: str
    problem: str
    error: Explanation
    """The speaker's explanation, with its remedy."""


@check("bgp")
def sessions(survey: Survey) -> Iterator[Finding]:
    """Report BGP sessions that are down, lack routes, or still run with the old settings of their BGPPeer."""
    faults = [*_find_failed(survey), *_find_delayed_changes(survey)]
    count = sum(1 for _ in _find_sessions(survey))
    waits = [
        (node, Finding("note", describe_wait(session), grade="seen"))
        for node, session in _find_sessions(survey)
        if session.waits_until and session.state == ESTABLISHED
    ]
    if count and not faults and not waits:
        yield Finding("ok", f"{count} sessions are up, and all routes were sent")
    yield from faults
    yield from merge_findings("Node", waits)
    yield from _find_held_down(survey)


def _find_held_down(survey: Survey) -> Iterator[Finding]:
    """Yield the nodes that failover by gossip keeps at a worse MED."""
    text = "it keeps failing, so routers prefer the other nodes (a worse MED)"
    until = "that ends when it has worked for a minute; each relapse doubles this time, up to an hour"
    remedy = Remedy("check its link, power and load (docs/operate/troubleshooting.md)")
    nodes = sorted({node for node, session in _find_sessions(survey) if session.held_down})
    finding = Finding("warning", text, remedy, grade="seen", evidence=until)
    return merge_findings("Node", ((node, finding) for node in nodes))


def _find_failed(survey: Survey) -> Iterator[Finding]:
    """Yield the failed sessions, as mere warnings if another node's session with the peer works."""
    reachable_peers, failed = set(), []
    for node, session in _find_sessions(survey):
        if problem := session_problem(session):
            failed.append(
                SessionFault(node, session.peer, problem, session.error or Explanation(session.last_error))
            )
        else:
            reachable_peers.add(session.peer)
    # Faults with a known remedy come first.
    for finding in _merge_faults(survey, sorted(failed, key=lambda fault: not fault.error.remedy)):
        severity: Severity = "warning" if reachable_peers >= {*finding.subject_names("BGPPeer")} else "error"
        yield replace(finding, severity=severity, symptom=Symptom.NODE_SILENT, explains=Symptom.NO_ROUTE)


def _find_delayed_changes(survey: Survey) -> Iterator[Finding]:
    """Yield the sessions that wait with a change of their BGPPeer.

    A changed BGPPeer needs a restart of its sessions.  The nodes restart them one after the other, so that
    the router always has a route.  If the first node's session fails, the remaining nodes keep the old
    settings, and give the reason in `held`.
    """
    fix = Explanation(remedy="repair the session of the node that got the new settings")
    held = []
    for node, session in _find_sessions(survey):
        if session.held:
            problem = f"the session with {session.peer} keeps its old settings, because {session.held}"
            held.append(SessionFault(node, session.peer, problem, fix))
    return _merge_faults(survey, held)


@check("bfd")
def bfd(survey: Survey) -> Iterator[Finding]:
    """Report established BGP sessions whose BFD session is not up."""
    failed = []
    for node, session in _find_sessions(survey):
        if session.bfd not in ("", "Up") and session.state == ESTABLISHED:
            problem = f"the session with {session.peer}: BFD is {session.bfd}"
            error = session.bfd_parts or Explanation(session.bfd_error)  # FRR gives only a text
            failed.append(SessionFault(node, session.peer, problem, error))
    return (replace(each, symptom=Symptom.NODE_SILENT) for each in _merge_faults(survey, failed, BFD_FILTER))


@check("affinity")
def affinity(survey: Survey) -> Iterator[Finding]:
    """Report Services with sessionAffinity that several nodes announce.  Each node's kube-proxy has its own
    affinity table, so a client that reaches two nodes can reach two pods.
    """
    services = survey.cluster.services
    routed = {key for vip in survey.vips if len(vip.bgp_nodes) > 1 for key in vip.services}
    text = (
        "sessionAffinity ClientIP holds only if the router sends all connections of a client to one node, "
        "and several nodes announce the address"
    )
    remedy = Remedy("let the router hash only addresses, not ports (Linux: fib_multipath_hash_policy=0)")
    hint = Finding("hint", text, remedy, grade="follows")
    sticky = (key for key in sorted(routed) if Sessions.AFFINITY in find_sessions(services[key]))
    return merge_findings("Service", ((key, hint) for key in sticky))


def _find_sessions(survey: Survey) -> Iterator[tuple[str, SpeakerBgpSession]]:
    """Yield each session with the name of its node."""
    reports = survey.cluster.speaker_reports
    return ((node, session) for node, document in reports.items() for session in document.bgp)


def _merge_faults(
    survey: Survey, faults: Iterable[SessionFault], tcpdump_filter: tuple[str, ...] = BGP_FILTER
) -> Iterator[Finding]:
    """Yield one warning for each error with a peer, and name all nodes that have this error.

    If the cause is unknown, the remedy is a packet capture with `tcpdump_filter`.
    """
    # For each peer, problem and error: the affected nodes, each with its local address.
    groups: dict[tuple[str, str, Explanation], dict[str, str]] = {}
    for node, peer, problem, error in faults:
        groups.setdefault((peer, problem, replace(error, local="")), {})[node] = error.local
    for (peer, problem, error), nodes in groups.items():
        addresses = short_list(nodes.values())
        observed, _, likely_cause = error.problem.replace("{local}", addresses).partition(LIKELY_CAUSE)
        finding = Finding(
            "warning",
            problem,
            tcpdump_remedy("read the router's log, and see what it answers", min(nodes), *tcpdump_filter),
            make_subjects("Node", *nodes) + make_subjects("BGPPeer", peer),
            grade="possible",
            about=short_list(nodes),
            evidence=observed,
            causes=(likely_cause,) if likely_cause else (),
        )
        if error.is_guess or not error.remedy:
            yield finding
        else:
            words = error.remedy.replace("{local}", addresses)
            # `is_here`: the wrong setting can be on Crier's side, and not only in the router.
            remedy = survey.advise_editing("bgppeers", peer, words) if error.is_here else Remedy(words)
            evidence = ": ".join(filter(None, (observed, likely_cause)))
            yield replace(finding, remedy=remedy, grade="seen", evidence=evidence, causes=())
