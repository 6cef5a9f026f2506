"""Applies the verdicts about a VIP (`speaker/ipc/verdicts.py`) to its election.  Does no I/O.

All speakers get the verdicts, so the VIP moves in an ordinary handover, which needs no API server.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from math import inf
from typing import Final

from msgspec.structs import replace

from crier.election.move_causes import MoveCause
from crier.election.ranking import Doubt, Reason
from speaker.dataplane.ownership.state import VipState
from speaker.ipc.messages import Vip
from speaker.ipc.verdicts import FAILS_TESTS, NodeVerdict, VerdictKind

MAX_VERDICTS: Final = 8
"""Largest number of verdicts that are kept about one VIP."""
_DOUBTS: Final = {
    VerdictKind.FAILS: Reason.FAILS_TESTS,
    VerdictKind.RECOVERED: Reason.RECOVERING,
    VerdictKind.MUST_LEAVE: Reason.MUST_LEAVE,
}
_CAUSES: Final = {VerdictKind.FAILS: MoveCause.FAILED_TESTS, VerdictKind.MUST_LEAVE: MoveCause.MISSED_ORDER}
_REASONS_TO_MOVE: Final = {
    VerdictKind.FAILS: FAILS_TESTS,
    VerdictKind.MUST_LEAVE: "its speaker had missed a change in the API",
}


def store(vip: VipState, verdict: NodeVerdict, now: float) -> None:
    others = [(each, until) for each, until in vip.verdicts if each.node != verdict.node]
    vip.verdicts = (*others, (verdict, now + verdict.lifetime))[-MAX_VERDICTS:]


def copy_lasting(vip: VipState, now: float) -> Iterator[NodeVerdict]:
    for verdict, until in vip.verdicts:
        if verdict.kind in (VerdictKind.FAILS, VerdictKind.RECOVERED) and now < until:
            yield replace(verdict, lifetime=int(until - now))


class FailingNodes:
    """An index of the nodes that a verdict about some VIP blames."""

    def __init__(self) -> None:
        self._by_address: dict[str, list[str]] = {}
        self._counts: Counter[str] = Counter()

    @property
    def names(self) -> AbstractSet[str]:
        return self._counts.keys()

    def update(self, vip: VipState) -> None:
        self._counts -= Counter(self._by_address.pop(vip.address, ()))
        if nodes := [each.node for each, _ in vip.verdicts if each.blames_node]:
            self._by_address[vip.address] = nodes
            self._counts.update(nodes)


def update_doubts(vip: VipState, now: float, epoch: float) -> Vip:
    """Return the VIP's entry with the doubts that hold now.  `epoch`: the Unix time at which `now` was 0."""
    avoided = (doubt for doubt in vip.entry.doubts if now < doubt.until - epoch)
    # Testers renew the other verdicts, so only a recovery has a known end.
    tested = (
        Doubt(
            each.node,
            _DOUBTS[each.kind],
            float(round(epoch + until)) if each.kind is VerdictKind.RECOVERED else 0.0,
        )
        for each, until in vip.verdicts
        if each.kind in _DOUBTS
    )
    return replace(vip.entry, doubts=(*avoided, *tested))


def find_next_expiry(vip: VipState, epoch: float) -> float:
    """Return the time at which one of the VIP's verdicts or avoided nodes expires."""
    avoided = (doubt.until - epoch for doubt in vip.entry.doubts if doubt.reason == Reason.AVOIDED)
    return min((*(until for _, until in vip.verdicts), *avoided), default=inf)


def find_cause(vip: VipState) -> MoveCause | None:
    """Return the cause if a verdict takes the VIP from its owner."""
    verdict = vip.verdict_on_owner
    # MetalLB's election, without tiers, knows no verdicts.
    return _CAUSES.get(verdict.kind) if verdict and verdict.successor and vip.entry.tiers else None


def find_successor(vip: VipState) -> str:
    """Return the node to which a verdict moves the VIP; "" if there is none."""
    verdict = vip.verdict_on_owner
    if verdict is None or not find_cause(vip):
        return ""
    # An owner that has lost the API server may not know that the successor is a candidate.
    is_eligible = verdict.kind is VerdictKind.MUST_LEAVE or verdict.successor in vip.entry.candidates
    return verdict.successor if is_eligible else ""


def explain_move(vip: VipState) -> str:
    """Return why a verdict moves the VIP; "" if none does."""
    verdict = vip.verdict_on_owner
    return f"{verdict.node}: {_REASONS_TO_MOVE[verdict.kind]}" if verdict and find_successor(vip) else ""
