"""Defines `Finding`, the result of every check: what is wrong and where, how sure that is, and the remedy.

The checks in `checks/` yield findings, and the subcommands of `crier` and the status page print them.  One
fault often gives several findings.  If node-1 is down, one check reports just that, with
`explains=NO_ARP_REPLY`.  Another one reports that no host replies for 192.0.2.10, with `symptom=NO_ARP_REPLY`
and node-1 among its `suspects`.  `causes.py` matches these fields, and marks the second finding as an
effect of the first.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from enum import Flag, auto
from typing import Final, Literal, NamedTuple, TypeAlias

from crier.diagnosis.message import Message
from crier.diagnosis.scales import STATE_OF_SEVERITY, Grade, Severity, State
from crier.ops.remedies import Remedy, format_command
from crier.ops.text import short_list

MAX_DESCRIBED: Final = 10
"""Number of nodes in one command."""
Kind: TypeAlias = Literal["Service", "Address", "Node", "BGPPeer", "Program"]
"""The kinds of subjects.  The only `Program` is Crier's controller."""


class Subject(NamedTuple):
    """Something that a finding concerns, such as `Subject("Node", "node-1")`."""

    kind: Kind
    name: str


def make_subjects(kind: Kind, *names: str) -> tuple[Subject, ...]:
    """Return a subject of this kind for each name."""
    return tuple(Subject(kind, name) for name in names)


class Symptom(Flag):
    """The visible effect of a fault.  One check observes it, and another check may know its cause."""

    NONE = 0
    NO_ADDRESS = auto()
    """A Service has got no VIP."""
    SPLIT_BRAIN = auto()
    """Speakers disagree about which speakers run, or about which node owns a VIP."""
    NODE_SILENT = auto()
    """A node does not reply to other nodes, the API server or a router."""
    NODE_DOWN = auto()
    """A node replies to the speakers on no TCP port.  It may still reply to ARP or NDP."""
    SECOND_RESPONDER = auto()
    """A node sends ARP or NDP replies for a VIP, although its speaker does not."""
    ADDRESS_CONFLICT = auto()
    """A host outside the cluster sends ARP or NDP replies for a VIP."""
    NO_ARP_REPLY = auto()
    """ARP requests or neighbor solicitations for a VIP get no reply."""
    NO_ROUTE = auto()
    """No BGP peer has been sent the route to a VIP."""
    PORT_FAILS = auto()
    """Packets for a VIP reach its node, but the node does not accept the connection."""
    PODS_FAIL = auto()
    """The node with a VIP cannot connect to the Service's pods."""
    CLIENTS_FAIL = auto()
    """Clients fail although the nodes' own tests succeed."""
    NO_FORWARDING = auto()
    """The speakers' test connections to VIPs fail through one node, and work through others."""
    POD_SILENT = auto()
    """One of Crier's pods does not reply to the API server."""
    REFUSED = auto()
    """A connection to a VIP or to a pod is refused.  No fault that only loses packets explains that."""
    CUT_OFF = auto()
    """A speaker has concluded from missing ARP or NDP replies that its node cannot serve a LAN."""
    NO_ROUTE_BACK = auto()
    """A client fails to which the main routing table of the serving nodes has no route."""
    VIP_UNREACHABLE = NO_ARP_REPLY | PORT_FAILS | PODS_FAIL | CLIENTS_FAIL
    MISSING_REPLIES = SPLIT_BRAIN | NODE_SILENT | CUT_OFF | NO_ARP_REPLY | CLIENTS_FAIL
    """What packet loss can cause.  It does not explain a port at which all connections fail."""
    NODES_MIXED_UP = SPLIT_BRAIN | NODE_SILENT | SECOND_RESPONDER | VIP_UNREACHABLE | REFUSED
    """All that can happen if two nodes have the same IP or MAC address."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A result of a check.  Its texts are for people: no code depends on their words."""

    severity: Severity
    """`error`, `warning`, `hint` (could be better), `note` (needs no action), `ok` or `skipped`."""
    text: str
    """One short sentence that says what does not work.  Put the rest into `evidence` and `causes`."""
    remedy: Remedy = Remedy()
    subjects: tuple[Subject, ...] = ()
    """Everything that the finding concerns, even if the text names only the first few."""
    _: KW_ONLY
    grade: Grade = "possible"
    """How sure the cause is: `seen` (observed), `follows` (proved by the configuration) or `possible` (only a
    symptom was observed).  Every check sets it, unless the severity is `ok` or `skipped`.
    """
    about: str = ""
    """The heading that is printed before the text, such as `node-1, node-2`."""
    evidence: str = ""
    """Further observations."""
    causes: tuple[str, ...] = ()
    """The usual causes of the symptom that no observation excludes, the likeliest first.  Only for the grade
    `possible`.
    """
    check: str = ""
    """The name of the check, as `crier doctor` prints it.  Scripts use it, so it never changes."""
    symptom: Symptom = Symptom.NONE
    """What was observed, if another finding may know the cause."""
    suspects: tuple[Subject, ...] = ()
    """Where the cause of the symptom can be, besides the subjects.  Each of them needs a cause."""
    main_suspects: tuple[Subject, ...] = ()
    """The nodes of which one with a fault is enough, such as the one that has tested all `suspects`."""
    explains: Symptom = Symptom.NONE
    """The symptoms that this fault causes at its subjects."""
    scope: frozenset[str] | None = None
    """The only VIPs that it concerns, such as those of one pool; None for all VIPs."""
    ports: frozenset[int] | None = None
    """The only ports of a Service that it concerns; None for all ports."""
    assumes_kube_proxy: bool = False
    """True if it follows only from kube-proxy's rules, so that working connections disprove it."""
    is_effect: bool = False
    """True if another finding has the cause, or says the same."""
    cause: Finding | None = field(default=None, compare=False)
    """The finding with the first cause, once `causes.py` has found it."""
    remedies: Mapping[Subject, Remedy] = field(default_factory=dict, compare=False)
    """After `merge_findings`: the remedy for each subject.  `remedy` is that of the first subject."""

    def __str__(self) -> str:
        return str(self.message)

    @property
    def message(self) -> Message:
        details = [self.evidence]
        if self.cause:
            link = "perhaps related" if self.cause.grade == "possible" else "the cause"
            details.append(f"{link}: {self.cause.message.summary}")
        return Message(self.text, details, self.causes).with_heading(self.about)

    @property
    def places(self) -> tuple[Subject, ...]:
        """Everywhere that the cause can be."""
        return (*self.main_suspects, *self.suspects, *self.subjects)

    @property
    def shown_grade(self) -> Grade | Literal[""]:
        """The grade in JSON documents; "" if nothing was found."""
        return "" if self.severity in ("ok", "skipped") else self.grade

    @property
    def is_problem(self) -> bool:
        return self.severity in ("error", "warning")

    @property
    def state(self) -> State:
        """The severity as printed: `fail`, `warn` (also for a hint), `ok` (also a note) or `skipped`."""
        return STATE_OF_SEVERITY[self.severity]

    def can_explain(self, effect: Finding) -> bool:
        """Return whether this fault causes the symptom of `effect`, at all its VIPs and ports.

        Of two findings that would explain each other, neither does.
        """
        if not self.explains & effect.symptom or self.symptom & effect.explains:
            return False
        covers_vips = self.scope is None or self.scope.issuperset(effect.scope or ())
        return covers_vips and (self.ports is None or self.ports.issuperset(effect.ports or ()))

    def with_remedy_for(self, subjects: Container[Subject]) -> Finding:
        """Return a merged finding with the remedy for the first of its subjects that is in `subjects`."""
        matching = (remedy for subject, remedy in self.remedies.items() if subject in subjects)
        return replace(self, remedy=next(matching, self.remedy))

    def restricted_to(self, subjects: Container[Subject]) -> Finding:
        """Return a merged finding whose heading and remedy name only these subjects."""
        matching = short_list(subject.name for subject in self.remedies if subject in subjects)
        return replace(self.with_remedy_for(subjects), about=matching or self.about)

    def for_all_subjects(self) -> Finding:
        """Return a merged finding whose text and remedy do not seem to be about its first subject alone."""
        if len(self.remedies) < 2:
            return self
        names, remedy = [subject.name for subject in self.remedies], self.remedy
        if remedy.command == format_command("kubectl", "describe", "node", names[0]):
            remedy = remedy._replace(
                command=format_command("kubectl", "describe", "node", *names[:MAX_DESCRIBED])
            )
        elif not remedy.node and len({each.command for each in self.remedies.values()}) > 1:
            remedy = remedy._replace(words=f"{remedy.words}; for example for {names[0]}")
        return replace(self, text=re.sub(r"^(it )?(?=(is|has) )", "each ", self.text), remedy=remedy)

    def subject_names(self, kind: Kind) -> tuple[str, ...]:
        """Return the names of the subjects of one kind."""
        return tuple(subject.name for subject in self.subjects if subject.kind == kind)


def step_finding(
    check: str, severity: Severity, text: str, remedy: Remedy = Remedy(), *, grade: Grade = "possible"
) -> Finding:
    """Return a finding without subjects, such as one step of `crier why`.

    `check` is the name under which it is printed.
    """
    return Finding(severity, text, remedy, check=check, grade=grade)


def merge_findings(kind: Kind, findings: Iterable[tuple[str, Finding]]) -> Iterator[Finding]:
    """Merge findings that differ only in their remedies, so that a fault of ten nodes is printed once.

    `findings` are pairs of a subject's name and its finding; all subjects are of the same `kind`.  Findings
    with different grades or evidence stay apart, so nothing is claimed for one subject that was observed at
    another.
    """
    groups: dict[Finding, dict[Subject, Remedy]] = {}
    for name, finding in findings:
        remedies = groups.setdefault(replace(finding, remedy=Remedy()), {})
        remedies[Subject(kind, name)] = finding.remedy
    for finding_without_remedy, remedies in groups.items():
        yield replace(
            finding_without_remedy,
            about=short_list(subject.name for subject in remedies),
            subjects=tuple(remedies),
            remedy=next(iter(remedies.values())),
            remedies=remedies,
        )
