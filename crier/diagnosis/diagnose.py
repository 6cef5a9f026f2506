"""Runs all checks, and finds out which findings are only effects of others."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, get_args

from crier.diagnosis.checks import (
    addresses,
    bgp,
    configuration,
    gossip,
    hosts,
    kernel,
    links,
    nodes,
    programs,
)
from crier.diagnosis.finding import Finding, Severity, Subject
from crier.diagnosis.survey import Rule, Survey
from crier.inspect.cluster import ClusterState

RULES: Final = tuple(
    rule
    for module in (addresses, bgp, configuration, programs, links, gossip, nodes, hosts, kernel)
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
    explaining: dict[Subject, list[int]] = {}
    for place, finding in enumerate(findings):
        for subject in finding.subjects if finding.explains and not finding.is_effect else ():
            explaining.setdefault(subject, []).append(place)
    linked = list(findings)
    # a cause can be an effect, too: it first collects its own effects, and then passes them on
    for place, effect in sorted(enumerate(findings), key=lambda pair: bool(pair[1].explains)):
        causes = {
            subject: cause
            for subject in (*effect.suspects, *effect.subjects)
            for cause in reversed(explaining.get(subject, ()))  # so the first one stays
            if findings[cause].explains & effect.symptom and not findings[cause].symptom & effect.explains
        }
        # the cause for one of its addresses must not hide the others
        kinds = {each.kind for each in causes} - {each.kind for each in effect.subjects if each not in causes}
        if kinds or (causes and effect.suspects and causes.keys() >= {*effect.suspects}):
            first = next(iter(causes.values()))
            cause, affected = linked[first], (each for each in linked[place].subjects if each.kind != "Node")
            remedy, evidence = cause.narrow(causes).remedy, f"the cause: {cause}"
            linked[place] = replace(linked[place], is_effect=True, remedy=remedy, evidence=evidence)
            linked[first] = replace(
                cause,
                severity="error" if linked[place].severity == "error" else cause.severity,
                subjects=tuple(dict.fromkeys((*cause.subjects, *affected))),
            )
    return linked
