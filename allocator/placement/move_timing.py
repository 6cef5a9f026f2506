"""Decides when a layer 2 VIP that should leave its node does so.  `crier/election/moves.py` has the reasons.

`placement.py` calls `find_due_move` after each change of the Service, its pods or its speaker's report.  A
move must reset no connection, so it needs one of two kinds of evidence:

- The VIP is *unused*: its address is new, and no node has ever announced it.  Such a VIP can go to its pods
  before they are ready.
- The speaker on the VIP's node reports why it should move, and to which node that is safe.  It has tested
  that node, and either the two nodes can keep open connections alive, or the VIP is *idle*: it has none.

A move happens at once, unless the VIP only follows its pods, and these may soon be elsewhere, too.  Then they
must first have been on the target for a while:

    10 s     the Service is new and its pods are starting, so its EndpointSlices may not list all of them yet
    30 s     it has replicas, which may be on one node only during a rolling update
    10 min   the VIP has already moved among replicas, so their readiness may flap: the *hold-down*

After an *outage*, a time without any ready pod, all clients reconnect, and would depend on the VIP's present
node for good.  So the VIP goes to a single pod at once, and to a standby unless it is held down.

Services that share an address move together, so this module sees them as one, under the name of the first.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from allocator.timers import ServiceTimers
from crier.election.move_causes import MoveCause
from crier.election.pod_nodes import PodNodes

STARTUP_DELAY: Final = 10.0
"""Seconds from the appearance of a new Service's first pod until the VIP may follow.  An EndpointSlice lists
a pod only once its container runs, and without a readiness probe, the pod is ready by then."""
REPLICAS_DELAY: Final = 30.0
"""Seconds for which all ready pods must be on one node if the Service has further pods, or has had them."""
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
    placed_on: str
    """The node in the annotation `crier.dev/node`."""
    reason: MoveCause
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
    has_slices: bool = True
    """False until the Service's first EndpointSlice exists, which lists all pods that already run."""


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
    """Where the ready pods of a Service have been."""

    pod_node: str | None = None
    """The node of all ready pods; "" if they are on several nodes; None if none has been ready yet."""
    since: float = 0.0
    """Unix time at which `pod_node` last changed."""
    min_delay: float = 0.0
    """The delay that the past of its replicas calls for: none, `REPLICAS_DELAY` or `HOLD_DOWN_DELAY`."""
    has_outage: bool = False
    follows_outage: bool = False
    """True if the pods on `pod_node` have ended an outage."""
    starting_until: float = -inf
    """Unix time at which `STARTUP_DELAY` ends; infinity while a new Service waits for its first pod."""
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
        _update_startup(history, state, now)
        _update_evidence(history, state, now)
        _update_pod_node(history, state.pods, now)
        move = _find_wanted_move(history, state, now)
        if move is None or move.node in ("", state.placed_on):
            return None
        due_at = max(_find_end_of_delay(history, state.pods, move.reason), state.avoided.get(move.node, -inf))
        if now >= due_at:
            return move if now < move.valid_until else None
        if due_at < history.timer:
            history.timer = due_at
            self.timers.add(service, due_at)
        return None

    def note_move_to_pods(self, service: str, pods: PodNodes) -> None:
        """Record that a VIP in use has followed its pods.  If it has replicas, hold it down."""
        history = self._histories[service]
        if pods.has_replicas or _find_replicas_delay(history, pods):
            history.min_delay = HOLD_DOWN_DELAY


def _find_wanted_move(history: _History, state: VipState, now: float) -> DueMove | None:
    """Return where the VIP should be, regardless of delays.  The node is "" if there is no target."""
    if now < history.unused_until:
        return DueMove(state.pods.only_node, history.unused_until)
    if state.reason is MoveCause.PODS and state.safe_target != state.pods.ready_node:
        return None  # the delay counts from when the controller sees all ready pods on the target
    return DueMove(state.safe_target, history.safe_until, state.reason)


def _find_end_of_delay(history: _History, pods: PodNodes, reason: MoveCause | None) -> float:
    """Return the Unix time from which a move may happen.  `reason` is None for an unused VIP."""
    if reason is None:
        return history.starting_until
    if reason.is_urgent:
        return -inf
    return max(history.starting_until, history.since + _find_replicas_delay(history, pods))


def _find_replicas_delay(history: _History, pods: PodNodes) -> float:
    if history.follows_outage:
        return history.min_delay if pods.has_replicas else 0.0
    return max(history.min_delay, REPLICAS_DELAY if pods.has_replicas else 0.0)


def _update_startup(history: _History, state: VipState, now: float) -> None:
    """Start `STARTUP_DELAY` when the first pod of a new Service appears, unless its pods were there first."""
    awaits_pods = history.unused_until == inf and state.has_slices and not state.pods.ready
    if awaits_pods and history.starting_until == -inf:
        history.starting_until = inf
    if state.pods.running:
        history.starting_until = min(history.starting_until, now + STARTUP_DELAY)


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
    had_outage, history.has_outage = history.has_outage, not pods.ready and history.pod_node is not None
    if not pods.ready or pods.ready_node == history.pod_node:
        history.follows_outage |= had_outage
        return  # during an outage, the delay goes on, so a VIP also reaches a pod whose probe flaps
    duration = now - history.since
    # The ready pods have been on several nodes for longer than a rolling update of one pod takes.
    if history.pod_node == "" and duration > MAX_SURGE_TIME:
        history.min_delay = max(history.min_delay, REPLICAS_DELAY)
    elif history.pod_node and duration >= HOLD_DOWN_DELAY:
        history.min_delay = 0.0  # the pods have stayed on one node, which ends the hold-down
    history.pod_node, history.since, history.follows_outage = pods.ready_node, now, had_outage
