"""Judges the second half of a client's path: whether the nodes that get a VIP's packets forward them to pods.

`health.judge_health` calls this module after it has found that packets for the VIP reach a node.  Crier only
attracts the packets; the node's kube-proxy forwards them.  So the evidence is the state of kube-proxy's
health port and, for `crier why`, the test connections that the node's speaker has opened to the VIP and
directly to the pods.  The check `kube-proxy` uses `kube_proxy_fault`, too.

The health `unserved` means that the VIP reaches a node which does not forward it.  `unhealthy` combines a
health with the `Finding` that explains it.  A finding with the grade `possible` reports only a `symptom`,
with its usual `causes` and a command that tells them apart.  It is later linked to a finding that `explains`
this symptom on one of its `suspects`.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.kube_proxy import kube_proxy_problem
from crier.diagnosis.observations import Observations
from crier.diagnosis.vip_health import VipHealth, symptom_finding, unhealthy
from crier.inspect.speaker_documents import Connection
from crier.kube.model.distributions import Distribution
from crier.ops.remedies import Remedy, format_command, kubectl, tcpdump_remedy
from crier.ops.text import format_ranges, short_list

HEALTH_URL: Final = "http://localhost:10256/healthz"
CONNECTION_REFUSED: Final = os.strerror(errno.ECONNREFUSED)


def judge_serving_nodes(observed: Observations, vip_health: VipHealth) -> VipHealth:
    """Return the health for the first faulty node that gets the VIP's packets, or else `vip_health`."""
    # A speaker may respond to ARP or NDP in place of a node whose speaker is down (`stand_in_for`); that node
    # gets the packets.  So do the nodes that announce the VIP by BGP, or offer it as their own address.
    owners = {observed.reports[node].stand_in_for or node for node in observed.responders}
    for node in sorted({*owners, *observed.announced_by, observed.node_offering_own_address} - {""}):
        if fault := _find_node_fault(observed, node):
            return fault
    return vip_health


def _find_node_fault(observed: Observations, node: str) -> VipHealth | None:
    """Return the health if a node's test connections fail, or its kube-proxy does not work; else None."""
    problem = kube_proxy_problem(observed.kube_proxies.get(node), observed.now)
    tests = observed.connections.get(node, ())
    pods = [test for test in tests if test.is_to_pod]
    to_vip = [test for test in tests if not test.is_to_pod and test.address == observed.address]
    failed = [test for test in to_vip if test.error]
    if failed and problem:
        effect = f"does not serve {_name_ports(failed)}"
        return unhealthy("unserved", _blame_proxy(observed, node, problem, effect))
    if any(pod.error for pod in pods):
        return unhealthy("unserved", _explain_pods(observed, node, pods))
    if failed:
        return unhealthy("unserved", _explain_port(observed, node, failed, pods))
    # Without a test connection, the health is unknown: the rules of a stopped kube-proxy may still work.
    if problem and not to_vip:
        effect = f"{problem}; `crier why {observed.service}` tests its ports"
        return unhealthy("unknown", _blame_proxy(observed, node, problem, effect))
    return None


def _name_ports(connections: Sequence[Connection]) -> str:
    return f"port {format_ranges(each.port for each in connections)}"


def _blame_proxy(observed: Observations, node: str, problem: str, effect: str) -> Finding:
    """Return the finding for a VIP on a node whose kube-proxy has a problem.  `effect` ends the sentence."""
    text = f"the address reaches {node}, whose {_name_proxy(has_kube_proxy=observed.has_kube_proxy)} {effect}"
    # Reuse the remedy of the node's finding, but make this one its effect, so that it is printed once.
    fault = kube_proxy_fault(node, problem, observed.distribution, has_kube_proxy=observed.has_kube_proxy)
    suspects = make_subjects("Node", node)
    return replace(fault, text=text, explains=Symptom.NONE, symptom=Symptom.PORT_FAILS, suspects=suspects)


def _explain_port(
    observed: Observations, node: str, failed: Sequence[Connection], pods: Sequence[Connection]
) -> Finding:
    """Return the finding for a node that cannot connect to the VIP, without a known cause."""
    port = str(failed[0].port)
    condition = "host", observed.address, "or", "port", str(pods[0].port) if pods else port
    return Finding(
        "error",
        f"the address reaches {node}, but {_name_ports(failed)} does not answer there: {failed[0].error}",
        tcpdump_remedy("see whether the node forwards the packets to a pod", node, *condition),
        grade="possible",
        tested_from=(node,),
        ruled_out=(f"port {pods[0].port} of the pods",) if pods else (),
        causes=(
            "kube-proxy has no rule for it",
            "a firewall",
            "no pod listens at the targetPort of this port",
        ),
        symptom=Symptom.PORT_FAILS,
        suspects=make_subjects("Node", node),
    )


def _explain_pods(observed: Observations, node: str, pods: Sequence[Connection]) -> Finding:
    """Return the finding for a node that cannot connect to some or all pods of the Service."""
    failed_pods = [pod for pod in pods if pod.error]
    where = short_list(sorted(pod.node for pod in failed_pods))
    text = f"the address reaches {node}, but pods on {where} do not answer there: {failed_pods[0].error}"
    network = f"the network or a network policy between {node} and {where}"
    next_step = tcpdump_remedy(
        "see whether the packets arrive", failed_pods[0].node, "host", failed_pods[0].address
    )
    # The network is not the cause if a TCP reset has come back, or if the pod is on the same node.
    network_works = any(pod.node == node or pod.error == CONNECTION_REFUSED for pod in failed_pods)
    if len(failed_pods) < len(pods):
        causes = network, "the pods there"
    elif network_works:
        namespace, _, name = observed.service.rpartition("/")
        words = "compare its targetPort with the port of its pods"
        next_step = Remedy(words, kubectl(namespace, "describe", "service", name))
        causes = "a wrong targetPort", "a network policy"
    else:
        causes = network, "a wrong targetPort"
    cause = symptom_finding(text, next_step, Symptom.PODS_FAIL, node, *(pod.node for pod in failed_pods))
    return replace(cause, causes=causes)


def _name_proxy(*, has_kube_proxy: bool) -> str:
    """Return what to call the program on kube-proxy's health port, which a replacement may use, too."""
    return "kube-proxy" if has_kube_proxy else "service proxy (kube-proxy or its replacement)"


def kube_proxy_fault(node: str, problem: str, distribution: Distribution, *, has_kube_proxy: bool) -> Finding:
    """Return the finding for a node on which kube-proxy's health port shows a problem.

    `has_kube_proxy` is False if no speaker has identified kube-proxy itself.  A network plugin may then serve
    the port, so the finding is only a warning, and does not advise a restart.
    """
    text = f"its {_name_proxy(has_kube_proxy=has_kube_proxy)} {problem}"
    if not has_kube_proxy:
        next_step = Remedy(f"ask it for its state; on {node}", format_command("curl", "-m", "5", HEALTH_URL))
        causes = "it has exited or hangs", "its health port 10256 is turned off"
        return Finding(
            "warning", text, next_step, grade="possible", causes=causes, explains=Symptom.PORT_FAILS
        )
    text += ", so new and changed Services do not work there"
    remedy = _advise_restart(node, distribution)
    return Finding("error", text, remedy, grade="seen", explains=Symptom.PORT_FAILS)


def _advise_restart(node: str, distribution: Distribution) -> Remedy:
    if distribution.restart_kube_proxy:
        return Remedy(f"restart it; on {node}", format_command(*distribution.restart_kube_proxy))
    selectors = "-l", "k8s-app=kube-proxy", "--field-selector", f"spec.nodeName={node}"
    return Remedy("restart it", kubectl("kube-system", "delete", "pod", *selectors))
