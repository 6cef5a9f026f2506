"""Runs all checks of a cluster, and links each finding that is only an effect to the finding of its cause.

For example, "no ARP reply for this address" is an effect of "this node is down" if both concern the same
node.  The subcommands of `crier` and the status page all call `diagnose`, and select from its result.

A finding has its own `symptom`, and `explains` others; both are bit flags.  Its `subjects` are the nodes,
addresses, Services and BGP peers that it concerns, and its `suspects` are further places where its cause can
be.  The grade `possible` says that the cause is only a guess.  A `Survey` is the cluster's state with the
tables that all checks share.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, get_args

from crier.diagnosis.checks import (
    addresses,
    bgp,
    configuration,
    dhcp,
    egress,
    failover,
    gossip,
    hosts,
    kernel,
    links,
    nodes,
    persistence,
    placement,
    ports,
    programs,
    return_path,
    routes,
    serving,
)
from crier.diagnosis.checks.survey import DeclaredCheck, Survey
from crier.diagnosis.finding import Finding, Subject
from crier.diagnosis.scales import Severity
from crier.inspect.cluster import ClusterState

ALL_CHECKS: Final = tuple(
    declared
    for module in (
        addresses,
        ports,
        bgp,
        configuration,
        dhcp,
        programs,
        persistence,
        links,
        gossip,
        failover,
        nodes,
        hosts,
        routes,
        kernel,
        serving,
        placement,
        egress,
        return_path,
    )
    for declared in vars(module).values()
    if isinstance(declared, DeclaredCheck)
)
"""Each function that these modules declare with the decorator `check`."""


def diagnose(cluster: ClusterState | Survey) -> tuple[Finding, ...]:
    """Return the results of all checks: the worst first, then those that affect the most addresses."""
    survey = cluster if isinstance(cluster, Survey) else Survey(cluster)
    findings = _link_effects_to_causes(
        [finding for declared in ALL_CHECKS for finding in declared.run(survey)]
    )
    return tuple(sorted(findings, key=_by_importance))


def _by_importance(finding: Finding) -> tuple[int, bool, int]:
    return (
        get_args(Severity).index(finding.severity),  # `error` is first
        finding.is_effect,
        -len(finding.subject_names("Address")),
    )


def _link_effects_to_causes(findings: Sequence[Finding]) -> list[Finding]:
    """Return the findings, with each effect linked to its cause.

    The effect gets the remedy of the cause.  The cause gets the addresses and Services of the effect, and
    becomes an error if the effect is one.
    """
    causes_by_subject = _index_causes(findings)
    linked = list(findings)
    # Findings can form a chain: A causes B, and B causes C.  A must get the addresses and Services of both.
    # So link the findings that explain nothing (C) first.  B then passes their subjects on to A.
    for index, effect in sorted(enumerate(findings), key=lambda pair: bool(pair[1].explains)):
        causes = _find_causes(effect, findings, causes_by_subject)
        if _is_explained(effect, causes):
            first = next(iter(causes.values()))
            # A merged finding has a remedy for each of its nodes or Services.  `with_remedy_for` picks one
            # that concerns this effect.
            cause = linked[first]
            linked[first] = _add_effect(cause, linked[index])
            linked[index] = _make_effect(linked[index], cause.with_remedy_for(causes))
    return linked


def _index_causes(findings: Sequence[Finding]) -> dict[Subject, list[int]]:
    """Return for each subject the indexes of the findings that can be a cause there, proven ones first."""
    causes_by_subject: dict[Subject, list[int]] = {}
    for index, finding in sorted(enumerate(findings), key=lambda pair: pair[1].grade == "possible"):
        if finding.explains and not finding.is_effect:
            for subject in finding.subjects:
                causes_by_subject.setdefault(subject, []).append(index)
    return causes_by_subject


def _find_causes(
    effect: Finding, findings: Sequence[Finding], causes_by_subject: Mapping[Subject, list[int]]
) -> dict[Subject, int]:
    """Return for each suspect and subject of `effect` the index of the best cause there."""
    causes = {}
    for subject in filter(None, (effect.common_suspect, *effect.suspects, *effect.subjects)):
        for index in causes_by_subject.get(subject, ()):
            if _can_cause(findings[index], effect):
                causes[subject] = index
                break
    return causes


def _can_cause(cause: Finding, effect: Finding) -> bool:
    """Return whether `cause` explains the symptom of `effect`, unless each explains the other."""
    return cause.can_explain(effect) and not cause.symptom & effect.explains


def _is_explained(effect: Finding, causes: Mapping[Subject, int]) -> bool:
    """Return whether causes were found for all the effect's subjects of one kind, or for all its suspects.

    A cause for only one address or suspect is not enough: it would hide the fault of the remaining ones.
    """
    of_suspects = {causes.get(suspect) for suspect in effect.suspects}
    if effect.common_suspect in causes or (of_suspects and None not in of_suspects):
        return True
    # The fault of one suspect also names the Services that it affects.  That says nothing about the others.
    explained = {each for each, cause in causes.items() if each.kind == "Node" or cause not in of_suspects}
    unexplained_kinds = {subject.kind for subject in effect.subjects if subject not in explained}
    return any(subject.kind not in unexplained_kinds for subject in effect.subjects)


def _add_effect(cause: Finding, effect: Finding) -> Finding:
    """Return the cause, extended by the subjects of its effect except nodes."""
    affected = (subject for subject in effect.subjects if subject.kind != "Node")
    return replace(
        cause,
        severity="error" if effect.severity == "error" else cause.severity,
        subjects=tuple(dict.fromkeys((*cause.subjects, *affected))),
    )


def _make_effect(effect: Finding, cause: Finding) -> Finding:
    """Return the finding as an effect, with its cause's remedy and grade, and no guesses of its own."""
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
