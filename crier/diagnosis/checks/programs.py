"""Checks the controller, the speakers and the kube-proxies."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from crier.diagnosis.finding import Finding, Severity, Symptom, join, named
from crier.diagnosis.health import kube_proxy_fault, kube_proxy_problem
from crier.diagnosis.survey import Survey, check
from crier.diagnosis.vips import read_kube_proxies
from crier.inspect.speaker_documents import BalancingStatus, KeepingStatus, PortCheck
from crier.kube.model.timestamps import format_time
from crier.ops.remedies import Remedy, kubectl

START_TIME: Final = 120.0
"""Seconds for which a pod may be unready after its creation, or after its container ended.  An update of the
speakers is no problem, because the nodes go on serving."""
MAX_RESTARTS: Final = 3
"""Number of restarts after which an unready pod counts as broken, however short that takes."""
UPDATE_TIME: Final = 600.0
"""Seconds after the start of a speaker in which others may still have another version."""
LATE: Final = 0.5
"""Longest delay of a speaker's event loop, in seconds, that is no hint.  It also delays a failover."""


@check("controller", "one controller is the leader", "pods")
def controller(survey: Survey) -> Iterator[Finding]:
    controllers = survey.cluster.controllers
    documents = [each.document for each in controllers if each.document]
    for text in sorted({document.pod_failover for document in documents} - {""}):
        remedy = Remedy("docs/installation.md describes the component")
        yield Finding("error", text, remedy, about="--pod-failover")
    if any(document.leading for document in documents):
        return
    text = "there is no controller pod"
    remedy = Remedy(
        "apply Crier's manifests again (docs/installation.md); "
        "if the Deployment exists, see why it has no pod",
        kubectl(survey.namespace, "describe", "deployments,replicasets"),
    )
    if controllers:
        silent = f"the controller did not answer: {controllers[0].error}"
        text = "no controller is the leader" if documents else silent
        names = (each.pod.name for each in controllers)  # with Helm, the Deployment has another name
        remedy = Remedy("restart it", kubectl(survey.namespace, "delete", "pod", *names))
    # if no pod answers, the way to the pods is probably closed
    severity: Severity = "warning" if controllers and not documents and not survey.documents else "error"
    yield Finding(severity, text, remedy, named("Program", "controller"), explains=Symptom.NO_ADDRESS)


@check("speakers", "all speakers are ready and answer", "pods")
def speakers(survey: Survey) -> Iterator[Finding]:
    if not survey.cluster.speakers:
        text = f"there is no speaker pod in namespace {survey.namespace}"
        yield Finding("error", text, Remedy("install Crier, or select its namespace with -n"))
        return
    yield from join("Node", _find_absent(survey))


def _find_absent(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Yield the nodes whose speakers do not work, each with the one reason."""
    pods = {speaker.pod.name: speaker.pod for speaker in survey.cluster.speakers}
    lately = format_time(survey.cluster.at - START_TIME)
    tests: dict[str, list[PortCheck]] = {}
    for port in survey.ports.values():
        tests.setdefault(port.name, []).append(port)
    # otherwise gossip has a network of its own
    uses_pod_ips = any(port.address == pod.ip for pod in pods.values() for port in tests.get(pod.node, ()))
    for node in survey.nodes:
        name, pod = node.name, pods.get(node.speaker)
        if pod is None:
            if node.state != "alive" and name in survey.cluster.nodes:
                yield name, Finding("note", "has no speaker pod")
            continue
        describe = kubectl(survey.namespace, "describe", "pod", pod.name)
        logs = kubectl(survey.namespace, "logs", pod.name)
        is_lost = bool(node.asked) and not (node.responding or node.reachable_for or node.away)
        is_young = not pod.ready and pod.changed >= lately and pod.restarts <= MAX_RESTARTS
        is_starting = pod.terminating or is_young
        tested = {port.node_answers for port in tests.get(name, ())} - {None}
        old = next((port.address for port in tests.get(name, ()) if port.address != pod.ip), "")
        if not node.responding and not is_starting and uses_pod_ips and old and pod.ip:
            text = f"its address has changed from {old} to {pod.ip}, and its speaker does not run"
            remedy = Remedy(
                "start it with the new address", kubectl(survey.namespace, "delete", "pod", pod.name)
            )
            yield name, Finding("error", text, remedy, explains=Symptom.SPLIT)
        elif is_lost and tested == {False}:
            text = "answers on no port: it is down, or cut off from the network"
            remedy = Remedy("check its power, network cable and switch port")
            yield name, Finding("error", text, remedy, symptom=Symptom.SILENCE, explains=Symptom.SPLIT)
        elif is_lost and not tested and not (pod.terminating or pod.phase == "Pending"):
            text = "is down, or its speaker does not run: no other speaker reaches it"
            words = "check its power and network; if it runs, find out why its speaker does not"
            remedy = Remedy(words, describe)
            yield name, Finding("error", text, remedy, symptom=Symptom.SILENCE, explains=Symptom.SPLIT)
        elif not pod.ready and not is_starting:
            remedy = Remedy("read in its events why it does not start", describe)
            if pod.restarts:
                remedy = Remedy("read in its last log why it ended", f"{logs} --previous")
            text = f"{pod.name} is not ready" + f", after {pod.restarts} restarts" * bool(pod.restarts)
            yield name, Finding("error", text, remedy, symptom=Symptom.SPLIT)
        elif node.away:
            yield name, Finding("note", "its speaker is away; the node serves its addresses")
        elif not node.responding and is_starting and survey.documents:
            yield name, Finding("note", "its speaker is starting or ending", symptom=Symptom.SILENCE)
        elif not node.responding:
            remedy = Remedy("let the API server reach its port; if it does, read its log", logs)
            text = f"its speaker did not answer: {node.error}"
            yield name, Finding("warning", text, remedy, symptom=Symptom.SILENCE)


@check("versions")
def versions(survey: Survey) -> Iterator[Finding]:
    documents = survey.documents.values()
    found = sorted({document.version for document in documents})
    if len(found) > 1 and min(document.controlplane.uptime for document in documents) > UPDATE_TIME:
        remedy = Remedy("find the old pods", kubectl(survey.namespace, "get", "pods", "-o", "wide"))
        yield Finding("hint", f"speakers have different versions: {', '.join(found)}", remedy)


@check("lateness")
def lateness(survey: Survey) -> Iterator[Finding]:
    late = {node: each.dataplane.loop_late_max for node, each in survey.documents.items()}
    text = f"the speaker was once delayed by up to {max(late.values(), default=0) * 1000:.0f} ms"
    hint = Finding("hint", text, Remedy("on a busy node, give it a CPU request and CAP_SYS_NICE"))
    return join("Node", ((node, hint) for node, seconds in late.items() if seconds > LATE))


@check("kube-proxy")
def kube_proxies(survey: Survey) -> Iterator[Finding]:
    states = read_kube_proxies(survey.cluster)
    problems = ((node, kube_proxy_problem(states[node], survey.cluster.at)) for node in sorted(states))
    return join("Node", ((node, kube_proxy_fault(node, problem)) for node, problem in problems if problem))


@check("keeping")
def keeping(survey: Survey) -> Iterator[Finding]:
    return _check_feature(
        {node: document.keeping for node, document in survey.documents.items()},
        "hint",
        off="the speaker is older, or has --keep-connections=false",
        well="keep connections when an address moves",
        fault="connections are not kept when an address moves",
        section="Connections are not kept",
    )


@check("balancing")
def balancing(survey: Survey) -> Iterator[Finding]:
    return _check_feature(
        {node: document.balancing for node, document in survey.documents.items()},
        "warning",
        off="its speaker runs without --balance",
        well="serve every address",
        fault="does not balance with all nodes",
        section="Balancing does not work",
    )


def _check_feature(
    states: Mapping[str, KeepingStatus | BalancingStatus], severity: Severity, **texts: str
) -> Iterator[Finding]:
    """Check that a feature works on all nodes, if one has it."""
    if any(state.enabled for state in states.values()):
        remedy = Remedy(f"docs/operating.md, section {texts['section']}, says what a node needs")
        found = []
        for node, state in states.items():
            if why := state.problem if state.enabled else texts["off"]:
                fault = Finding(
                    severity, f"{texts['fault']}: {why}", remedy, suspects=named("Node", *state.silent)
                )
                found.append((node, replace(fault, symptom=Symptom.SILENCE) if state.silent else fault))
        yield from join("Node", found)
        if not found:
            yield Finding("ok", f"all {len(states)} nodes {texts['well']}")
