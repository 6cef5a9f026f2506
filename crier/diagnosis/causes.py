"""Links each finding that is only an effect to the finding of its cause.

For example, "no ARP reply for this address" is an effect of "this node is down" if both concern the same
node.  The same rule links the findings of the checks, and the failed tests of `crier why`.

A finding has its own `symptom`, and `explains` others; both are bit flags.  Its `subjects` are the nodes,
addresses, Services and BGP peers that it concerns, and its `suspects` are further places where its cause can
be.  The grade `possible` says that the cause is only a guess.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from crier.diagnosis.finding import Finding, Subject, Symptom
from crier.diagnosis.step_names import StepName


def rank(finding: Finding) -> tuple[bool, ...]:
    """Return a key that sorts the most basic finding first."""
    return (
        finding.check == StepName.EGRESS,  # clients come before egress,
        not finding.symptom & Symptom.NODE_DOWN,  # a dead node before all that fails with it,
        not finding.remedy.words,  # a finding with a remedy before one without,
        finding.grade == "possible",  # a known cause before a symptom or a guess,
        {each.kind for each in finding.subjects} == {"Node"},  # and a Service's fault before a node's
    )


class Causes:
    """The findings that can explain others."""

    def __init__(self, findings: Sequence[Finding]) -> None:
        self._findings = findings
        self._by_subject: dict[Subject, list[int]] = {}
        """For each subject, the indexes of the findings that can be a cause there, the most basic first."""
        possible = [index for index, each in enumerate(findings) if each.explains and not each.is_effect]
        for index in sorted(possible, key=lambda index: rank(findings[index])):
            for subject in findings[index].subjects:
                self._by_subject.setdefault(subject, []).append(index)

    def find(self, effect: Finding) -> int | None:
        """Return the index of the finding that explains `effect`; None if there is none."""
        causes: dict[Subject, int] = {}
        for subject in effect.places:
            for index in self._by_subject.get(subject, ()):
                if self._findings[index].can_explain(effect):
                    causes[subject] = index
                    break
        if not _is_explained(effect, causes):
            return None
        return min(causes.values(), key=lambda index: rank(self._findings[index]))

    def link(self, test: Finding) -> Finding:
        """Return a failed test as the effect of its cause, or unchanged if no finding explains it."""
        index = self.find(test)
        return test if index is None else _make_effect(test, self._findings[index])


def link_effects_to_causes(findings: Sequence[Finding]) -> list[Finding]:
    """Return the findings, with each effect linked to its first cause.

    Findings can form a chain: A causes B, and B causes C.  Then B and C get the remedy of A.  A cause gets
    the addresses and Services of its effects, and becomes an error if one of them is an error.
    """
    causes = Causes(findings)
    direct_causes: dict[int, int] = {}
    for index, effect in enumerate(findings):
        cause = causes.find(effect)
        if cause is not None and index not in _follow(direct_causes, cause):  # a circle would hide them all
            direct_causes[index] = cause
    linked = list(findings)
    for index, cause in direct_causes.items():
        for each in _follow(direct_causes, cause):
            linked[each] = _add_effect(linked[each], findings[index])
    for index in direct_causes:
        *_, first_cause = _follow(direct_causes, index)
        linked[index] = _make_effect(linked[index], linked[first_cause])
    return linked


def _follow(direct_causes: Mapping[int, int], index: int) -> Iterator[int]:
    """Yield a finding's index, then that of its cause, then that of the cause's cause, and so on."""
    yield index
    if index in direct_causes:
        yield from _follow(direct_causes, direct_causes[index])


def _is_explained(effect: Finding, causes: Mapping[Subject, int]) -> bool:
    """Return whether causes were found for all the effect's subjects of one kind, or for all its suspects.

    A cause for only one address or suspect is not enough: it would hide the fault of the remaining ones.
    """
    of_suspects = {causes.get(suspect) for suspect in effect.suspects}
    if not causes.keys().isdisjoint(effect.main_suspects) or (of_suspects and None not in of_suspects):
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
    cause = cause.with_remedy_for({*effect.places})  # a merged finding has one for each node or Service
    return replace(
        effect, is_effect=True, cause=cause, grade=cause.grade, remedy=cause.remedy, remedies={}, causes=()
    )
