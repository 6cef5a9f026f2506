"""Judges a VIP by its real clients, whose attempts and replies the nodes count.

`health.judge_health` calls this module last, if nothing else is wrong with the VIP.  Only the nodes that get
its new connections count.  `crier/inspect/port_clients.py` explains their reports.  Without a report, nothing
is known: the VIP has no clients, the node has no BPF program, or its speaker is older.
"""

from __future__ import annotations

from dataclasses import replace

from crier.diagnosis.checks.vip.serving_nodes import NO_LISTENER
from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.observations import Observations
from crier.diagnosis.vip_health import VipHealth, unhealthy
from crier.inspect.port_clients import FAILING, PARTIAL, SERVED, SHARE_WINDOW, PortClients
from crier.ops.remedies import Remedy, format_command, target_port_remedy, tcpdump_remedy
from crier.ops.text import format_age, format_ranges


def judge_clients(observed: Observations, announced: VipHealth) -> VipHealth:
    """Return the health of a VIP whose packets reach its nodes."""
    reports = [(node, each) for node in observed.serving_nodes for each in observed.clients.get(node, ())]
    states = {each.state for _, each in reports}
    if not (faults := [(node, each) for node, each in reports if each.state in (FAILING, PARTIAL)]):
        has_doubt = any(each.has_known_clients for _, each in reports)
        return replace(announced, serves_clients=SERVED in states and not has_doubt)
    node, worst = min(faults, key=lambda fault: (fault[1].state != FAILING, not fault[1].has_known_clients))
    subject = observed.address if len(observed.services) > 1 else observed.service
    cause = Finding(
        "warning",
        "some of its clients get no reply" if worst.state == PARTIAL else "its clients get no reply",
        Remedy("find the cause", format_command("crier", "why", subject)),
        grade="possible",
        about=node,
        evidence=""
        if worst.has_known_clients
        else "none of them was served before, so a policy may deny them",
        symptom=_find_symptom(worst),
        main_suspects=make_subjects("Node", node),
    )
    alike = (
        each for on, each in faults if (on, each.protocol, each.state) == (node, worst.protocol, FAILING)
    )
    ports = format_ranges(each.port for each in (worst, *alike))
    health = unhealthy(
        "partial" if states & {SERVED, PARTIAL} else "failing", cause, _describe_failure(node, worst, ports)
    )
    return replace(health, evidence=announced.evidence)


def _describe_failure(node: str, clients: PortClients, ports: str) -> str:
    port = f"{clients.protocol} port {ports} on {node}"
    if clients.state == PARTIAL:
        return f"{clients.failures / clients.attempts:.0%} of the clients' attempts fail at {port}"
    return f"{port} refuses its clients" if clients.is_refused else f"{port} replies to no client"


def _find_symptom(clients: PortClients) -> Symptom:
    if clients.is_refused:
        return Symptom.REFUSED
    # Packet loss explains `CLIENTS_FAIL`, but not a port at which all attempts fail.
    return Symptom.PODS_FAIL | (Symptom.CLIENTS_FAIL if clients.state == PARTIAL else Symptom.PORT_FAILS)


def explain_failing_clients(node: str, clients: PortClients, service: str) -> Finding:
    """Return the finding for one port whose clients fail, with the causes that the evidence allows."""
    condition = "host", clients.address, "and", "port", str(clients.port)
    remedy = tcpdump_remedy("see who they are, and where their packets end", node, *condition)
    forward = "firewall drops forwarded packets (the chain FORWARD)"
    if clients.is_refused:
        remedy = target_port_remedy(service)
        causes = ["some pods do not listen at the targetPort" if clients.state == PARTIAL else NO_LISTENER]
        causes.append("a firewall rejects them")
    elif clients.state == PARTIAL:
        causes = ["some pods fail or are overloaded", f"a pod's node is down, or its {forward}"]
    else:
        causes = [f"the node's {forward}", "it has no route to the pods, or back", "the pods do not reply"]
        if not clients.has_known_clients:
            causes.insert(0, "a policy or firewall denies these clients, which were never served")
    count = f"{clients.failures} attempts in a row" if clients.failures else "attempts"
    if clients.state == PARTIAL:
        count = f"{clients.failures} of {clients.attempts} attempts in {SHARE_WINDOW} s"
    return Finding(
        "error",
        _describe_failure(node, clients, str(clients.port)),
        remedy,
        grade="possible",
        about=clients.address,
        evidence=f"{count} have failed, the last {format_age(clients.age)}",
        causes=tuple(causes),
        symptom=_find_symptom(clients),
        main_suspects=make_subjects("Node", node),
        scope=frozenset({clients.address}),
        ports=frozenset({clients.port}),
    )
