"""Runs all checks, and finds out which findings are only effects of others."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, get_args

from crier.diagnosis.checks import (
    addresses,
    bgp,
    configuration,
    egress,
    failover,
    gossip,
    hosts,
    kernel,
    links,
    nodes,
    programs,
    return_path,
    serving,
)
from crier.diagnosis.finding import Finding, Severity, Subject
from crier.diagnosis.survey import Rule, Survey
from crier.inspect.cluster import ClusterState

RULES: Final = tuple(
    rule
    for module in (
        addresses,
        bgp,
        configuration,
        programs,
        links,
        gossip,
        failover,
        nodes,
        hosts,
        kernel,
        serving,
        egress,
        return_path,
    )
    for rule in vars(module).values()
    if isinstance(rule, Rule)
)


def diagnose(cluster: ClusterState | Survey) -> tuple[Finding, ...]:
    """Return the results of all checks: the worst first, then those that affect the most addresses."""
    survey = cluster if isinstance(cluster, Survey) else Survey(cluster)
    findings = _link([finding for rule in RULES for finding in rule.run(survey)])
    order = get_args(Severity).index
    return tuple(sorted(findings, key=lambda f: (order(f.severity), f.is_effect, -len(f.names("Address")))))


def _link(findings: Sequence[Finding]) -> list[Finding]:
    """Give effects the remedy of their cause.  It gets their addresses and Services, and their errors."""
    explaining = _index_causes(findings)
    linked = list(findings)
    # a cause can be an effect, too: it first collects its own effects, and then passes them on
    for place, effect in sorted(enumerate(findings), key=lambda pair: bool(pair[1].explains)):
        causes = {
            subject: cause
            for subject in (*effect.suspects, *effect.subjects)
            for cause in reversed(explaining.get(subject, ()))  # so the first one stays
            if _can_cause(findings[cause], effect)
        }
        if _is_explained(effect, causes):
            first = next(iter(causes.values()))
            cause = linked[first]
            linked[first] = _add_effect(cause, linked[place])
            linked[place] = _make_effect(linked[place], cause.narrow(causes))
    return linked


def _index_causes(findings: Sequence[Finding]) -> dict[Subject, list[int]]:
    """Return for each subject the places of the findings that can explain a symptom there, facts first."""
    explaining: dict[Subject, list[int]] = {}
    for place, finding in sorted(enumerate(findings), key=lambda pair: pair[1].grade == "possible"):
        if finding.explains and not finding.is_effect:
            for subject in finding.subjects:
                explaining.setdefault(subject, []).append(place)
    return explaining


def _can_cause(cause: Finding, effect: Finding) -> bool:
    return bool(cause.explains & effect.symptom) and not cause.symptom & effect.explains


def _is_explained(effect: Finding, causes: Mapping[Subject, int]) -> bool:
    """Return whether there is a cause for all its subjects of one kind, or for all its suspects.

    The cause for one of its addresses must not hide the others.
    """
    unexplained = {subject.kind for subject in effect.subjects if subject not in causes}
    fully_explained_kinds = {subject.kind for subject in causes} - unexplained
    explains_all_suspects = bool(effect.suspects) and causes.keys() >= {*effect.suspects}
    return bool(fully_explained_kinds) or explains_all_suspects


def _add_effect(cause: Finding, effect: Finding) -> Finding:
    affected = (subject for subject in effect.subjects if subject.kind != "Node")
    return replace(
        cause,
        severity="error" if effect.severity == "error" else cause.severity,
        subjects=tuple(dict.fromkeys((*cause.subjects, *affected))),
    )


def _make_effect(effect: Finding, cause: Finding) -> Finding:
    """Return the effect with the remedy of its cause.  It is as well known as this cause."""
    link = "see also" if cause.grade == "possible" else "the cause"
    return replace(
        effect,
        is_effect=True,
        grade=cause.grade,
        remedy=cause.remedy,
        remedies={},
        evidence=f"{link}: {cause}",
        ruled_out=(),
        causes=(),
    )
