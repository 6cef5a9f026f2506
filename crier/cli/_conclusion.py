"""Draws the conclusion of `crier why`: what a client sees, and what to do next.  Does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from crier.cli._way import Way
from crier.diagnosis.finding import Finding, Symptom
from crier.diagnosis.health import DOCTOR
from crier.ops.remedies import Remedy, shell

HIDDEN: Final = Symptom.CLIENTS | Symptom.SPLIT | Symptom.SECOND_NODE
"""Symptoms that clients can have although the tests succeed."""


def conclude(way: Way, steps: Sequence[Finding]) -> tuple[str, Remedy]:
    if failed := [step for step in steps if step.severity == "error"]:
        step = next((step for step in failed if step.remedy.words), failed[0])
        cause = next((fault for fault in way.faults if fault.explains & step.symptom), step)
        step = step if cause.remedy == step.remedy else cause
        remedy = step.remedy if step.remedy.words else Remedy("the cause is unknown; run all checks", DOCTOR)
        return f"It does not work: {step}", remedy
    for vip, verdict in way.verdicts:
        if verdict.health == "unknown" and verdict.cause:
            return f"Nothing shows that {vip.address} works: {vip.note}", verdict.cause.remedy
    for fault in way.faults:
        if fault.explains & HIDDEN:
            return f"It works for the nodes, but maybe not for clients: {fault}", fault.remedy
    if any(vip.bgp_nodes and not vip.answering for vip in way.vips):
        text = "It works as far as the nodes see: its routes were sent, but a router can refuse them."
        words = "look for the route on the router; if it is missing, check the import policy"
        return text, Remedy(f"{words} (FRR accepts nothing without one: bgp ebgp-requires-policy)")
    ports = any(step.check == "port" for step in steps)
    text = f"It works{'' if ports else ' up to its node; its ports were not tested'}."
    words = "if a client does not reach it, run `crier verify`, or ask from a host of its network"
    return text, Remedy(words, shell("crier", "why", way.service.key, "--lan", "eth0"))
