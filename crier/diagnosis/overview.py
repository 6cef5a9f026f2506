"""Summarises a cluster for `crier status` and the status page: its problems, nodes, pools and VIPs.

`overview` runs all checks on the state that was read, and keeps the findings that are causes, not effects. A
VIP's owner is the node that has it in layer 2.

`-o json` prints these dataclasses, and their field docstrings are the text of docs/reference/json.md.  New
fields may be added, but no field may be removed or get another meaning.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from crier.diagnosis.checks.hosts import UNASKED_CHECK, UNASKED_NOTE
from crier.diagnosis.checks.programs import explain_total_silence
from crier.diagnosis.checks.survey import Survey
from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.finding import Finding
from crier.diagnosis.history import Move, list_moves
from crier.diagnosis.incidents import IncidentLine, Outage, describe_incidents, list_outages
from crier.diagnosis.lines import (
    ControllerLine,
    NodeLine,
    PoolLine,
    VersionLine,
    controller_line,
    count_versions,
)
from crier.diagnosis.message import Message
from crier.diagnosis.scales import STATUS_OF_SEVERITY, StatusSeverity
from crier.diagnosis.transitions import list_changing_services
from crier.diagnosis.vips import VipLine
from crier.inspect.cluster import ClusterState
from crier.kube.model.timestamps import format_time
from crier.ops.remedies import Remedy
from crier.ops.text import short_list

MAX_MOVES: Final = 1000
"""Largest number of moves in an overview."""


@dataclass(frozen=True, slots=True)
class Problem:
    """The result of a check (a `Finding`), in the form that the JSON of `crier status` has."""

    severity: StatusSeverity
    """An `error` makes the exit status 1.  `info` is a hint, and no problem."""
    about: str
    """What is affected, such as nodes or an address; otherwise the check's name."""
    text: Message
    """What is wrong, with the evidence."""
    remedy: str = ""
    """What to do; "" if nothing needs to be done."""
    addresses: tuple[str, ...] = ()
    """The VIPs that it affects."""
    check: str = ""
    """Name of the check in `crier doctor`."""
    command: str = ""
    """The shell command with which `remedy` ends, ready to paste; "" if there is none."""
    grade: str = ""
    """How sure the cause is: `seen` (observed), `follows` (from the configuration) or `possible`."""

    @classmethod
    def from_finding(cls, finding: Finding) -> Problem:
        addresses, remedy = finding.subject_names("Address"), finding.remedy
        return cls(
            severity=STATUS_OF_SEVERITY[finding.severity],
            about=finding.about or finding.check,
            text=Message(finding.text, (finding.evidence, *_list_effects(finding)), finding.causes),
            remedy=str(remedy),
            addresses=addresses,
            check=finding.check,
            command=remedy.command,
            grade=finding.shown_grade,
        )

    def __str__(self) -> str:
        return str(self.message)

    @property
    def message(self) -> Message:
        """The problem for people.  A heading that is only the check's name is left out."""
        return self.text.with_heading("" if self.about == self.check else self.about)

    @property
    def fix(self) -> Remedy:
        return Remedy.from_json_fields(self.remedy, self.command)


def _list_effects(cause: Finding) -> Iterator[str]:
    """Yield what a cause affects.  It has collected the subjects of its effects, which are not shown."""
    if cause.subject_names("Program"):
        if cause.subject_names("Node"):
            yield "the controller runs there, and does not answer"
        if services := short_list(cause.subject_names("Service")):
            yield f"it affects {services}" if cause.subject_names("Node") else f"no address for {services}"
    if cause.explains and len(addresses := cause.subject_names("Address")) > 1:
        yield f"it affects {len(addresses)} addresses"


@dataclass(frozen=True, slots=True)
class Overview:
    """The state of a cluster at one moment, as `crier status` and the status page show it."""

    at: str
    """Time at which the cluster was read, as text (RFC 3339)."""
    namespace: str
    """The namespace in which Crier runs."""
    nodes: tuple[NodeLine, ...]
    """Each node that the API server or gossip knows."""
    pools: tuple[PoolLine, ...]
    """The IPAddressPools."""
    vips: tuple[VipLine, ...]
    """Each address of a Service that Crier serves."""
    controllers: tuple[ControllerLine, ...]
    """The pods of the controller."""
    moves: tuple[Move, ...]
    """The last changes of the nodes that announce Services, the newest first."""
    outages: tuple[Outage, ...] = field(default=(), kw_only=True)
    """The times in which no node served a Service, or none is known to have, the newest last."""
    incidents: tuple[IncidentLine, ...] = field(default=(), kw_only=True)
    """The record of incidents, the newest first."""
    problems: tuple[Problem, ...]
    """One entry for each cause, the most important first."""
    versions: tuple[VersionLine, ...] = ()
    """The versions that run, the newest first.  There are several during an update."""
    unchecked: tuple[str, ...] = ()
    """The checks that could not run, or not for all their subjects."""

    @property
    def healthy(self) -> bool:
        return not any(problem.severity == "error" for problem in self.problems)

    @property
    def unasked_note(self) -> str:
        """A sentence about the speakers that were not asked; "" if all were."""
        return UNASKED_NOTE if UNASKED_CHECK in self.unchecked else ""

    @property
    def untested_warning(self) -> str:
        """A sentence about what no check can show, for VIPs that are not in layer 2; otherwise ""."""
        if any(vip.is_announced_elsewhere for vip in self.vips):
            return "Not tested: the addresses that another program announces."
        is_routed = any(vip.is_bgp_only for vip in self.vips)
        return "Not tested: whether the routers accept the routes." if is_routed else ""


def overview(cluster: ClusterState) -> Overview:
    """Run all checks, and return the summary."""
    # A `Survey` computes the table rows of nodes, pools and VIPs, which the checks use, too.
    survey = Survey(cluster, list_changing_services(cluster.read_part))
    silence = list(explain_total_silence(survey))
    findings = silence + [each for each in diagnose(survey) if each.severity != "ok" and not each.is_effect]
    owners = {service: vip.owner for vip in survey.vips for service in vip.services}
    served = {key: each for key, each in cluster.read_part.services.items() if cluster.serves(each)}
    controllers = tuple(map(controller_line, cluster.controllers))
    return Overview(
        at=format_time(cluster.read_at),
        namespace=cluster.namespace,
        nodes=survey.nodes,
        pools=survey.pools,
        vips=survey.vips,
        controllers=controllers,
        moves=list_moves(cluster.read_part.services.values(), cluster.events, owners, cluster.read_at)[
            :MAX_MOVES
        ],
        outages=list_outages(cluster.incidents, served),
        incidents=describe_incidents(cluster.incidents),
        problems=tuple(
            Problem.from_finding(each.for_all_subjects()) for each in findings if each.severity != "skipped"
        ),
        versions=count_versions(survey.nodes, controllers),
        unchecked=tuple(dict.fromkeys(each.check for each in findings if each.severity == "skipped")),
    )
