"""Decides whether an outage of this speaker was one of the whole network.  Does no I/O.

It was if most nodes say that they were cut off at the same time, and for as long.  Otherwise only this node
was cut off, which the others report.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from math import inf
from typing import Final

from msgspec import Struct, field

from crier.kube.model.incidents import Cause, Incident, Kind

ROLL_CALL_TIME: Final = 3.0
"""Seconds after the loss of all peers within which the roll call says that this speaker is cut off."""
MAX_LATENESS: Final = 5.0
"""Seconds by which another node's outage may seem to have begun later."""


class Outage(Struct):
    """A time in which this speaker has not heard most of the others."""

    begin: float
    is_begin_unknown: bool
    peers: AbstractSet[str]
    """The nodes that were alive until then."""
    end: float = inf
    was_cut_off: bool = False
    """True if the roll call has confirmed it."""
    lost: set[str] = field(default_factory=set)
    """The nodes that it has not heard."""
    shared: dict[str, float] = field(default_factory=dict)
    """The nodes that say that they were cut off since then, too, with the seconds."""
    paused: set[str] = field(default_factory=set)
    """These prove no outage, because their own pause explains that they were not heard."""

    def note_interruption(self, name: str, cause: Cause, seconds: float, now: float) -> None:
        """Note a node's pause or outage, which has ended by now."""
        latest_begin = now - seconds
        if latest_begin >= self.end:
            return
        lateness = latest_begin - self.begin
        if cause == Cause.PAUSE:
            self.paused.add(name)
        elif name in self.peers and name not in self.shared and lateness <= MAX_LATENESS:
            self.is_begin_unknown |= lateness > ROLL_CALL_TIME  # this node was cut off first
            self.shared[name] = seconds

    def make_incident(self, me: str) -> Incident | None:
        """Return the outage of the network, if enough nodes have confirmed it."""
        shortest = self.shared.get(me, inf) - ROLL_CALL_TIME  # else this node's own fault has lasted
        hit = {name for name, seconds in self.shared.items() if seconds >= shortest} - self.paused
        if me not in hit or 2 * len(hit) <= len(self.peers) or hit.isdisjoint(self.lost):
            return None
        return Incident(
            kind=Kind.NETWORK,
            begin=self.begin,
            is_begin_unknown=self.is_begin_unknown,
            end=self.end,
            nodes=dict.fromkeys(sorted(hit), self.end),
        )
