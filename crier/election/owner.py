"""Finds the node that should have a VIP, among its candidates.  Speakers and the command `crier` use it.

`speaker/dataplane/ownership/decision.py` decides how the VIP gets there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Protocol


class _Judgement(Protocol):
    @property
    def verdict(self) -> bool | None:
        """True if the node can serve, False if it cannot, and None if that is not known yet."""


class Nodes(Protocol):
    """The state of the nodes in the network `network_id`.  See `speaker.ipc.availability.Availability`."""

    def works(self, node: str, network_id: int) -> bool: ...

    def can_respond(self, node: str, network_id: int) -> bool: ...

    def judge(self, node: str, network_id: int) -> _Judgement: ...


def find_owner(
    nodes: Nodes,
    candidates: Sequence[str],
    network_id: int = 0,
    tiers: Sequence[int] = (),
    present: str | None = None,
    *,
    moves: bool = False,
) -> str | None:
    """Return the node that should have a VIP; None if no candidate can answer for it.

    `candidates`, `network_id`, `tiers`: see `Vip`.  `present`: the node in the VIP's record, or None if
    there is no record.  It keeps the VIP, unless it cannot serve it, or a node of a better tier can.
    `moves`: True if the first candidate shall replace it, provided that both are in one tier.
    """
    holder = present if present and nodes.works(present, network_id) else None
    # Without a record, a node may have the VIP although its speaker does not run.
    can_get = nodes.works if present is None else nodes.can_respond
    if not tiers:  # MetalLB's speakers know none of the tests, and all must elect the same node
        return next((name for name in candidates if name == holder or can_get(name, network_id)), None)
    for tier in split(candidates, tiers):
        if holder and holder in tier and nodes.judge(holder, network_id).verdict is not False:
            first = tier[:1] if moves and tier[0] == candidates[0] else ()
            return _find_serving(nodes, first, network_id, nodes.can_respond) or holder
        if found := _find_serving(nodes, tier, network_id, can_get):
            return found
    # No node is known to serve it, so a move would end connections for nothing.
    return holder if holder and holder in candidates else find_speaker(nodes, candidates, network_id)


def _find_serving(
    nodes: Nodes, names: Iterable[str], network_id: int, can_get: Callable[[str, int], bool]
) -> str | None:
    for name in names:
        if can_get(name, network_id) and nodes.judge(name, network_id).verdict:
            return name
    return None


def find_speaker(nodes: Nodes, candidates: Iterable[str], network_id: int) -> str | None:
    """Return the first candidate whose speaker can answer, if possible one whose node can serve.

    A test can be wrong, so a node that has failed it is still better than none.
    """
    first: dict[bool | None, str] = {}
    for name in candidates:
        if nodes.can_respond(name, network_id):
            verdict = nodes.judge(name, network_id).verdict
            if verdict:
                return name
            first.setdefault(verdict, name)
    return first.get(None) or first.get(False)


def split(candidates: Sequence[str], tiers: Sequence[int]) -> Iterator[Sequence[str]]:
    """Yield the groups of equally preferred candidates.  See `Vip.tiers`."""
    start = 0
    for size in (*tiers, len(candidates)):
        if tier := candidates[start : start + size]:
            yield tier
        start += size
