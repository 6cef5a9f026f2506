"""Draws the conclusion of `crier why`: what a client sees, and what to do next.  Does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from crier.cli._client_way import CHECK
from crier.cli._way import Way
from crier.diagnosis.checks.links import loss
from crier.diagnosis.finding import Finding, Symptom, named
from crier.diagnosis.health import DOCTOR
from crier.ops.remedies import Remedy, shell
from crier.ops.text import some

HIDDEN: Final = Symptom.CLIENTS | Symptom.SPLIT | Symptom.SECOND_NODE
"""Symptoms that clients can have although the tests succeed."""
TESTS: Final = (CHECK, "answer", "lan", "port")
REQUESTS: Final = "requests (the test only opens connections)"
CLIENTS: Final = (
    "the client, and all between it and the node in both directions (switches, routes, ARP caches, a "
    "firewall that admits only the cluster)"
)


def conclude(way: Way, steps: Sequence[Finding], *, from_here: bool = False) -> tuple[str, Remedy]:
    """Return the conclusion and the next step.  `from_here`: this machine has connected to the Service."""
    if failed := [step for step in steps if step.severity == "error"]:
        first = next((step for step in failed if step.remedy.words), failed[0])
        alike = [step for step in failed if step.check == CHECK] if first.check == CHECK else [first]
        return _blame("It does not work", way, alike)
    tests = [step for step in steps if step.check == CHECK]
    if unsteady := [step for step in tests if step.severity == "warning"]:
        return _blame("It works only in part", way, unsteady)
    for vip, verdict in way.verdicts:
        if verdict.health == "unknown" and verdict.cause:
            return f"Nothing shows that {vip.address} works: {vip.note}", verdict.cause.remedy
    for fault in way.faults:
        if fault.explains & HIDDEN:
            return f"It works for the nodes, but maybe not for clients: {fault}", fault.remedy
    text = "It works from this machine" if from_here else "It works from other nodes, over the LAN"
    limits = [REQUESTS] if from_here else [REQUESTS, CLIENTS]
    words = "test as a client does, on a host of the LAN that is no node"
    remedy = Remedy() if from_here else Remedy(words, shell("crier", "why", way.service.key, "--lan", "eth0"))
    results = {step.severity for step in tests}
    if results != {"ok"} and not from_here:
        has_ports = any(step.check == "port" for step in steps)
        text = (
            "It works as far as the nodes see" if has_ports or "ok" in results else "It works up to its node"
        )
        limits.insert(0, f"a client's way to {'each' if 'ok' in results else 'its'} node")
    if ranges := some(way.service.source_ranges):
        limits.append(f"whether your clients are in its loadBalancerSourceRanges ({ranges})")
    if any(vip.is_only_routed for vip in way.vips):
        text = "It works as far as the nodes see: its routes were sent, but a router can refuse them"
        words = "look for the route on the router; if it is missing, check the import policy"
        remedy = Remedy(f"{words} (FRR accepts nothing without one: bgp ebgp-requires-policy)")
    return f"{text}. Not tested: {'; '.join(limits)}.", remedy


def find_remedy(way: Way, step: Finding) -> Remedy:
    """Return the remedy of a step.  If a test has failed and a check knows why, it is that of the cause."""
    cause = _find_cause(way, step) if step.symptom and step.check in TESTS else None
    return (cause or step).remedy


def _blame(verdict: str, way: Way, steps: Sequence[Finding]) -> tuple[str, Remedy]:
    """Return the verdict with the cause of a step's fault, if a check knows one, or else with the first."""
    known = ((step, fault) for step in steps if (fault := _find_cause(way, step)))
    step, cause = next(known, (steps[0], steps[0]))
    step = step if cause.remedy == step.remedy else cause
    remedy = step.remedy if step.remedy.words else Remedy("the cause is unknown; run all checks", DOCTOR)
    return f"{verdict}: {step}", remedy


def _find_cause(way: Way, step: Finding) -> Finding | None:
    faults = (*way.faults, *way.silences) if step.check == CHECK else way.faults
    return next((fault for fault in faults if _explains(fault, step)), None)


def _explains(fault: Finding, step: Finding) -> bool:
    nodes = set(named("Node", *fault.names("Node")))
    if step.check == CHECK and nodes and nodes.isdisjoint((*step.subjects, *step.suspects)):
        return False
    return bool(fault.explains & step.symptom) or (fault.check == loss.name and step.severity == "warning")
