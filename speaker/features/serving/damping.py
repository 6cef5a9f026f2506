"""Limits the moves of a VIP whose Service may itself be at fault, as under a flood.  Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import Struct, field

from speaker.features.serving.cases import MoveLimits
from speaker.ipc.verdicts import NodeVerdict

MAX_MOVES: Final = 3
PERIOD: Final = 600
"""In so many seconds, failed tests move a VIP at most `MAX_MOVES` times, and to no node where it failed."""


class _Failure(Struct):
    """The failure of a VIP on one node, until the node's recovery."""

    node: str
    last_seen_at: float
    moved_at: dict[str, float] = field(default_factory=dict)
    """By successor."""


class RecentFailures:
    """Remembers which VIPs have failed lately.  Each speaker does, as a move changes the testers."""

    def __init__(self) -> None:
        self._present: dict[tuple[str, str], _Failure] = {}
        self._by_address: dict[str, list[_Failure]] = {}

    def update(self, verdicts: Mapping[tuple[str, str], NodeVerdict], now: float) -> None:
        """Apply the present verdicts about failures, by node and address."""
        self._present = {key: self._present.get(key) or self._add(*key, now) for key in verdicts}
        for key, failure in self._present.items():
            failure.last_seen_at = now
            if successor := verdicts[key].successor:
                failure.moved_at.setdefault(successor, now)
        self._by_address = {
            address: kept
            for address, failures in self._by_address.items()
            if (kept := [each for each in failures if now < each.last_seen_at + PERIOD])
        }

    def _add(self, node: str, address: str, now: float) -> _Failure:
        self._by_address.setdefault(address, []).append(failure := _Failure(node, now))
        return failure

    def find_limits(self, address: str, now: float) -> MoveLimits:
        recent = [each for each in self._by_address.get(address, ()) if now < each.last_seen_at + PERIOD]
        moves = sum(now < at + PERIOD for each in recent for at in each.moved_at.values())
        return MoveLimits(frozenset(each.node for each in recent), may_move=moves < MAX_MOVES)
