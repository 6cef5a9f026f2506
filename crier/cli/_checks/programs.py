"""Checks the pods of controller and speakers, and the speakers' BGP sessions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from crier.cli._checks.result import Check
from crier.inspect.bgp_routes import session_problem
from crier.inspect.cluster import ClusterState, Speaker
from crier.inspect.corrections import find_controller_fault
from crier.inspect.health import split_remedy
from crier.inspect.problems import BALANCING_REMEDY, KEEPING_REMEDY, find_unbalanced, find_unkept
from crier.kube.model.timestamps import format_time

START_TIME: Final = 120.0
"""Seconds for which a pod may be unready after its creation, or after its container ended.  An update of the
speakers is no problem, because the nodes go on serving."""
MAX_RESTARTS: Final = 3
"""Number of restarts after which an unready pod counts as broken, however short that takes."""
UPDATE_TIME: Final = 600.0
"""Seconds after the start of a speaker in which others may still have another version."""
LATE: Final = 0.5
"""The check warns if a speaker's event loop was once delayed by more than this many seconds.

Such a delay also delays a failover.
"""


def check_programs(cluster: ClusterState) -> Iterator[Check]:
    if "pods" in cluster.gaps:
        yield Check("programs", "skipped", f"pods could not be read: {cluster.gaps['pods']}")
        return
    yield _check_controllers(cluster)
    if not cluster.speakers:
        text = f"there is no speaker pod in namespace {cluster.namespace}"
        yield Check("speakers", "fail", text, "install Crier, or select its namespace with -n")
        return
    yield from _check_speakers(cluster)
    yield from _check_keeping(cluster)
    yield from check_balancing(cluster)
    yield from _check_bgp(cluster)


def _check_controllers(cluster: ClusterState) -> Check:
    if fault := find_controller_fault(cluster):
        has_answered = any(each.document for each in cluster.controllers) or not cluster.controllers
        return Check("controller", "fail" if has_answered else "warn", *fault)
    leader = next(each for each in cluster.controllers if each.document and each.document.leading)
    return Check("controller", "ok", f"{leader.pod.name} is the leader")


def _check_speakers(cluster: ClusterState) -> Iterator[Check]:
    starting = {speaker.pod.name for speaker in cluster.speakers if _is_starting(speaker, cluster)}
    settled = [speaker for speaker in cluster.speakers if speaker.pod.name not in starting]
    unready = [speaker for speaker in settled if not speaker.pod.ready]
    away = {member.name for _, member in cluster.members if member.away}
    silent = [speaker for speaker in settled if speaker.error and speaker.node not in away]
    for speaker in unready:
        name, restarts = speaker.pod.name, speaker.pod.restarts
        again = f", after {restarts} restarts" if restarts else ""
        kubectl = f"kubectl -n {cluster.namespace}"
        advice = (
            "read in its last log why it ended" if restarts else "read in its events why it does not start"
        )
        advice += f": {kubectl} " + (f"logs {name} --previous" if restarts else f"describe pod {name}")
        yield Check("speakers", "fail", f"{name} on {speaker.node} is not ready{again}", advice)
    for speaker in silent:
        yield Check(
            "speakers", "warn", f"the speaker on {speaker.node} did not answer: {speaker.error}",
            "check that the node is up, that port 9120 is open, and that the speaker is Crier's",
        )  # fmt: skip
    if not unready and not silent:
        text = f"all {len(cluster.speakers)} speakers are ready and answer"
        if starting:
            text = f"{', '.join(sorted(starting))} starts; its node serves meanwhile"
        yield Check("speakers", "ok", text)
    documents = cluster.documents
    versions = {document.version for document in documents.values()}
    last_start = min((document.controlplane.uptime for document in documents.values()), default=0.0)
    if len(versions) > 1 and last_start > UPDATE_TIME:
        text = f"speakers have different versions: {', '.join(sorted(versions))}"
        advice = f"find the pods that were not replaced: kubectl -n {cluster.namespace} get pods -o wide"
        yield Check("versions", "warn", text, advice)
    for node, document in documents.items():
        if (late := document.dataplane.loop_late_max) > LATE:
            yield Check(
                "lateness", "warn", f"the speaker on {node} was once delayed by {late * 1000:.0f} ms",
                "the node is overloaded: give the speaker a CPU request and CAP_SYS_NICE",
            )  # fmt: skip


def _is_starting(speaker: Speaker, cluster: ClusterState) -> bool:
    """Return whether the speaker's pod is being replaced, or has only just started."""
    pod = speaker.pod
    is_young = pod.changed >= format_time(cluster.at - START_TIME)
    return pod.terminating or (not pod.ready and is_young and pod.restarts <= MAX_RESTARTS)


def _check_keeping(cluster: ClusterState) -> Iterator[Check]:
    unkept, documents = find_unkept(cluster), cluster.documents
    for nodes, text in unkept:
        yield Check("keeping", "warn", f"{nodes}: {text}", KEEPING_REMEDY)
    if not unkept and any(document.keeping.enabled for document in documents.values()):
        yield Check("keeping", "ok", f"all {len(documents)} nodes keep connections when an address moves")


def check_balancing(cluster: ClusterState) -> Iterator[Check]:
    """Check that all nodes take part in layer 2 balancing, if one does."""
    unbalanced, documents = find_unbalanced(cluster), cluster.documents
    for node, text in unbalanced.items():
        yield Check("balancing", "warn", f"{node} {text}", BALANCING_REMEDY)
    if not unbalanced and any(document.balancing.enabled for document in documents.values()):
        yield Check("balancing", "ok", f"all {len(documents)} nodes serve every address")


def _check_bgp(cluster: ClusterState) -> Iterator[Check]:
    """Check that routers get all routes, and that BFD is up where it is configured."""
    sessions = [(node, session) for node, document in cluster.documents.items() for session in document.bgp]
    findings: list[Check] = []
    for node, session in sessions:
        if problem := session_problem(session):
            finding, remedy = split_remedy(f"{node}: {problem}", cluster.namespace, session.peer)
            findings.append(Check("bgp", "fail", finding, remedy))
        if session.held:
            text = f"{node}: the session with {session.peer} keeps its old settings, because {session.held}"
            findings.append(Check("bgp", "warn", text, "see the first node's session in crier status"))
        if session.bfd and session.bfd != "Up":
            text = f"{node}: BFD with {session.peer} is {session.bfd}"
            text += f": {session.bfd_error}" if session.bfd_error else ""
            finding, remedy = split_remedy(text, cluster.namespace, session.peer)
            findings.append(Check("bfd", "warn", finding, remedy))
    if sessions and not findings:
        findings.append(Check("bgp", "ok", f"routers get all routes in {len(sessions)} sessions"))
    yield from findings
