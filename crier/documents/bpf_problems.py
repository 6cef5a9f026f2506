"""Names the reasons why connection persistence or balancing does not work on a node."""

from __future__ import annotations

from enum import StrEnum, auto
from typing import NamedTuple


class ProblemCode(StrEnum):
    """Selects the remedy.  Speakers report the values in `/status`, so they never change."""

    NO_CAPABILITY = auto()
    NO_LIBBPF = auto()
    OLD_KERNEL = auto()
    VERIFIER_REFUSES = auto()
    KERNEL_REFUSES = auto()
    NOT_ATTACHED = auto()
    BEHIND_OTHER_PROGRAM = auto()
    NOT_REACHED = auto()
    NO_EGRESS_HOOK = auto()
    NO_GOSSIP = auto()
    NOT_TESTED = auto()
    SILENT_PEERS = auto()
    TABLE_FULL = auto()
    OTHER = auto()


class BpfProblem(NamedTuple):
    """A reason, for programs and for people."""

    code: str
    text: str
    silent: tuple[str, ...] = ()
    """With `SILENT_PEERS`: the nodes that do not reply."""
