"""Defines the results of the tests of a node, which `speaker/controlplane/node_tests` runs."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from crier.documents.lan_document import LanConnection

MAX_TESTED_NODES: Final = 3
"""Number of targets that are tried for one move."""


class Verdict(StrEnum):
    """The result of a test."""

    PASSED = "passed"
    FAILED = "failed"
    UNTESTED = "untested"
    EXCUSED = "excused"
    """The node has done worse, but a NetworkPolicy could explain that.  A command gets `FAILED` instead."""


class VerdictDocument(msgspec.Struct, frozen=True):
    """A speaker's response to `/why?service=NAMESPACE/NAME&to=NODE&for=verdict`."""

    node: str
    """The node of the speaker, with which it has compared the other one."""
    verdict: Verdict = Verdict.UNTESTED


class Tally(NamedTuple):
    """A number of tries, and how many of them have failed."""

    tries: int = 0
    failures: int = 0

    @classmethod
    def of(cls, result: LanConnection) -> Tally:
        return cls(result.sent, min(max(result.sent - result.accepted, 0), result.sent))

    def plus(self, other: Tally) -> Tally:
        return Tally(self.tries + other.tries, self.failures + other.failures)

    @property
    def successes(self) -> int:
        return self.tries - self.failures

    @property
    def failure_rate(self) -> float:
        return self.failures / self.tries if self.tries else 0.0
