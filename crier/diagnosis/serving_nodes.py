"""X."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from crier.diagnosis.finding import Finding, Symptom, named
from crier.diagnosis.kube_proxy import kube_proxy_fault, kube_proxy_problem, name_proxy
from crier.diagnosis.observations import Observations
from crier.diagnosis.verdict import Verdict, symptom_finding, unhealthy
from crier.inspect.speaker_documents import Connection
from crier.ops.remedies import Remedy, kubectl, watch_packets
from crier.ops.text import some

REFUSED: Final = os.strerror(errno.ECONNREFUSED)


def judge_serving_nodes(seen: Observations, verdict: Verdict) -> Verdict:
    """Judge whether the nodes that get the packets serve them.  `verdict`: that for the way to the nodes."""
    answering = {seen.reports[node].stand_in_for or node for node in seen.answering}
    for node in sorted({*answering, *seen.announced_by}):
        if fault := _find_node_fault(seen, node):
            return fault
    return verdict


def _find_node_fault(seen: Observations, node: str) -> Verdict | None:
    problem = kube_proxy_problem(seen.kube_proxies.get(node), seen.now)
    tried = [each for each in seen.connections.get(node, ()) if each.address == seen.address]
    pods = [each for each in seen.connections.get(node, ()) if each.node]
    failed = [each for each in tried if each.error]
    if failed and problem:
        return unhealthy(
            "unserved", _blame_proxy(seen, node, problem, f"does not serve {_name_ports(failed)}")
        )
    if any(pod.error for pod in pods):
        return unhealthy("unserved", _explain_pods(seen, node, pods))
    if failed:
        return unhealthy("unserved", _explain_port(seen, node, failed, pods))
    if problem and not tried:
        effect = f"{problem}; `crier why {seen.service}` tests its ports"
        return unhealthy("unknown", _blame_proxy(seen, node, problem, effect))
    return None


def _name_ports(connections: Sequence[Connection]) -> str:
    return f"port {', '.join(map(str, sorted({each.port for each in connections})))}"


def _blame_proxy(seen: Observations, node: str, problem: str, effect: str) -> Finding:
    text = f"the address reaches {node}, whose {name_proxy(has_kube_proxy=seen.has_kube_proxy)} {effect}"
    fault = kube_proxy_fault(node, problem, has_kube_proxy=seen.has_kube_proxy)
    return replace(
        fault, text=text, explains=Symptom.NONE, symptom=Symptom.NO_PORT, suspects=named("Node", node)
    )


def _explain_port(
    seen: Observations, node: str, failed: Sequence[Connection], pods: Sequence[Connection]
) -> Finding:
    """Return the finding for a node with kube-proxy that cannot connect to the address, but to its pods."""
    port = str(failed[0].port)
    condition = "host", seen.address, "or", "port", str(pods[0].port) if pods else port
    return Finding(
        "error",
        f"the address reaches {node}, but {_name_ports(failed)} does not answer there: {failed[0].error}",
        watch_packets("see whether the node forwards the packets to a pod", node, *condition),
        grade="possible",
        tested_from=(node,),
        ruled_out=(f"port {pods[0].port} of the pods",) if pods else (),
        causes=(
            "kube-proxy has no rule for it",
            "a firewall",
            "no pod listens at the targetPort of this port",
        ),
        symptom=Symptom.NO_PORT,
        suspects=named("Node", node),
    )


def _explain_pods(seen: Observations, node: str, pods: Sequence[Connection]) -> Finding:
    """Return the finding for pods that do not answer the node which gets the packets."""
    silent = [pod for pod in pods if pod.error]
    where = some(sorted(pod.node for pod in silent))
    text = f"the address reaches {node}, but pods on {where} do not answer there: {silent[0].error}"
    network = f"the network or a network policy between {node} and {where}"
    look = watch_packets("see whether the packets arrive", silent[0].node, "host", silent[0].address)
    # A refusal has crossed the network, and a pod on the node itself needs none.
    has_arrived = any(pod.node == node or pod.error == REFUSED for pod in silent)
    if len(silent) < len(pods):
        causes = network, "the pods there"
    elif has_arrived:
        namespace, _, name = seen.service.rpartition("/")
        words = "compare its targetPort with the port of its pods"
        look = Remedy(words, kubectl(namespace, "describe", "service", name))
        causes = "a wrong targetPort", "a network policy"
    else:
        causes = network, "a wrong targetPort"
    cause = symptom_finding(text, look, Symptom.NO_POD, node, *(pod.node for pod in silent))
    return replace(cause, causes=causes)
