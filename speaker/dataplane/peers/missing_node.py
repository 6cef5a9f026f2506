"""Decides what has become of one missing node.  Does no I/O.

Its state is the speaker's only conclusion about that node, and `WaitClock` counts `--connection-wait`.

    from                      to         when
    any open state            AWAY       only the speaker is missing, and the node keeps its VIPs
    none, AWAY                HUNG       its kernel replies, but its speaker stands still
    none, AWAY, HUNG          STOPPING   its kernel replies, but it shuts down, or has lost its VIPs
    any open state            SILENT     its kernel does not reply
    SILENT                    DEAD       that has lasted for `--connection-wait`
    SILENT, DEAD              REPLYING   its kernel or one of its pods sends a packet
    any open state            UNPLUGGED  its speaker runs, but has lost an interface
    any open state            RETURNING  its speaker runs; after UNPLUGGED also if the wait is over
    RETURNING                 RETURNED   `RETURN_TIME` has passed
    any                       REBOOTED   its speaker gossips another boot ID
    HUNG, STOPPING, REPLYING  UNWATCHED  Kubernetes has called it ready for `MAX_DISAGREEMENT`
    DEAD                      REMOVED    its Node is deleted

The clock runs only while this speaker is connected (`roll_call.py`), and starts again after an outage of its
own.  It runs out only in a round of the roll call that asks the missing node once more.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from speaker.dataplane.l2.carrier import SETTLE_TIME
from speaker.dataplane.peers.roll_call import RollCall
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.absences import DEAD_STATES, ENDED_STATES, Absence, NodeState
from speaker.ipc.messages import AbsentNodes

QUIET_TIME: Final = 2.5
"""Seconds of unanswered pings after which a node that has replied is silent again."""
MIN_LOST_PINGS: Final = 3
RETURN_TIME: Final = 2.0
"""Seconds after a node's return within which gossip brings its speaker's metadata."""
MAX_DISAGREEMENT: Final = 120.0
"""Seconds after which Kubernetes is right about a node that replies.  The fault is then one of gossip."""

_WITHOUT_FAULT: Final = {NodeState.AWAY, NodeState.RETURNING}
_WAS_SILENT: Final = {NodeState.SILENT, NodeState.DEAD, NodeState.REPLYING}
_UNDECIDED: Final = {NodeState.HUNG, NodeState.STOPPING, NodeState.SILENT, NodeState.REPLYING}


class WaitClock(NamedTuple):
    """Counts `--connection-wait`, as far as the roll call has confirmed that this speaker was connected."""

    seconds: float
    roll_call: RollCall

    def find_deadline(self, since: float) -> float:
        """Return when the wait ends; infinity while this speaker is not connected."""
        return max(since, self.roll_call.connected_since) + self.seconds

    def has_run_out(self, since: float) -> bool:
        return self.roll_call.confirmed_at >= self.find_deadline(since)


class MissingNode(Struct):
    """A node's absence, and the evidence for it."""

    absence: Absence
    address: bytes
    port: int
    failed_before: AbstractSet[int]
    """The networks in which the node had no working interface even before."""
    clock: WaitClock
    changed_at: float
    """When it has entered its state."""
    fault_since: float = inf
    replies: bool | None = None
    """None until a ping has shown it.  A firewall may drop all pings to a node whose speaker has left."""
    silent_since: float = inf
    """The time of the first ping since its last reply."""
    lost_pings: int = 0
    pinged_at: float = -inf
    trusted_at: float = inf
    """When Kubernetes will have disagreed for `MAX_DISAGREEMENT`."""

    @property
    def state(self) -> NodeState:
        return self.absence.state

    @property
    def has_ended(self) -> bool:
        return self.state in ENDED_STATES

    def needs_pings(self, kubernetes: AbsentNodes) -> bool:
        may_boot = self.state is NodeState.DEAD and self.absence.node in kubernetes.ready
        return bool(self.address) and (self.state in _UNDECIDED or may_boot)

    def list_deadlines(self) -> list[float]:
        """Return when the node becomes overdue, and when dead, as far as that is still to come."""
        starts = [self.fault_since] if self.fault_since < inf and not self.absence.is_overdue else []
        starts += [self.silent_since] if self.state is NodeState.SILENT else []
        return [self.clock.find_deadline(since) for since in starts]

    # -- evidence ------------------------------------------------------------------------------------------

    def note_silence(self, since: float) -> None:
        """Note that the pings of a failover have found the node silent."""
        self.replies, self.silent_since = False, min(self.silent_since, since)

    def note_ping(self, now: float) -> None:
        self.pinged_at, self.silent_since = now, min(self.silent_since, now)
        self.lost_pings += 1

    def note_reply(self) -> None:
        self.replies, self.silent_since, self.lost_pings = True, inf, 0

    def note_reboot(self, now: float) -> None:
        self._enter(NodeState.REBOOTED, now)

    # -- transitions ---------------------------------------------------------------------------------------

    def review(self, view: PeerView, kubernetes: AbsentNodes, now: float) -> None:
        """Bring an open absence up to date."""
        name = self.absence.node
        has_fallen_quiet = self.lost_pings >= MIN_LOST_PINGS and now >= self.silent_since + QUIET_TIME
        if has_fallen_quiet and (self.replies or name in view.down):
            self.replies = False
        sees_no_fault = name in kubernetes.ready or name in kubernetes.deleted
        disagrees = sees_no_fault and self.state in _UNDECIDED and self.replies is not False
        self.trusted_at = min(self.trusted_at, now + MAX_DISAGREEMENT) if disagrees else inf
        self._enter(self._choose_state(view, kubernetes, now), now)
        if self.state is NodeState.RETURNING:
            self.failed_before = view.unable.get(name, frozenset())
        if self.state in DEAD_STATES or self.clock.has_run_out(self.fault_since):
            self.absence = replace(self.absence, is_overdue=True)

    def _choose_state(self, view: PeerView, kubernetes: AbsentNodes, now: float) -> NodeState:
        name = self.absence.node
        if view.is_reachable(name) and name not in view.in_hiccup:
            return self._choose_state_with_speaker(view, now)
        if self.replies is False:
            return self._choose_state_in_silence(kubernetes)
        if name in view.away and name not in view.hung:
            return NodeState.AWAY
        if now >= self.trusted_at:
            return NodeState.UNWATCHED
        if self.state in _WAS_SILENT:
            return NodeState.REPLYING
        stands_still = name in view.hung and name not in view.crashed and name not in view.rebooting
        return NodeState.HUNG if stands_still else NodeState.STOPPING

    def _choose_state_with_speaker(self, view: PeerView, now: float) -> NodeState:
        is_unplugged = not view.unable.get(self.absence.node, frozenset()) <= self.failed_before
        if is_unplugged and (self.state in _WITHOUT_FAULT or not self.absence.is_overdue):
            return NodeState.UNPLUGGED
        is_verified = self.state is NodeState.RETURNING and now >= self.changed_at + RETURN_TIME
        return NodeState.RETURNED if is_verified else NodeState.RETURNING

    def _choose_state_in_silence(self, kubernetes: AbsentNodes) -> NodeState:
        has_missed_last_test = self.pinged_at >= self.clock.find_deadline(self.silent_since)
        if self.state is NodeState.DEAD or (
            has_missed_last_test and self.clock.has_run_out(self.silent_since)
        ):
            return NodeState.REMOVED if self.absence.node in kubernetes.deleted else NodeState.DEAD
        return NodeState.SILENT

    def _enter(self, state: NodeState, now: float) -> None:
        if state is self.state:
            return
        is_new_silence = state is NodeState.SILENT and self.state not in _WAS_SILENT
        if state in _WITHOUT_FAULT or state in ENDED_STATES:
            self.fault_since = inf
        elif is_new_silence or self.state in _WITHOUT_FAULT:
            self.fault_since = self.silent_since if is_new_silence else now
            self.absence = replace(self.absence, is_overdue=False)
        if state is NodeState.UNPLUGGED:  # an interface that works again needs that long to be usable
            self.fault_since += SETTLE_TIME
        if state in (NodeState.UNPLUGGED, NodeState.RETURNING):
            self.replies, self.silent_since, self.lost_pings = None, inf, 0
        self.absence, self.changed_at = replace(self.absence, state=state), now
