"""Applies the verdicts about a VIP (`speaker/ipc/verdicts.py`) to its election.  Does no I/O.

All speakers get the verdicts, so the VIP moves in an ordinary handover, which needs no API server.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from speaker.dataplane.ownership.state import VipState
from speaker.ipc.messages import Vip
from speaker.ipc.verdicts import FAILS_TESTS, NodeVerdict, Outcome

MAX_VERDICTS: Final = 8
"""Largest number of verdicts that are kept about one VIP."""
_REASONS_TO_MOVE: Final = {
    Outcome.FAILS: FAILS_TESTS,
    Outcome.MUST_LEAVE: "its speaker had missed a change in the API",
}


def store(vip: VipState, verdict: NodeVerdict, now: float) -> None:
    others = [(each, until) for each, until in vip.verdicts if each.node != verdict.node]
    vip.verdicts = (*others, (verdict, now + verdict.lifetime))[-MAX_VERDICTS:]


def rank_candidates(vip: VipState, entry: Vip) -> Vip:
    """Return the entry with the nodes last that must not have the VIP.

    All other nodes form one tier, or a preference could draw the VIP on to a node that nobody has tested.
    """
    verdicts = [each for each, _ in vip.verdicts if each.outcome not in (Outcome.SERVES, Outcome.ORDER)]
    if not verdicts or not entry.tiers:  # MetalLB's election knows no verdicts
        return entry
    unfit = {each.node for each in verdicts if each.outcome in _REASONS_TO_MOVE}
    if (about_owner := vip.verdict_on_owner) and not about_owner.successor:
        unfit.discard(about_owner.node)
    candidates = tuple(sorted(entry.candidates, key=unfit.__contains__))
    fit_count = sum(name not in unfit for name in candidates)
    return replace(entry, candidates=candidates, tiers=(fit_count,), placed_on=entry.placement)


def find_successor(vip: VipState) -> str:
    """Return the node to which a verdict moves the VIP; "" if there is none."""
    verdict = vip.verdict_on_owner
    if verdict is None or verdict.outcome not in _REASONS_TO_MOVE or not vip.entry.tiers:
        return ""
    # An owner that has lost the API server may not know that the successor is a candidate.
    is_eligible = verdict.outcome is Outcome.MUST_LEAVE or verdict.successor in vip.entry.candidates
    return verdict.successor if is_eligible else ""


def explain_move(vip: VipState) -> str:
    """Return why a verdict moves the VIP; "" if none does."""
    verdict = vip.verdict_on_owner
    return f"{verdict.node}: {_REASONS_TO_MOVE[verdict.outcome]}" if verdict and find_successor(vip) else ""
