"""Decides when a layer 2 VIP that should leave its node does so.  `crier/election/moves.py` has the reasons.

`placement.py` calls `find_due_move` after each change of the Service, its pods or its speaker's report.  A
move must reset no connection, so it needs one of two kinds of evidence:

- The VIP is *unused*: its address is new, and no node has ever announced it.  Such a VIP goes to its pods at
  once, if possible before they are ready.
- The speaker on the VIP's node reports why it should move, and to which node that is safe.  It has tested
  that node, and either the two nodes can keep open connections alive, or the VIP is *idle*: it has none.

An *urgent* move, away from a cordoned node or a terminating pod, happens as soon as it is reported.  A VIP
that only follows its pods must not bounce, so all ready pods must first have been on the target for a while:

    5 s      the Service has one pod, which was rescheduled
    30 s     it has replicas, which may be on one node only during a rolling update
    10 min   the VIP has already moved among replicas, so their readiness may flap: the *hold-down*

Services that share an address move together, so this module sees them as one, under the name of the first.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from allocator.timers import ServiceTimers
from crier.election.moves import MoveReason
from crier.election.pod_nodes import PodNodes

SINGLE_POD_DELAY: Final = 5.0
"""Seconds for which a Service's only pod must be the only ready one before the VIP follows it."""
REPLICAS_DELAY: Final = 30.0
"""Replaces `SINGLE_POD_DELAY` if the Service has further pods, or has just had them."""
HOLD_DOWN_DELAY: Final = 600.0
"""Replaces `REPLICAS_DELAY` once the VIP has moved among replicas.  It is longer than the five minutes for
which a crashing container waits (CrashLoopBackOff).  Pods that stay on one node so long end the hold-down."""
MAX_SURGE_TIME: Final = 10.0
"""Seconds for which a rolling update of a single pod may have ready pods on two nodes.  If that lasts longer,
the Service has replicas."""
UNUSED_GRACE_PERIOD: Final = 1.0
"""Seconds for which a VIP still counts as unused after its first pod is ready, unless a node announces it."""
IDLE_REPORT_LIFETIME: Final = 0.25
"""Seconds for which a report that a VIP is idle counts.  Then a client may have opened a connection."""


class VipState(NamedTuple):
    """What the controller knows about a VIP at one moment."""

    pods: PodNodes
    """Its `ready_node` has all ready pods, or is "" if no single node does.  `expected_node` is the same, but
    counts the unready pods while none is ready."""
    placed_on: str
    """The node in the annotation `crier.dev/node`."""
    reason: MoveReason
    """Why the VIP should go to `safe_target`, if there is one."""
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
    reason: MoveReason | None = None
    """Set if the VIP may have connections, so that the move relies on the speaker's report."""
    is_undo: bool = False
    """Set by `placement.py` if the VIP returns to `node`, because its clients get no replies where it is."""


@dataclass(slots=True)
class _History:
    """Where the ready pods of a Service have been."""

    pod_node: str | None = None
    """The node of all ready pods; "" if they are on several nodes; None if none has been ready yet."""
    since: float = 0.0
    """Unix time at which `pod_node` last changed."""
    min_delay: float = SINGLE_POD_DELAY
    """The shortest of the three delays that may apply to the next move, given what has happened before."""
    unused_until: float = -inf
    """Unix time until which the VIP cannot have connections; infinity while no pod has been ready."""
    idle_at: str = ""
    safe_until: float = inf
    """Unix time until which the speaker's last report counts."""
    timer: float = inf
    """Unix time at which the Service's timer expires."""


class MoveTiming:
    """Remembers where the pods of each Service have been, and says when its VIP should move."""

    def __init__(self) -> None:
        self._histories: dict[str, _History] = {}
        self.timers = ServiceTimers()

    def take_expired(self, now: float) -> Iterator[str]:
        """Yield the Services whose delay may be over."""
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
        _update_pod_node(history, state.pods, now)
        move = _find_wanted_move(history, state, now)
        if move is None or move.node in ("", state.placed_on):
            return None
        only_follows_pods = move.reason is not None and not move.reason.is_urgent
        due_at = history.since + _find_delay(history, state.pods) if only_follows_pods else now
        due_at = max(due_at, state.avoided.get(move.node, -inf))
        if now >= due_at:
            return move if now < move.valid_until else None
        if due_at < history.timer:
            history.timer = due_at
            self.timers.add(service, due_at)
        return None

    def note_move_to_pods(self, service: str, pods: PodNodes) -> None:
        """Record that a VIP in use has followed its pods.  If it has replicas, hold it down."""
        history = self._histories[service]
        if _find_delay(history, pods) > SINGLE_POD_DELAY:
            history.min_delay = HOLD_DOWN_DELAY


def _find_wanted_move(history: _History, state: VipState, now: float) -> DueMove | None:
    """Return where the VIP should be, regardless of delays.  The node is "" if there is no target."""
    if now < history.unused_until:
        return DueMove(state.pods.expected_node, history.unused_until)
    if state.reason is MoveReason.PODS and state.safe_target != state.pods.ready_node:
        return None  # the delay counts from when the controller sees all ready pods on the target
    return DueMove(state.safe_target, history.safe_until, state.reason)


def _find_delay(history: _History, pods: PodNodes) -> float:
    return max(history.min_delay, REPLICAS_DELAY if pods.has_replicas else SINGLE_POD_DELAY)


def _update_evidence(history: _History, state: VipState, now: float) -> None:
    """Update how long a move is known to reset no connection."""
    pods = state.pods
    if state.idle_at != history.idle_at:
        history.idle_at = state.idle_at
        history.safe_until = now + IDLE_REPORT_LIFETIME if state.idle_at else inf
    if state.is_announced:
        history.unused_until = -inf
    elif pods.ready:
        history.unused_until = min(history.unused_until, now + UNUSED_GRACE_PERIOD)


def _update_pod_node(history: _History, pods: PodNodes, now: float) -> None:
    """Restart the delay if the ready pods have moved, and choose its minimum."""
    if not pods.ready or pods.ready_node == history.pod_node:
        return  # while no pod is ready, the delay goes on, so a VIP also reaches a pod whose probe flaps
    duration = now - history.since
    # The ready pods have been on several nodes for longer than a rolling update of one pod takes.
    if history.pod_node == "" and duration > MAX_SURGE_TIME:
        history.min_delay = max(history.min_delay, REPLICAS_DELAY)
    elif history.pod_node and duration >= HOLD_DOWN_DELAY:
        history.min_delay = SINGLE_POD_DELAY  # the pods have stayed on one node, which ends the hold-down
    history.pod_node, history.since = pods.ready_node, now
