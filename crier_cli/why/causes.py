"""Chooses the fault that the first line of `crier why` names.  Does no I/O.

`crier why` prints one step for each stage on the path from a client to a Service.  Often several steps fail
for one reason.  For example, a test connection gets no reply, and the cluster's check `forwarding` has found
that net.ipv4.ip_forward is 0 on the same node.  `find_cause` leads from the failed step to that finding, and
`rank` sorts the most basic of several causes first.  `conclusion.py` calls both.

Steps and the results of checks are both `Finding`s.  A finding's `symptom` is what was observed, and
`explains` names the symptoms that it can cause.  Its `subjects` are the nodes, addresses and Services that it
concerns, and its `suspects` further places where the cause can be.  The grade `possible` marks a guess.  A
`CLIENT` step is a connection over the LAN, and egress is the SNAT of the Service's pods.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from crier.diagnosis.finding import Finding, Symptom
from crier.diagnosis.step_names import StepName
from crier_cli.why.port_table import PortRow, find_working_ports


def is_fault(step: Finding) -> bool:
    """Return True for an error about the Service, and for a test of which some connections have failed."""
    return step.severity == "error" or (step.check, step.severity) == (StepName.CLIENT, "warning")


def drop_outweighed(findings: Iterable[Finding], rows: Sequence[PortRow]) -> list[Finding]:
    """Remove what only follows from kube-proxy's rules, if the ports that it concerns work."""
    working, all_ports = find_working_ports(rows), {row.port for row in rows}
    return [
        each
        for each in findings
        if not (each.assumes_kube_proxy and working and working >= (each.ports or all_ports))
    ]


def rank(finding: Finding) -> tuple[bool, ...]:
    """Return a key that sorts the most basic finding first.  Among equals, the order of the path stays."""
    return (
        finding.check == StepName.EGRESS,  # clients come before egress,
        not finding.symptom & Symptom.NODE_DOWN,  # a dead node before all that fails with it,
        not finding.remedy.words,  # a finding with a remedy before one without,
        finding.grade == "possible",  # a known cause before a symptom or a guess,
        _is_only_about_nodes(finding),  # and the Service's fault before a node's
    )


def find_cause(step: Finding, findings: Sequence[Finding]) -> Finding:
    """Return the most basic of the cluster's findings that can explain a failed step, or else the step.

    If that finding is only a guess, and not about a dead node, the result has the step's own text.  The guess
    then replaces the step's list of usual `causes`.
    """
    cause = min((each for each in findings if _can_explain(each, step)), key=rank, default=step)
    if cause is not step and cause.grade == "possible" and not cause.symptom & Symptom.NODE_DOWN:
        text = f"{replace(step, causes=())}; perhaps related: {cause}"
        return Finding(step.severity, text, cause.remedy, grade="possible", check=step.check)
    return cause


def _can_explain(finding: Finding, step: Finding) -> bool:
    """Return whether a finding explains the symptom of a step with an error or a warning (`is_problem`).

    A fault of nodes explains a failed connection only if one of these nodes took part in the connection.
    """
    is_involved = not {*finding.subjects}.isdisjoint((*step.subjects, *step.suspects))
    is_elsewhere = step.check == StepName.CLIENT and _is_only_about_nodes(finding) and not is_involved
    return step.is_problem and finding.can_explain(step) and not is_elsewhere


def _is_only_about_nodes(finding: Finding) -> bool:
    return {each.kind for each in finding.subjects} == {"Node"}
