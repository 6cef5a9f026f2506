"""Checks for `crier doctor` that Crier's pods and the nodes' kube-proxies run.

The controller allocates the VIPs.  The speakers, one pod on each node, announce them, and watch each other by
gossip.  `crier` has asked each pod for its status `document`, which is None if it has not responded.  A node
is *away* if its speaker is down, as in a rolling update, but it still replies to pings.

Say node-2 loses power.  The check `speakers` reports that it replies on no port.  That is only a `symptom`,
so the finding has the grade `possible` instead of `seen`, and lists the usual causes.  It `explains` what
other checks observe there, such as missing ARP replies, and these are then shown as its effects.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from typing import Final

from crier.diagnosis.checks.nodes import advise_checking_kubelet
from crier.diagnosis.checks.survey import Survey, check, describe_failure
from crier.diagnosis.checks.vip.serving_nodes import kube_proxy_fault
from crier.diagnosis.finding import Finding, Symptom, make_subjects, merge_findings
from crier.diagnosis.lines import AWAY_NOTE, NodeLine
from crier.diagnosis.observer import read_kube_proxies
from crier.diagnosis.scales import Severity
from crier.diagnosis.silent_pods import (
    API_BLOCKED,
    SLOW_WEBHOOK,
    is_port_taken,
    lacks_route_to_api,
    list_causes,
)
from crier.diagnosis.transitions import is_recent
from crier.documents.kube_proxy import kube_proxy_problem
from crier.documents.profiles import MAX_LOOP_DELAY
from crier.documents.speaker_documents import PortCheck
from crier.election.cluster_state import group_by_service
from crier.inspect.objects import ProgramPod
from crier.inspect.pod_client import NO_ACCESS
from crier.kube.model.annotations import ALERT_UNANNOUNCED
from crier.kube.model.timestamps import format_time
from crier.ops.remedies import Remedy, kubectl, node_remedy
from crier.ops.text import short_list

STARTUP_GRACE_PERIOD: Final = 120.0
"""Seconds for which a pod may be unready after its creation or restart.  So a rolling update is no problem.
"""
MAX_RESTARTS: Final = 3
"""Number of restarts above which an unready pod counts as broken, even within the grace period."""
UPDATE_GRACE_PERIOD: Final = 600.0
"""Seconds after the start of the newest speaker in which speakers may still have different versions."""


@check("controller", ok="one controller is the leader", needs=["pods"])
def controller(survey: Survey) -> Iterator[Finding]:
    """Report that no controller is the leader, or that its `--pod-failover` does not work."""
    controllers = survey.cluster.controllers
    documents = [each.document for each in controllers if each.document]
    pod_failover_errors = {document.pod_failover for document in documents} - {""}
    for text in sorted(pod_failover_errors):
        remedy = Remedy("docs/guides/failover-time.md lists the requirements of pod failover")
        yield Finding("error", text, remedy, grade="seen", about="--pod-failover")
    if not any(document.leading for document in documents):
        fault = _explain_no_leader(survey)
        yield replace(fault, subjects=make_subjects("Program", "controller"), explains=Symptom.NO_ADDRESS)


@check("internal errors")
def internal_errors(survey: Survey) -> Iterator[Finding]:
    """Report the features, and the Services, that a bug in a controller or a speaker has stopped."""
    reports = [("controller", each.document.failures) for each in survey.cluster.controllers if each.document]
    reports += [(node, document.failures) for node, document in survey.cluster.speaker_reports.items()]
    places: dict[Finding, list[str]] = {}
    for place, failures in reports:
        for failure in failures:
            places.setdefault(describe_failure(failure), []).append(place)
    for finding, names in places.items():
        yield replace(finding, about=short_list(sorted(set(names))))


def _explain_no_leader(survey: Survey) -> Finding:
    cluster, controllers = survey.cluster, survey.cluster.controllers
    if not controllers:
        remedy = Remedy(
            "apply Crier's manifests again (docs/install/installation.md); "
            "if the Deployment exists, see why it has no pod",
            kubectl(cluster.namespace, "describe", "deployments,replicasets"),
        )
        return Finding("error", "there is no controller pod", remedy, grade="seen")
    # `waiting_for` has the pods of controllers outside the leader election, such as MetalLB's.
    documents = [each.document for each in controllers if each.document]
    if other_controllers := sorted({pod for document in documents for pod in document.waiting_for}):
        remedy = Remedy(
            "let the rollout finish, or remove the other controller; several of Crier's need --leader-elect",
            kubectl(cluster.namespace, "describe", "pod", other_controllers[0]),
        )
        text = f"the controller pauses until another one has ended: {', '.join(other_controllers)}"
        return Finding("error", text, remedy, grade="seen")
    if any(each.error == NO_ACCESS and each.pod.ready for each in controllers):
        return _explain_no_access("the controller")
    first = next((each for each in controllers if each.document), controllers[0])
    next_step = survey.advise_reading_log(first.pod.name)
    nodes = make_subjects("Node", *(each.pod.node for each in controllers))
    causes: tuple[str, ...]
    ready_at = (each.pod.changed for each in controllers if each.pod.ready)
    is_new = any(is_recent(at, cluster.read_at) for at in (cluster.controller_started_at, *ready_at))
    if first.document and not is_new:
        causes = "another one has just ended", API_BLOCKED, "it may not write its Lease", SLOW_WEBHOOK
        return Finding("error", "no controller is the leader", next_step, grade="possible", causes=causes)
    if is_new or _is_starting(survey, first.pod):
        return Finding(
            "warning",
            "the controller is starting",
            next_step,
            grade="seen",
            symptom=Symptom.NODE_SILENT,
            suspects=nodes,
        )
    causes = list_causes(first.pod, first.error, is_direct=cluster.is_read_directly)
    if (speaker := cluster.speaker_reports.get(first.pod.node)) and speaker.may_not_forward:
        causes = (f"its node {first.pod.node} forwards nothing, since clients fail there, too", *causes)
    # If no speaker responds either, the controller may work, and the API server just cannot reach the pods.
    severity: Severity = "error" if cluster.speaker_reports else "warning"
    return Finding(
        severity,
        f"the controller did not answer: {first.error}",
        next_step,
        grade="possible",
        causes=causes,
        symptom=Symptom.NODE_SILENT | Symptom.POD_SILENT,
        suspects=nodes,
    )


def _explain_no_access(program: str) -> Finding:
    remedy = Remedy("bind the Role crier-operator (docs/operate/cli.md), or use the status page")
    return Finding("hint", f"{program} was not checked: {NO_ACCESS}", remedy, grade="seen")


@check("speakers", ok="all speakers are ready and answer", needs=["pods"])
def speakers(survey: Survey) -> Iterator[Finding]:
    """Report speakers that are missing or do not work, and the Services that suffer from a dead node."""
    if not survey.cluster.speakers:
        yield _explain_no_speakers(survey)
        return
    # The pods of a node that is away may still work, so its Services are not affected.
    away = {node.name for node in survey.nodes if node.away}
    for fault in merge_findings("Node", _find_faulty_speakers(survey)):
        dead = {*fault.subject_names("Node")} - away if fault.symptom & Symptom.NODE_DOWN else ()
        services = _find_affected_services(survey, dead) if dead else ()
        yield replace(fault, subjects=(*fault.subjects, *make_subjects("Service", *services)))


def explain_total_silence(survey: Survey) -> Iterator[Finding]:
    """Yield an error if there are speakers, and none responds.  A user's missing permission is none."""
    cluster = survey.cluster
    if cluster.speakers and not cluster.speaker_reports:
        pod, error = cluster.speakers[0].pod, cluster.speakers[0].error
        if list_causes(pod, error, is_direct=cluster.is_read_directly):
            text = "no speaker answers, so all addresses may be down"
            remedy = Remedy(
                "see whether the nodes and the speakers run",
                kubectl(cluster.namespace, "get", "nodes,pods", "-o", "wide"),
            )
            yield Finding("error", text, remedy, grade="possible", check="speakers")


def _explain_no_speakers(survey: Survey) -> Finding:
    if not survey.cluster.needs_speakers:
        return Finding("ok", "no speaker runs, and none is needed: other programs announce all pools")
    text = f"there is no speaker pod in namespace {survey.cluster.namespace}"
    remedy = Remedy(
        "install Crier, or select its namespace with -n; "
        f'if another program announces a pool, annotate it with {ALERT_UNANNOUNCED}: "false"'
    )
    vips = make_subjects("Address", *(vip.address for vip in survey.vips if not vip.is_announced_elsewhere))
    return Finding("error", text, remedy, vips, grade="seen")


def _find_affected_services(survey: Survey, dead: Container[str]) -> Iterator[str]:
    """Yield the Services that still send connections to pods on dead nodes, or have no other pods."""
    slices = group_by_service(survey.cluster.read_part.slices)
    for key in sorted({key for vip in survey.vips for key in vip.services}):
        pods = [pod for each in slices.get(key, ()) for pod in each.endpoints]
        lost = [pod for pod in pods if pod.node_name in dead]
        # With the policy Cluster, kube-proxy sends connections to a pod until it is marked unready.
        avoided = survey.avoided_nodes if key in survey.avoiding_services else ()
        is_in_use = not survey.cluster.services[key].has_local_policy and any(
            pod.ready and pod.node_name not in avoided for pod in lost
        )
        if lost and (is_in_use or len(lost) == len(pods)):
            yield key


def _find_faulty_speakers(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Yield each node whose speaker is missing or does not work, with the most specific reason."""
    pods = {speaker.pod.name: speaker.pod for speaker in survey.cluster.speakers}
    # For each node: the other speakers' tests of its gossip port, with the address that they have tried.
    tests: dict[str, list[PortCheck]] = {}
    for port in survey.gossip_tests.values():
        tests.setdefault(port.name, []).append(port)
    # A peer that tries another address than the pod's suggests that the node's address has changed.  But
    # gossip may run on a network of its own, where the addresses always differ.  So they are compared only if
    # some test has used a pod's IP address.
    uses_pod_ips = any(port.address == pod.ip for pod in pods.values() for port in tests.get(pod.node, ()))
    for node in survey.nodes:
        pod, ports = pods.get(node.speaker), tests.get(node.name, [])
        if pod is None:
            # If gossip reports the node as "alive", a speaker runs there, although no pod is listed.
            if node.state != "alive" and node.name in survey.cluster.read_part.nodes:
                yield node.name, Finding("note", "has no speaker pod", grade="seen")
            continue
        moved = _explain_new_address(survey, node, pod, ports) if uses_pod_ips else None
        if fault := moved or _explain_unreachable_node(node, pod, ports) or _explain_pod(survey, node, pod):
            yield node.name, fault


def _is_starting(survey: Survey, pod: ProgramPod) -> bool:
    """Return whether a pod starts or ends, as in an update.  `pod.changed` is when its readiness changed."""
    grace_period_start = format_time(survey.cluster.read_at - STARTUP_GRACE_PERIOD)
    return pod.terminating or (
        not pod.ready and pod.changed >= grace_period_start and pod.restarts <= MAX_RESTARTS
    )


def _explain_new_address(
    survey: Survey, node: NodeLine, pod: ProgramPod, ports: Sequence[PortCheck]
) -> Finding | None:
    """Return the finding for a silent speaker whose peers try another IP address than its pod has."""
    old = next((port.address for port in ports if port.address != pod.ip), "")
    if node.responding or _is_starting(survey, pod) or not old or not pod.ip:
        return None
    text = f"its address has changed from {old} to {pod.ip}, and its speaker does not run"
    remedy = Remedy(
        "start it with the new address", kubectl(survey.cluster.namespace, "delete", "pod", pod.name)
    )
    return Finding("error", text, remedy, grade="seen", explains=Symptom.SPLIT_BRAIN)


def _explain_unreachable_node(node: NodeLine, pod: ProgramPod, ports: Sequence[PortCheck]) -> Finding | None:
    """Return the finding for a node that neither `crier` nor any speaker reaches; else None.

    `ports` are the other speakers' tests of its gossip port.
    """
    is_missed_by_all_speakers = node.asked > 0 and node.reachable_for == 0
    if node.responding or not is_missed_by_all_speakers:
        return None
    is_silent_on_all_ports = bool(ports) and not any(port.node_answers for port in ports)
    causes = ["it has no power", "its network cable or switch port has failed"]
    if is_silent_on_all_ports and node.away:  # an away node replies to pings, so it has power
        text = "it is cut off from the network of the nodes: it answers on no port, only to pings"
        causes = ["one of its cables or switch ports", "a firewall"]
    elif is_silent_on_all_ports:
        text = "it is down, or cut off from the network: it answers on no port"
    elif not ports and not node.away and not pod.terminating and pod.phase != "Pending":
        text = "is down, or its speaker does not run: no other speaker reaches it"
        causes.append("its speaker does not start")
    else:
        return None
    return Finding(
        "error",
        text,
        advise_checking_kubelet(node.name),
        grade="possible",
        causes=tuple(causes),
        symptom=Symptom.NODE_SILENT | Symptom.NODE_DOWN if ports else Symptom.NODE_SILENT,
        explains=Symptom.SPLIT_BRAIN
        | Symptom.NO_ARP_REPLY
        | Symptom.PORT_FAILS
        | Symptom.PODS_FAIL
        | Symptom.POD_SILENT,
    )


def _explain_pod(survey: Survey, node: NodeLine, pod: ProgramPod) -> Finding | None:
    """Return the finding for a speaker that is not ready, or that does not respond to `crier`; else None."""
    logs = kubectl(survey.cluster.namespace, "logs", pod.name)
    if not pod.ready and not _is_starting(survey, pod):
        text = f"{pod.name} is not ready"
        describe = kubectl(survey.cluster.namespace, "describe", "pod", pod.name)
        next_step = Remedy("check its Events for the reason", describe)
        if pod.restarts:
            text += f", after {pod.restarts} restarts"
            next_step = Remedy("check its previous log for why it exited", f"{logs} --previous")
        return Finding("error", text, next_step, grade="possible", symptom=Symptom.SPLIT_BRAIN)
    if node.error == NO_ACCESS and pod.ready and not node.away:
        return _explain_no_access("its speaker")
    return None if node.responding else _explain_silent_speaker(survey, node, pod)


def _explain_silent_speaker(survey: Survey, node: NodeLine, pod: ProgramPod) -> Finding:
    """Return the finding for a speaker that does not respond.  Only a planned restart is no problem."""
    finding = Finding(
        "warning",
        f"its speaker did not answer: {node.error}",
        survey.advise_reading_log(pod.name),
        grade="possible",
        symptom=Symptom.NODE_SILENT,
    )
    # Kubernetes marks all pods of a lost node as unready, so they look as if they were starting.
    nodes = survey.cluster.read_part.nodes
    is_node_ready = node.name not in nodes or nodes[node.name].ready
    if _is_starting(survey, pod) and is_node_ready and not node.hung and survey.cluster.speaker_reports:
        text = AWAY_NOTE if node.away else "its speaker is starting or terminating"
        return Finding("note", text, grade="seen", symptom=Symptom.NODE_SILENT)
    if node.away or not is_node_ready:
        return replace(
            finding,
            remedy=advise_checking_kubelet(node.name),
            evidence="the node still replies to pings" if node.away else "the node is not ready",
            explains=Symptom.POD_SILENT,
            causes=("the speaker has crashed", "all programs on the node hang, its pods too"),
        )
    if is_port_taken(pod, node.error):
        listener = "ss", "-ltnp", f"sport = {pod.metrics_port}"
        finding = replace(finding, remedy=node_remedy("see which program listens", node.name, *listener))
    elif lacks_route_to_api(node.error):
        family = "-6" if ":" in pod.ip else "-4"
        remedy = node_remedy(
            "look for its default route", node.name, "ip", family, "route", "show", "default"
        )
        finding = replace(finding, remedy=remedy, explains=Symptom.CLIENTS_FAIL)
    causes = list_causes(
        pod, node.error, is_direct=survey.cluster.is_read_directly, may_be_down=not node.asked
    )
    return replace(finding, causes=causes)


@check("versions")
def versions(survey: Survey) -> Iterator[Finding]:
    """Report a rolling update that has got stuck with different versions."""
    documents = survey.cluster.speaker_reports.values()
    running = sorted({document.version for document in documents})
    if len(running) > 1 and min(document.controlplane.uptime for document in documents) > UPDATE_GRACE_PERIOD:
        remedy = Remedy("find the old pods", kubectl(survey.cluster.namespace, "get", "pods", "-o", "wide"))
        yield Finding("hint", f"speakers have different versions: {', '.join(running)}", remedy, grade="seen")


@check("lateness")
def lateness(survey: Survey) -> Iterator[Finding]:
    """Report speakers whose event loop has stalled since their start."""
    late = {node: each.dataplane.loop_late_max for node, each in survey.cluster.speaker_reports.items()}
    text = f"the speaker was once delayed by up to {max(late.values(), default=0) * 1000:.0f} ms"
    next_step = node_remedy(
        "see how long programs wait for a CPU", "each of them", "cat", "/proc/pressure/cpu"
    )
    causes = "too little CPU time (a limit, or no CAP_SYS_NICE on a busy node)", "a pause of the machine"
    hint = Finding("hint", text, next_step, grade="possible", causes=causes)
    return merge_findings(
        "Node", ((node, hint) for node, seconds in late.items() if seconds > MAX_LOOP_DELAY)
    )


@check("kube-proxy")
def kube_proxies(survey: Survey) -> Iterator[Finding]:
    """Report nodes whose kube-proxy does not work, by its health port, which each speaker polls."""
    has_kube_proxy = survey.cluster.has_kube_proxy
    # `problem` is a text such as "does not answer", or "" if kube-proxy works or the last poll was over a
    # minute ago.  The remedy is the restart command of the Kubernetes distribution.  Without
    # `has_kube_proxy`, a network plugin may serve the port, so the finding is only a warning.
    faults = (
        (node, kube_proxy_fault(node, problem, survey.cluster.distribution, has_kube_proxy=has_kube_proxy))
        for node, state in sorted(read_kube_proxies(survey.cluster).items())
        if (problem := kube_proxy_problem(state, survey.cluster.read_at))
    )
    return merge_findings("Node", faults)
