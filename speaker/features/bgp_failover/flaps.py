"""Finds the nodes that keep failing.  Does no I/O.

Each failure makes all other nodes announce a new MED, so a router with route flap damping (RFC 2439) would
soon suppress the healthy nodes' routes.  The other speakers count a node's failures, because the node itself
does not notice a freeze, and forgets a reboot.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from crier.ops.hold_down import HoldDown
from speaker.features.bgp_failover.participants import Speaker, State


class Flaps:
    """The recent failures of the other nodes, and this speaker's own losses of the majority."""

    def __init__(self) -> None:
        self._nodes: dict[str, HoldDown] = {}
        self._isolation = HoldDown()
        self._had_majority = False

    def update(self, speakers: Mapping[str, Speaker], newly_failed: Iterable[str], now: float) -> None:
        """Count the new failures, and end the hold-downs whose time is over."""
        reached = sum(each.is_working and not each.in_hiccup for each in speakers.values())
        has_majority = 2 * (reached + 1) > len(speakers) + 1
        if has_majority:
            self._isolation.record_success(now)
            self._nodes = {name: each for name, each in self._nodes.items() if name in speakers}
            for name in speakers.keys() & newly_failed:
                self._nodes.setdefault(name, HoldDown()).record_failure(now)
            for name, hold_down in self._nodes.items():
                # A hold-down also ends on time if the speaker has stopped meanwhile.
                if speakers[name].state is State.RUNNING or now >= hold_down.ends_at:
                    hold_down.record_success(now)
        elif self._had_majority:
            self._isolation.record_failure(now)
            self._nodes = {}  # the fault may be this node's own
        self._had_majority = has_majority

    @property
    def flapping_nodes(self) -> list[str]:
        return sorted(name for name, each in self._nodes.items() if each.is_flapping)

    @property
    def is_often_isolated(self) -> bool:
        """True if this speaker keeps losing the majority, and so cannot tell which node flaps."""
        return self._isolation.is_flapping

    def next_deadline(self) -> float:
        """Return the time at which the next hold-down ends."""
        return min(each.ends_at for each in (self._isolation, *self._nodes.values()))
