"""Decides when a layer 2 VIP that should leave its node does so.  `crier/election/moves.py` has the reasons.

`placement.py` calls `find_due_move` after each change of the Service, its pods or its speaker's report.  A
move must reset no connection, so it needs one of two kinds of evidence:

- The VIP is *unused*: its address is new, and no node has ever announced it.  Such a VIP goes to its first
  pod, which saves its packets a hop.  Later it does not follow its pods, because a move can break sessions.
- The speaker on the VIP's node reports why it should move, and to which node that is safe.  It has tested
  that node, and either the two nodes can keep open connections alive, or the VIP is *idle*: it has none.

Services that share an address move together, so this module sees them as one, under the name of the first.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from allocator.placement.endpoint_index import PodNodes
from allocator.timers import ServiceTimers
from crier.election.move_causes import MoveCause

UNUSED_GRACE_PERIOD: Final = 1.0
"""Seconds for which a VIP still counts as unused after its first pod is ready, unless a node announces it."""
IDLE_REPORT_LIFETIME: Final = 0.25
"""Seconds for which a report that a VIP is idle counts.  Then a client may have opened a connection."""


class VipState(NamedTuple):
    """What the controller knows about a VIP at one moment."""

    pods: PodNodes
    placed_on: str
    """The node in the annotation `crier.dev/node`."""
    reason: MoveCause | None
    """Why the VIP should go to `safe_target`; None if it should stay."""
    avoided: Mapping[str, float]
    """The nodes on which the Service has failed, each with the Unix time from which it may go there again."""
    is_announced: bool
    """True if the Service has a ServiceL2Status."""
    safe_target: str
    """The node to which `placed_on` can hand the VIP over without a reset, as its speaker reports; or ""."""
    idle_at: str = ""
    """If the handover is safe only because the VIP is idle: the time of that report.  The speaker's clock may
    be wrong, so it only shows whether the report is new."""


class DueMove(NamedTuple):
    """A VIP's move to `node` that should happen now."""

    node: str
    valid_until: float = inf
    """Unix time from which the move might reset a connection."""
    reason: MoveCause | None = None
    """Set if the VIP may have connections, so that the move relies on the speaker's report."""
    is_undo: bool = False
    """Set by `placement.py` if the VIP returns to `node`, because its clients get no replies where it is."""


@dataclass(slots=True)
class _History:
    """Until when a VIP can move without a reset."""

    unused_until: float = -inf
    """Unix time until which the VIP cannot have connections; infinity while no pod has been ready."""
    idle_at: str = ""
    safe_until: float = inf
    """Unix time until which the speaker's last report counts."""
    timer: float = inf
    """Unix time at which the Service's timer expires."""


class MoveTiming:
    """Says when the VIP of each Service should move."""

    def __init__(self) -> None:
        self._histories: dict[str, _History] = {}
        self.timers = ServiceTimers()

    def take_expired(self, now: float) -> Iterator[str]:
        """Yield the Services whose target may no longer be avoided."""
        for service in self.timers.take_expired(now):
            if (history := self._histories.get(service)) is not None and history.timer <= now:
                history.timer = inf
                yield service

    def note_new_address(self, service: str) -> None:
        self._histories[service] = _History(unused_until=inf)

    def forget(self, service: str) -> None:
        self._histories.pop(service, None)

    def find_due_move(self, service: str, state: VipState, now: float) -> DueMove | None:
        """Record the present state of a Service.  Return the move that is due, if any."""
        history = self._histories.setdefault(service, _History())
        _update_evidence(history, state, now)
        if now < history.unused_until:
            move = DueMove(state.pods.only_node, history.unused_until)
        else:
            move = DueMove(state.safe_target if state.reason else "", history.safe_until, state.reason)
        if move.node in ("", state.placed_on):
            return None
        due_at = state.avoided.get(move.node, -inf)
        if now >= due_at:
            return move if now < move.valid_until else None
        if due_at < history.timer:
            history.timer = due_at
            self.timers.add(service, due_at)
        return None


def _update_evidence(history: _History, state: VipState, now: float) -> None:
    """Update how long a move is known to reset no connection."""
    if state.idle_at != history.idle_at:
        history.idle_at = state.idle_at
        history.safe_until = now + IDLE_REPORT_LIFETIME if state.idle_at else inf
    if state.is_announced:
        history.unused_until = -inf
    elif state.pods.has_ready_pod:
        history.unused_until = min(history.unused_until, now + UNUSED_GRACE_PERIOD)
