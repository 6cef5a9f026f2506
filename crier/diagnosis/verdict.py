"""X."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final, Literal, TypeAlias

from crier.diagnosis.finding import Finding, Severity, Symptom, named
from crier.ops.remedies import Remedy

Health: TypeAlias = Literal[
    "ok", "moving", "unanswered", "several", "conflict", "anomaly", "unserved", "unknown"
]
EXPLANATIONS: Final[Mapping[Health, str]] = {
    "ok": "only the owner answers",
    "moving": "it is moving to another node",
    "unanswered": "no host answers",
    "several": "several nodes answer",
    "conflict": "another host uses the address",
    "anomaly": "some nodes get its reply, others get none or one from another host",
    "unserved": "it reaches its node, but the node does not serve it",
    "unknown": "nothing shows whether it works",
}


@dataclass(frozen=True, slots=True)
class Verdict:
    """The health of an address, and how it is known."""

    health: Health
    note: str = ""
    """A short text about this address; "" if there is nothing to say."""
    cause: Finding | None = None
    """None if the address works.  Addresses with the same `about` and text are one problem.  If the health
    is unknown, the remedy says how to find out."""
    seen: str = ""
    """The observation that shows the health, with its age."""
    is_obstacle: bool = False
    """True if the cause is the speakers' reason why no node may announce it."""


def unhealthy(health: Health, cause: Finding, note: str = "") -> Verdict:
    """Return a verdict with its cause.  `note`: for this address, if the text of the cause is for many."""
    severities: dict[Health, Severity] = {"unknown": "skipped", "moving": "warning"}
    return Verdict(health, note or cause.text, replace(cause, severity=severities.get(health, "error")))


def symptom_finding(text: str, look: Remedy, symptom: Symptom = Symptom.NONE, *suspects: str) -> Finding:
    """Return the finding for a fault whose cause was not observed.  `suspects`: names of nodes."""
    return Finding("error", text, look, grade="possible", symptom=symptom, suspects=named("Node", *suspects))
