"""Decides which VIPs return to their node after a pause.  Does no I/O.

A takeover from a silent node is *temporary* while that node may only have paused.  For example, node-1 has a
VIP, and stands still for 4 s:

    0.1 s   node-2 takes the VIP over.  The annotation `crier.dev/node` goes on naming node-1.
    4 s     node-1 is back, and has not rebooted.
    5 s     node-2 hands the VIP back.  Connection persistence keeps the connections of both nodes.

The VIP stays on node-2 instead, and the annotation follows, if node-1

1. has rebooted, or has announced its stop;
2. or the return would reset connections.  Such a takeover has waited out the hiccup;
3. is overdue: its absence has lasted for `--connection-wait` (`peers/absences.py`);
4. keeps failing: it has already failed `MAX_PAUSES` times in the last `PAUSE_MEMORY` seconds;
5. or the return would break sessions.

3 to 5 do not apply if node-1 has all pods of the Service, and 4 and 5 not after an outage of this speaker.

Each speaker keeps one entry for each missing node, and sends nothing.  A false alarm costs two moves.

A VIP returns only to the node in its annotation, so not in the first 3 s after another move.  Neither move of
a pause is among the five that a Service remembers: only their Events show them.

After a real death, the mark of a temporary takeover costs one more write to the API for each Service.
"""

from __future__ import annotations

from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from typing import Final

from msgspec import Struct

from crier.ops.dicts import put_as_newest
from speaker.dataplane.ownership.partitions import MAX_NODES
from speaker.dataplane.ownership.timers import NEVER, TimerQueue
from speaker.dataplane.peers.absences import Absences
from speaker.dataplane.peers.peer import Peer
from speaker.dataplane.peers.takeover_wait import TakeoverWait
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.absences import NodeState
from speaker.ipc.messages import Vip

RETURN_DELAY: Final = 1.0
"""Seconds for which a node must be back before its VIPs follow.  Meanwhile gossip brings its new metadata if
it has rebooted, and connection persistence tests its paths again.
"""
RETURN_TIMEOUT: Final = 10.0
"""Seconds after which a node that is back, but cannot take its VIPs, has lost them."""
MAX_PAUSES: Final = 3
PAUSE_MEMORY: Final = 600.0
_NO_RETURN: Final = {NodeState.REBOOTED, NodeState.UNWATCHED, NodeState.REMOVED}


class Pause(Struct):
    """The time in which a node is missing, and the first seconds after it."""

    began: float
    """If the node pauses again while its VIPs return, the begin of the first pause."""
    failed_before: AbstractSet[int]
    """The networks in which the node had no working interface even before."""
    had_own_outage: bool
    keeps_failing: bool
    is_long: bool = False
    """True if the node was overdue."""
    back_since: float = NEVER
    is_over: bool = False
    """True if the node's VIPs can return now."""

    def is_temporary(self, vip: Vip) -> bool:
        """Return whether a VIP that this node has taken over meanwhile goes back to its placed node."""
        if vip.only_pod_node == vip.placement:
            return True  # no other node can serve while that one is silent
        return not self.is_long and (
            self.had_own_outage or not (self.keeps_failing or vip.has_client_sessions)
        )


class Pauses:
    """Follows the peers that may only have paused."""

    def __init__(self, wait: TakeoverWait, absences: Absences | None = None) -> None:
        self._wait, self._absences = wait, absences
        self._pauses: dict[str, Pause] = {}
        self._began_at: dict[str, tuple[float, ...]] = {}
        """When the last pauses of each node began.  The node that has paused last stands last."""
        self._is_connected = True
        self._timers = TimerQueue()

    def find(self, node: str) -> Pause | None:
        return self._pauses.get(node)

    def next_deadline(self) -> float:
        return self._timers.next_deadline()

    def handle_absences(self, changed: AbstractSet[str], now: float, *, is_connected: bool) -> None:
        """Note whose absence has changed.  A silence during an own outage is not the peer's fault."""
        for name in changed & self._pauses.keys():
            self._timers.set(name, now)
        has_just_failed, self._is_connected = self._is_connected and not is_connected, is_connected
        for name, pause in self._pauses.items() if has_just_failed else ():
            if pause.back_since == NEVER and not pause.is_long:
                pause.had_own_outage = True
                self._began_at[name] = tuple(at for at in self._began_at.get(name, ()) if at < pause.began)
                self._timers.set(name, now)

    def update(self, before: PeerView, peers: PeerView, changed: Iterable[str], now: float) -> None:
        """Note which of the `changed` peers have gone missing, or are back."""
        for name in changed:
            pause = self._pauses.get(name)
            # A node can work for long with a failed interface, and then pause.
            is_new = pause is None or pause.is_over or (pause.is_long and _falls_silent(name, pause, peers))
            if is_new and _has_failed(name, before, peers):
                self._begin(name, before, peers, now)
            elif pause is not None:
                is_back = peers.is_reachable(name) and _list_failed(name, peers) <= pause.failed_before
                pause.back_since = min(pause.back_since, now) if is_back else NEVER
                self._timers.set(name, now)

    def _begin(self, name: str, before: PeerView, peers: PeerView, now: float) -> None:
        earlier = self._pauses.pop(name, None)
        member = peers.members.get(name) or before.members.get(name)
        if member is None or Peer.of(member).has_announced_stop:
            return
        recent = tuple(at for at in self._began_at.get(name, ()) if now < at + PAUSE_MEMORY)
        began_at = (*recent, now)[-MAX_PAUSES:] if self._is_connected else recent
        put_as_newest(self._began_at, name, began_at, MAX_NODES)
        if self._keeps_connections(name):
            pause = Pause(
                earlier.began if earlier is not None and not earlier.is_long else now,
                _list_failed(name, before),
                had_own_outage=not self._is_connected,
                keeps_failing=len(recent) >= MAX_PAUSES,
            )
            put_as_newest(self._pauses, name, pause, MAX_NODES)
            self._timers.set(name, now)

    def _keeps_connections(self, name: str) -> bool:
        return not self._wait.select_without_persistence({name})

    def tick(self, peers: PeerView, now: float) -> set[str]:
        """Return the nodes whose VIPs need a new decision, because they return now, or never."""
        changed = set()
        for name in self._timers.pop_due(now, MAX_NODES):
            if (pause := self._pauses.get(name)) is None:
                continue
            before = pause.is_long, pause.is_over
            absence = self._absences.find(name) if self._absences is not None else None
            pause.is_long |= absence is not None and absence.is_overdue
            if absence is None or absence.state in _NO_RETURN:
                del self._pauses[name]
            elif pause.back_since < NEVER:
                self._time_return(name, pause, peers, now)
            if name not in self._pauses or (pause.is_long, pause.is_over) != before:
                changed.add(name)
        return changed

    def _time_return(self, name: str, pause: Pause, peers: PeerView, now: float) -> None:
        ends_at = pause.back_since + RETURN_TIMEOUT
        if now >= ends_at or name not in peers.members:
            del self._pauses[name]
        elif now < pause.back_since + RETURN_DELAY:
            self._timers.set(name, pause.back_since + RETURN_DELAY)
        else:
            pause.is_over = self._keeps_connections(name)
            self._timers.set(name, ends_at if pause.is_over else now + RETURN_DELAY)


def _has_failed(name: str, before: PeerView, peers: PeerView) -> bool:
    """Return whether a node that worked has gone silent, or has lost an interface."""
    if not before.is_reachable(name) and name not in before.away:
        return False
    is_silent = not peers.is_reachable(name) and name not in peers.away
    return is_silent or not _list_failed(name, peers) <= _list_failed(name, before)


def _falls_silent(name: str, pause: Pause, peers: PeerView) -> bool:
    return pause.back_since == NEVER and not peers.is_reachable(name)


def _list_failed(name: str, peers: PeerView) -> AbstractSet[int]:
    return peers.unable.get(name, frozenset())
