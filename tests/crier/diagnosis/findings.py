"""Diagnoses a cluster state, and selects the findings that a test looks at."""

from __future__ import annotations

from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.finding import Finding
from crier.inspect.cluster import ClusterState
from crier_cli.doctor import Check


def worst_states(checks: list[Check]) -> dict[str, str]:
    """Return the worst state of each check."""
    worst: dict[str, str] = {}
    for check in checks:
        order = ("ok", "skipped", "warn", "fail")
        worst[check.name] = max(worst.get(check.name, "ok"), check.state, key=order.index)
    return worst


def only_problem(some: list[Check], name: str) -> Check:
    """Return the only result of a check, which must be a warning or a failure with advice."""
    (check,) = [check for check in some if check.name == name]
    assert check.state in ("warn", "fail")
    assert check.advice
    return check


def problems(state: ClusterState, check: str = "") -> list[Finding]:
    """Return the errors and warnings that are no effect of another one; of one check, if it is named."""
    return [f for f in diagnose(state) if f.is_problem and not f.is_effect and check in ("", f.check)]
