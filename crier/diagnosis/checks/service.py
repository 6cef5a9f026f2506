"""Explains the faults of one Service that only `crier why SERVICE` looks for.

Some are faults only because the user asks about this Service: a ClusterIP Service is normal, unless one
expects Crier to serve it.  Others need the election of the Service's node, which only `crier why` repeats.
So `crier doctor` does not run these functions; `crier why` prints each result as one step.

The speakers elect one of the Service's candidate nodes as its owner, which gets the packets.  `step_finding`
takes the printed name, the severity, the text and the remedy.  A finding's `grade` says how sure its cause
is: `seen` (it was observed), `follows` (the configuration proves it) or `possible` (only a symptom was
observed).
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence

from crier.diagnosis.finding import Finding, step_finding
from crier.diagnosis.scales import Severity
from crier.diagnosis.step_names import StepName
from crier.inspect.cluster import ClusterState, Speaker
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.service import Service
from crier.ops.remedies import (
    Remedy,
    describe_slices_command,
    format_command,
    kubectl,
    kubectl_edit_command,
)
from crier.ops.text import escape_and_cut, short_list


def check_type(cluster: ClusterState, service: Service) -> Finding | None:
    """Return why Crier ignores a Service, for its type or its loadBalancerClass; None if Crier serves it."""
    if not service.is_load_balancer:
        # Do not advise the type LoadBalancer, which would expose an internal Service on the LAN.
        remedy = Remedy(
            "if its clients fail, check its pods", describe_slices_command(service.namespace, service.name)
        )
        text = f"its type is {service.type}, not LoadBalancer"
        return step_finding(StepName.SERVICE, "error", text, remedy, grade="follows")
    if cluster.serves(service):
        return None
    served_class = cluster.speaker_flag("lb-class")
    text = f"its loadBalancerClass is {service.load_balancer_class or 'not set'}"
    text += f"; Crier serves {served_class or 'Services without one'}"
    return step_finding(
        StepName.SERVICE, "error", text, _advise_class(service, served_class), grade="follows"
    )


def _advise_class(service: Service, served_class: str) -> Remedy:
    # Kubernetes refuses a change of loadBalancerClass unless the type changes, too.  So the remedy makes the
    # Service a ClusterIP, and then a LoadBalancer again.
    specs = (
        {"type": "ClusterIP", "loadBalancerClass": None},
        {"type": "LoadBalancer", "loadBalancerClass": served_class or None},
    )
    patch = "patch", "service", service.name, "--type=merge", "-p"
    command = " && ".join(kubectl(service.namespace, *patch, json.dumps({"spec": spec})) for spec in specs)
    which = f"loadBalancerClass {served_class}" if served_class else "no loadBalancerClass"
    return Remedy(f"give it {which}, if Crier should serve it", command)


def explain_no_pool(addresses: Sequence[str], namespace: str) -> Finding:
    remedy = Remedy("add the address to a pool", kubectl_edit_command("ipaddresspools", namespace))
    return step_finding(
        StepName.ALLOCATION, "error", f"{', '.join(addresses)}, in no pool", remedy, grade="follows"
    )


def explain_unknown_cause(service: Service, symptom: str) -> Finding:
    """Return the finding for a symptom, such as "no address", for which no program gives a reason."""
    next_step = Remedy("read its Events", format_command("crier", "events", service.key))
    return Finding("error", symptom, next_step, grade="possible")


def check_node_annotation(cluster: ClusterState, service: Service) -> Iterator[Finding]:
    """Report that the annotation `crier.dev/node`, which suggests the owner, names no node of the cluster."""
    node = service.annotations.get(NODE_ANNOTATION, "")
    if node and node not in cluster.nodes:
        text = f"annotation {NODE_ANNOTATION}: there is no node {escape_and_cut(node, 100)}"
        yield step_finding(StepName.NODE, "warning", text, grade="follows")


def explain_owner_outside_subnet(owner: str, subnet: str) -> Finding:
    """Return the warning for an owner that is only the fallback."""
    text = f"{owner} has no interface in {subnet}, and answers only because no node in that subnet can"
    return step_finding(StepName.SUBNET, "warning", text, grade="seen")


def check_spare_candidate(*, candidates: int, working: int) -> Finding:
    """Say how many candidates can serve the Service.  Warn if faults have left none for a failover."""
    severity: Severity = "warning" if working < min(candidates, 2) else "ok"
    return step_finding(
        StepName.GOSSIP, severity, f"{working} of {candidates} candidates can serve it", grade="seen"
    )


def explain_other_candidates(service: Service, nodes: Sequence[str]) -> Finding:
    """Return the warning for speakers that list other candidates than `crier` has computed from the API."""
    text = f"{short_list(nodes)}: the speaker has other candidates than the API shows"
    next_step = Remedy(
        "ask again, because it may only be lagging", format_command("crier", "why", service.key)
    )
    return step_finding(StepName.ELECTION, "warning", text, next_step, grade="possible")


def explain_untested_ports(service: Service, address: str, speaker: Speaker) -> Finding:
    """Return the hint for a speaker that was asked to connect to the Service, and has not responded."""
    text = f"{address}: {speaker.node} has not tested its ports: {speaker.test_error}"
    next_step = Remedy("ask again", format_command("crier", "why", service.key, "--timeout", "30"))
    return step_finding(StepName.PORT, "hint", text, next_step, grade="possible")


def check_udp_source_ports(service: Service) -> Iterator[Finding]:
    """Hint that a pod whose outgoing packets are SNATed to its Service's address may lose its source port.

    Say the Service has UDP port 5060, and a remote host sends to it first.  With externalTrafficPolicy
    Cluster, kube-proxy masquerades that flow.  The flow then occupies the conntrack tuple that the pod needs
    to send from port 5060 to that host.
    """
    ports = short_list(str(each.port) for each in service.ports if each.protocol == "UDP")
    if ports and service.external_traffic_policy != "Local":
        text = (
            f"a pod that sends from UDP port {ports} keeps it reliably only with externalTrafficPolicy: Local"
        )
        yield step_finding(StepName.SOURCE_PORT, "hint", text, grade="follows")
