"""Judges the second half of a client's path: whether the nodes that get a VIP's packets forward them to pods.

`health.judge_health` calls this module after it has found that packets for the VIP reach a node.  Crier only
attracts the packets; the node's kube-proxy forwards them.  So the evidence is the state of kube-proxy's
health port and, for `crier why`, the test connections that the node's speaker has opened to the VIP and
directly to the pods.  The check `kube-proxy` uses `kube_proxy_fault`, too.

The health `unserved` means that the VIP reaches a node which does not forward it.  `unhealthy` combines a
health with the `Finding` that explains it.  A finding with the grade `possible` reports only a `symptom`,
with its usual `causes` and a command that tells them apart.  It is later linked to a finding that `explains`
this symptom on its `suspects`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.observations import Observations
from crier.diagnosis.vip_health import VipHealth, symptom_between, unhealthy
from crier.documents.kube_proxy import kube_proxy_problem
from crier.documents.speaker_documents import CONNECTION_REFUSED, NO_ROUTE, Connection
from crier.kube.model.distributions import Distribution
from crier.ops.remedies import (
    Remedy,
    kubectl,
    node_remedy,
    target_port_remedy,
    tcpdump_remedy,
)
from crier.ops.text import format_ranges, short_list

HEALTH_URL: Final = "http://localhost:10256/healthz"
NO_LISTENER: Final = "no pod listens at the targetPort"


def judge_serving_nodes(observed: Observations, vip_health: VipHealth) -> VipHealth:
    """Return the health for the first faulty node that gets the VIP's packets, or else `vip_health`."""
    for node in sorted(observed.receiving_nodes):
        if fault := _find_node_fault(observed, node):
            return fault
    return vip_health


def _find_node_fault(observed: Observations, node: str) -> VipHealth | None:
    """Return the health if a node's test connections fail, or its kube-proxy does not work; else None."""
    problem = kube_proxy_problem(observed.kube_proxies.get(node), observed.now)
    tests = observed.connections.get(node, ())
    is_ipv6 = ":" in observed.address
    pods = [test for test in tests if test.is_to_pod and (":" in test.address) == is_ipv6]
    to_vip = [test for test in tests if not test.is_to_pod and test.address == observed.address]
    failed = [test for test in to_vip if test.error]
    if failed and problem:
        effect = f"does not serve {_name_ports(failed)}"
        return unhealthy("unserved", _blame_proxy(observed, node, problem, effect))
    if causes := list(_explain_ports(observed, node, to_vip, pods)):
        return replace(unhealthy("unserved", causes[0]), further_causes=tuple(causes[1:]))
    # Without a test connection, the health is unknown: the rules of a stopped kube-proxy may still work.
    if problem and not to_vip:
        effect = f"{problem}; `crier why {observed.service}` tests its ports"
        return unhealthy("unknown", _blame_proxy(observed, node, problem, effect))
    return None


def _explain_ports(
    observed: Observations, node: str, to_vip: Sequence[Connection], pods: Sequence[Connection]
) -> Iterator[Finding]:
    """Yield a finding for each group of ports that fail alike: first at their pods, then only at the VIP."""
    pods_by_port: dict[tuple[str, int], list[Connection]] = {}
    for pod in pods:
        pods_by_port.setdefault((pod.protocol, pod.service_port), []).append(pod)
    failing = {key: tests for key, tests in pods_by_port.items() if any(test.error for test in tests)}
    by_text: dict[str, tuple[Finding, set[int]]] = {}
    for (_, port), tests in failing.items():
        finding = _explain_pods(observed, node, tests)
        by_text.setdefault(str(finding), (finding, set()))[1].add(port)
    for finding, ports in by_text.values():
        explains = Symptom.PORT_FAILS if finding.symptom & Symptom.PODS_FAIL else Symptom.NONE
        yield replace(finding, ports=frozenset(ports), scope=frozenset({observed.address}), explains=explains)
    by_error: dict[tuple[str, bool], list[Connection]] = {}
    for test in to_vip:
        if test.error and (key := (test.protocol, test.port)) not in failing:
            by_error.setdefault((test.error, key in pods_by_port), []).append(test)
    for tests in by_error.values():
        yield _explain_port(observed, node, tests, pods_by_port.get((tests[0].protocol, tests[0].port), ()))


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
    """Return the finding for ports of the VIP that fail without a known cause.

    `pods` are the successful connections to the pods of the first port; none if they were not tested.
    """
    is_refused = failed[0].error == CONNECTION_REFUSED
    condition = "host", observed.address, "or", "port", str((pods or failed)[0].port)
    next_step = tcpdump_remedy("see whether the node forwards the packets to a pod", node, *condition)
    causes = [
        f"the node's {_name_proxy(has_kube_proxy=observed.has_kube_proxy)} has no rule for it",
        "a firewall",
    ]
    if is_refused:
        next_step = target_port_remedy(observed.service)
        causes.insert(0, "another pod does not listen at the targetPort" if pods else NO_LISTENER)
    return Finding(
        "error",
        f"the address reaches {node}, but {_name_ports(failed)} does not answer there ({failed[0].error})",
        next_step,
        grade="possible",
        evidence=f"the pods answer {node} directly on port {pods[0].port}" if pods and not is_refused else "",
        causes=tuple(causes),
        symptom=Symptom.REFUSED if is_refused else Symptom.PORT_FAILS,
        suspects=make_subjects("Node", node),
        ports=frozenset(each.port for each in failed),
    )


def _explain_pods(observed: Observations, node: str, pods: Sequence[Connection]) -> Finding:
    """Return the finding for a node that cannot connect to some or all pods of the Service."""
    failed_pods = [pod for pod in pods if pod.error]
    where = short_list(sorted(pod.node for pod in failed_pods))
    text = f"the address reaches {node}, but pods on {where} do not answer it ({failed_pods[0].error})"
    if all(pod.error == NO_ROUTE for pod in failed_pods):
        return _explain_no_route(node, where, failed_pods[0].address)
    network = f"the network or a network policy between {node} and {where}"
    next_step = tcpdump_remedy(
        "see whether the packets arrive", failed_pods[0].node, "host", failed_pods[0].address
    )
    symptom = Symptom.PODS_FAIL
    if all(pod.error == CONNECTION_REFUSED for pod in failed_pods):
        symptom, next_step = Symptom.REFUSED, target_port_remedy(observed.service)
        family = "IPv6" if ":" in observed.address else "IPv4"
        causes = "a wrong targetPort", f"the pods do not listen on it at their {family} address"
    elif len(failed_pods) < len(pods):
        causes = network, "the pods there"
    elif any(pod.node == node or pod.error == CONNECTION_REFUSED for pod in failed_pods):  # not the network
        next_step = target_port_remedy(observed.service)
        causes = "a wrong targetPort", "a network policy"
    else:
        causes = network, "a wrong targetPort"
    cause = symptom_between(node, (pod.node for pod in failed_pods), text, next_step, symptom)
    return replace(cause, causes=causes)


def _explain_no_route(node: str, pod_nodes: str, pod: str) -> Finding:
    """Return the finding for a node whose own kernel, or a router, has no route to pods."""
    return Finding(
        "error",
        f"the address reaches {node}, but {node} has no route to the pods on {pod_nodes}",
        node_remedy("see where their packets go", node, "ip", "route", "get", pod),
        grade="possible",
        causes=("the network plugin has not installed its routes", "the router has no routes to the pods"),
        symptom=Symptom.PODS_FAIL,
        main_suspects=make_subjects("Node", node),
    )


def _name_proxy(*, has_kube_proxy: bool) -> str:
    """Return what to call the program on kube-proxy's health port, which a replacement may use, too."""
    return "kube-proxy" if has_kube_proxy else "service proxy (kube-proxy or its replacement)"


def kube_proxy_fault(node: str, problem: str, distribution: Distribution, *, has_kube_proxy: bool) -> Finding:
    """Return the finding for a node on which kube-proxy's health port shows a problem.

    `has_kube_proxy` is False if no speaker has identified kube-proxy itself.  A network plugin may then serve
    the port, so the finding is only a warning, and does not advise a restart.
    """
    text = f"its {_name_proxy(has_kube_proxy=has_kube_proxy)} {problem}"
    explains = Symptom.PORT_FAILS | Symptom.REFUSED
    if not has_kube_proxy:
        next_step = node_remedy("ask it for its state", node, "curl", "-m", "5", HEALTH_URL)
        causes = "it has exited or hangs", "its health port 10256 is turned off"
        return Finding("warning", text, next_step, grade="possible", causes=causes, explains=explains)
    text += ", so new and changed Services do not work there"
    remedy = _advise_restart(node, distribution)
    return Finding("error", text, remedy, grade="seen", explains=explains)


def _advise_restart(node: str, distribution: Distribution) -> Remedy:
    if distribution.restart_kube_proxy:
        return node_remedy("restart it", node, *distribution.restart_kube_proxy)
    selectors = "-l", "k8s-app=kube-proxy", "--field-selector", f"spec.nodeName={node}"
    return Remedy("restart it", kubectl("kube-system", "delete", "pod", *selectors))
