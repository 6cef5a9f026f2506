"""Judges whether a VIP would work as well on another node as on its present one.

Before 192.0.2.10 moves from node-1 to node-2, TCP SYNs for that address go through both nodes.  node-2 must
do as well as node-1 on each port.  What fails through both is the pods' fault, and no node is blamed for it.
The speaker that has the VIP compares, before a handover and when `crier drain` or `crier rebalance` asks.

    SYNs accepted through node-1    through node-2    verdict
    36 of 36                        36 of 36          passed
    36 of 36                        24 of 36          failed: node-2 does not reach one of three pods
    25 of 36                        23 of 36          passed: one of three pods is broken
    0 of 36                         0 of 36           untested
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from crier.inspect.lan_document import SYNS, LanConnection
from crier.kube.model.endpoints import EndpointSlice, find_usable_endpoints
from crier.kube.model.service import Service

SYNS_PER_POD: Final = 12
"""kube-proxy chooses pods at random.  With so many SYNs for each, it misses a pod once in 160,000 tests."""
MAX_SYNS: Final = 60
"""Largest number of SYNs for one port.  These still find a node that fails a tenth of the pods."""
MAX_TESTED_PORTS: Final = 32
"""Largest number of pairs of address and port in one test."""
MAX_TESTED_NODES: Final = 3
"""Number of targets that are tried for one move."""
TEST_TOLERANCE: Final = 1.5
"""Standard deviations by which a target may seem worse.  This is low, because a failed test is repeated."""


class Verdict(StrEnum):
    """The result of a test."""

    PASSED = "passed"
    FAILED = "failed"
    UNTESTED = "untested"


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

    def is_worse_than(self, other: Tally, tolerance: float) -> bool:
        """Return whether the failure rate exceeds the other's by more than so many standard deviations.

        If the other has no failure, a single one is worse.
        """
        rate = other.failure_rate
        variance = rate * (1 - rate) * (1 / max(self.tries, 1) + 1 / max(other.tries, 1))
        return self.failure_rate > rate + tolerance * math.sqrt(variance)


def is_testable(service: Service) -> bool:
    """Return whether the Service has a TCP port, and no loadBalancerSourceRanges that could block a node."""
    return bool(service.tcp_ports) and not service.has_source_ranges


def count_syns(slices: Iterable[EndpointSlice]) -> int:
    """Return the number of SYNs for each port with which a test reaches the pods of a Service."""
    pods = len(list(find_usable_endpoints(slices)))
    return min(SYNS_PER_POD * pods, MAX_SYNS) if pods > 1 else SYNS


def list_worse_ports(
    through_target: Collection[LanConnection], through_present: Iterable[LanConnection]
) -> list[LanConnection]:
    """Return the target's results that are worse.  Where the present node is untested, assume it works."""
    present = {(each.address, each.port): each for each in through_present}
    replying = {each.address for each in through_target if each.accepted or each.refused}

    def is_worse(result: LanConnection) -> bool:
        reference = present.get((result.address, result.port), LanConnection("", result.address, result.port))
        # Even a closed port sends a reset.  If none arrives, something drops all packets of this address.
        is_filtered = reference.refused > 0 and result.address not in replying
        return is_filtered or Tally.of(result).is_worse_than(Tally.of(reference), TEST_TOLERANCE)

    return [each for each in through_target if each.sent and is_worse(each)]


def judge(through_target: Collection[LanConnection], through_present: Iterable[LanConnection]) -> Verdict:
    if list_worse_ports(through_target, through_present):
        return Verdict.FAILED
    return Verdict.PASSED if any(each.accepted for each in through_target) else Verdict.UNTESTED
