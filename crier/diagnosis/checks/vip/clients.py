"""Judges a VIP by its real clients, whose attempts and replies the nodes count.

`health.judge_health` calls this module last, if nothing else is wrong with the VIP.  Only the nodes that get
its new connections count.  `crier/documents/port_clients.py` explains their reports.  Without a report,
nothing is known: the VIP has no clients, the node has no BPF program, or its speaker is older.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from crier.diagnosis.checks.vip.serving_nodes import NO_LISTENER
from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.observations import Observations
from crier.diagnosis.vip_health import VipHealth, unhealthy
from crier.documents.port_clients import FAILING, PARTIAL, SERVED, PortClients
from crier.ops.remedies import Remedy, format_command, target_port_remedy, tcpdump_remedy
from crier.ops.text import format_age, format_ranges


def judge_clients(observed: Observations, announced: VipHealth) -> VipHealth:
    """Return the health of a VIP whose packets reach its nodes."""
    nodes = observed.select_serving(observed.clients)
    reports = [(node, each) for node in nodes for each in observed.clients[node]]
    if not reports:
        return announced
    is_served = any(each.state in (SERVED, PARTIAL) for _, each in reports)
    if not (faults := [(node, each) for node, each in reports if each.is_faulty]):
        ports = [each for _, each in reports]
        counts = describe_counts(ports) if any(each.unreplied for each in ports) else ""
        return replace(announced, serves_clients=is_served, client_counts=counts)
    node, worst = min(faults, key=lambda fault: fault[1].state != FAILING)
    alike = [
        each for on, each in faults if (on, each.protocol, each.state) == (node, worst.protocol, worst.state)
    ]
    note, blames_node = _describe_ports(node, alike), node in observed.silent_nodes
    subject = observed.address if len(observed.services) > 1 else observed.service
    remedy = Remedy("find the cause", format_command("crier", "why", subject))
    if worst.refusals and len(observed.services) == 1:
        remedy = target_port_remedy(observed.service)
    # Findings with the same heading and text are merged.
    cause = Finding(
        "warning",
        "its clients get no reply" if blames_node else f"its clients fail: {note}",
        remedy,
        grade="possible",
        about=node if blames_node else observed.address,
        symptom=_find_symptom(worst),
        main_suspects=make_subjects("Node", node),
    )
    return replace(unhealthy("partial" if is_served else "failing", cause, note), evidence=announced.evidence)


def describe_counts(ports: Sequence[PortClients]) -> str:
    """Return a text such as `12 of 40 attempts (30%) got a reply, and 28 were refused`."""
    attempts, replies = sum(each.attempts for each in ports), sum(each.replies for each in ports)
    share = f" ({100 * replies // attempts}%)" if 0 < replies < attempts else ""
    text = f"{replies} of {attempts} attempts{share} got a reply"
    refusals = sum(each.refusals for each in ports)
    return f"{text}, and {refusals} were refused" if refusals else text


def _describe_ports(node: str, ports: Sequence[PortClients]) -> str:
    numbers = format_ranges(each.port for each in ports)
    return f"at {ports[0].protocol} port {numbers} on {node}, {describe_counts(ports)}"


def _find_symptom(clients: PortClients) -> Symptom:
    if clients.refusals:
        return Symptom.REFUSED
    # Packet loss explains `CLIENTS_FAIL`, but not a port at which all attempts fail.
    return Symptom.PODS_FAIL | (Symptom.CLIENTS_FAIL if clients.state == PARTIAL else Symptom.PORT_FAILS)


def explain_failing_clients(node: str, clients: PortClients, service: str, *, blames_node: bool) -> Finding:
    """Return the finding for one port whose clients fail, with the causes that the evidence allows."""
    condition = "host", clients.address, "and", "port", str(clients.port)
    remedy = tcpdump_remedy("see who they are, and where their packets end", node, *condition)
    forward = "firewall drops forwarded packets (the chain FORWARD)"
    if clients.refusals:
        remedy = target_port_remedy(service)
        causes = ["some pods do not listen at the targetPort" if clients.state == PARTIAL else NO_LISTENER]
        causes.append("a firewall rejects them")
    elif clients.state == PARTIAL:
        causes = ["some pods fail or are overloaded", f"a pod's node is down, or its {forward}"]
    else:
        causes = ["the pods do not reply", "a policy or firewall denies these clients"]
        if blames_node:
            causes = [f"the node's {forward}", "it has no route to the pods, or back", *causes]
    return Finding(
        "error",
        _describe_ports(node, [clients]),
        remedy,
        grade="possible",
        about=clients.address,
        evidence=f"the last one failed {format_age(clients.age)}",
        causes=tuple(causes),
        symptom=_find_symptom(clients),
        main_suspects=make_subjects("Node", node),
        scope=frozenset({clients.address}),
        ports=frozenset({clients.port}),
    )
