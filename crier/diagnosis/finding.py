"""The one type for all that a check finds."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from enum import Flag, auto
from typing import Literal, NamedTuple, TypeAlias

from crier.ops.remedies import Remedy
from crier.ops.text import some

Severity: TypeAlias = Literal["error", "warning", "hint", "note", "skipped", "ok"]
"""Errors and warnings are problems.  A hint says what could be better, and a note needs no action."""
State: TypeAlias = Literal["ok", "warn", "fail", "skipped"]
"""The severity in `crier doctor`, `why` and `verify`."""
Grade: TypeAlias = Literal["seen", "follows", "possible"]
"""How well the cause is known.  This decides what a finding may say.

- `seen`: a speaker or the API has observed the cause itself.  The finding names the cause, and the fix.
- `follows`: the configuration proves the cause.  The finding says the same.
- `possible`: only a symptom was observed.  The text is the symptom, with `tested_from`, `ruled_out` and
  `causes`.  The remedy is the one command that tells the causes apart, and it changes nothing.
"""
Kind: TypeAlias = Literal["Service", "Address", "Node", "BGPPeer", "Program"]


class Subject(NamedTuple):
    kind: Kind
    name: str


def named(kind: Kind, *names: str) -> tuple[Subject, ...]:
    return tuple(Subject(kind, name) for name in names)


class Symptom(Flag):
    """The visible effect of a fault.  Another check can know the cause."""

    NONE = 0
    NO_ADDRESS = auto()
    SPLIT = auto()
    """Speakers do not agree who is there, or who has an address."""
    SILENCE = auto()
    """A node does not answer other nodes, the API server or a router."""
    DOWN = auto()
    """A node answers nobody at all."""
    SECOND_NODE = auto()
    """A node answers for an address although its speaker does not."""
    OTHER_HOST = auto()
    """A host that is no node answers for an address."""
    NO_ANSWER = auto()
    """ARP or NDP queries get no answer."""
    NO_ROUTE = auto()
    NO_PORT = auto()
    """The address reaches its node, which does not accept the connection."""
    NO_POD = auto()
    """Pods do not answer the node."""
    CLIENTS = auto()
    """Clients fail although the nodes' own tests succeed."""
    UNREACHABLE = NO_ANSWER | NO_PORT | NO_POD | CLIENTS


@dataclass(frozen=True, slots=True)
class Finding:
    """A result of a check.  Its texts are for people: no code depends on their words."""

    severity: Severity
    text: str
    remedy: Remedy = Remedy()
    subjects: tuple[Subject, ...] = ()
    """All that it concerns, however many the text names."""
    _: KW_ONLY
    grade: Grade = "possible"
    """Each finding names it, unless it is `ok` or `skipped`."""
    about: str = ""
    """The words before the text, such as `node-1, node-2`."""
    evidence: str = ""
    """Further observations."""
    tested_from: tuple[str, ...] = ()
    """The hosts that have observed the symptom, unless the text names them."""
    ruled_out: tuple[str, ...] = ()
    causes: tuple[str, ...] = ()
    """The usual causes of the symptom that are not ruled out.  Only for the grade `possible`."""
    check: str = ""
    """The name in `crier doctor`.  Scripts use it, so it does not change between versions."""
    symptom: Symptom = Symptom.NONE
    suspects: tuple[Subject, ...] = ()
    """Where the cause of the symptom can be, besides the subjects."""
    explains: Symptom = Symptom.NONE
    """The symptoms that this fault causes at its subjects."""
    scope: frozenset[str] | None = None
    """The only addresses that a fault of nodes concerns, such as those of one pool; None for all."""
    is_effect: bool = False
    """True if another finding has the cause."""
    remedies: Mapping[Subject, Remedy] = field(default_factory=dict, compare=False)
    """The remedy for each subject, if `remedy` is only that for the first one."""

    def __str__(self) -> str:
        return f"{self.about}: {self.details}" if self.about else self.details

    @property
    def details(self) -> str:
        return "; ".join(filter(None, (self.text, self.background)))

    @property
    def background(self) -> str:
        """All that is known besides the text."""
        parts = [self.evidence] if self.evidence else []
        if self.tested_from:
            parts.append(f"tested from {some(self.tested_from)}")
        if self.ruled_out:
            parts.append(f"ruled out: {', '.join(self.ruled_out)}")
        if self.causes:
            parts.append(f"possible causes: {', or '.join(self.causes)}")
        return "; ".join(parts)

    @property
    def shown_grade(self) -> Grade | Literal[""]:
        """The grade in JSON documents; "" if nothing was found."""
        return "" if self.severity in ("ok", "skipped") else self.grade

    @property
    def is_problem(self) -> bool:
        return self.severity in ("error", "warning")

    @property
    def state(self) -> State:
        states: dict[Severity, State] = {
            "error": "fail",
            "warning": "warn",
            "hint": "warn",
            "skipped": "skipped",
        }
        return states.get(self.severity, "ok")

    def narrow(self, subjects: Container[Subject]) -> Finding:
        """Return the finding with the remedy for one of these subjects."""
        own = (remedy for subject, remedy in self.remedies.items() if subject in subjects)
        return replace(self, remedy=next(own, self.remedy))

    def focus(self, subjects: Container[Subject]) -> Finding:
        """Return the finding as if `join` had got only these subjects."""
        own = some(subject.name for subject in self.remedies if subject in subjects)
        return replace(self.narrow(subjects), about=own or self.about)

    def names(self, kind: Kind) -> tuple[str, ...]:
        return tuple(subject.name for subject in self.subjects if subject.kind == kind)


def step(
    check: str, severity: Severity, text: str, remedy: Remedy = Remedy(), *, grade: Grade = "possible"
) -> Finding:
    """Return a result without subjects."""
    return Finding(severity, text, remedy, check=check, grade=grade)


def join(kind: Kind, findings: Iterable[tuple[str, Finding]]) -> Iterator[Finding]:
    """Make one finding of those that are equal but for their remedies.

    Each comes with the name of its subject.  If the grade or the evidence differs, they stay apart, so that
    nothing is said about one subject that was only observed at another.
    """
    groups: dict[Finding, dict[Subject, Remedy]] = {}
    for name, finding in findings:
        remedies = groups.setdefault(replace(finding, remedy=Remedy()), {})
        remedies[Subject(kind, name)] = finding.remedy
    for common, remedies in groups.items():
        yield replace(
            common,
            about=some(subject.name for subject in remedies),
            subjects=tuple(remedies),
            remedy=next(iter(remedies.values())),
            remedies=remedies,
        )
