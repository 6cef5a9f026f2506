"""Follows the missing nodes: collects the evidence about each, and sends the pings for it.  Does no I/O.

A node has one *absence* from the moment it is missed until it is back, although gossip forgets a dead member
earlier.  `missing_node.py` has its states.  Absences outlive a restart of the control plane.

The pings leave in *rounds*.  While a clock runs, each round is a roll call (`roll_call.py`).  Besides, a node
without a speaker gets a ping each second from each speaker; a dead one only while its Node is ready.

A node that was missing before this speaker's start has no absence, unless a peer reports it as away.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from itertools import count
from math import inf
from typing import Final

from crier.net.packets import ip_to_bytes
from crier.ops.dicts import put_as_newest
from memberlist import Node
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.away_nodes import AwayNodes
from speaker.dataplane.peers.missing_node import MissingNode, WaitClock
from speaker.dataplane.peers.pinger import ROUTED, Target
from speaker.dataplane.peers.roll_call import ROUND_INTERVAL, RollCall
from speaker.dataplane.peers.view import PeerView, PingNode
from speaker.ipc.absences import Absence, NodeState, OwnSide
from speaker.ipc.messages import AbsentNodes

FIRST_ROUND_DELAY: Final = 0.25
"""Seconds from a change to the next round, so that no ping delays a takeover.  No wait is shorter."""
REPLY_TIME: Final = 0.01
"""Seconds from the pings of a round to the count.  Later replies count before the next round."""
MAX_LATENESS: Final = 2.0
"""Seconds by which a round must be late for this speaker to count as having paused."""
PING_INTERVAL: Final = 1.0
MAX_DETECTION_TIME: Final = 0.1
"""Seconds of a silence that count before gossip has reported it.  After an own pause, more would be wrong."""
KEEP_TIME: Final = 60.0
"""Seconds for which an ended absence is still reported, so that a restarted control plane sees it."""
MAX_NODES: Final = 8192


class Absences:
    """Has the absences of all nodes.  Call `tick` at `next_deadline`, and always read `take_changed`."""

    def __init__(self, me: str, connection_wait: float, away_nodes: AwayNodes, rng: random.Random) -> None:
        self._me, self._away_nodes = me, away_nodes
        self.roll_call = RollCall(rng)
        self._clock = WaitClock(max(connection_wait, FIRST_ROUND_DELAY), self.roll_call)
        self.pinged_addresses: frozenset[bytes] = frozenset()
        """The addresses whose replies are awaited."""
        self._view = PeerView(frozenset({me}))
        self._kubernetes = AbsentNodes()
        self._nodes: dict[str, MissingNode] = {}
        self._reboots: dict[str, MissingNode] = {}
        """The reboots that a later absence has replaced.  The control plane must still see them."""
        self._boot_ids: dict[str, int] = {}
        self._ids = count(1)
        self._outdated: set[str] = set()
        """The nodes with evidence that their state does not show yet."""
        self._changed: set[str] = set()
        self._signs_of_life: set[bytes] = set()
        """They come only once a second, so they count for the next round, too."""
        self._due_at = inf
        self._awaits_replies = False
        self._is_roll_call_requested = False

    # -- results -------------------------------------------------------------------------------------------

    def find(self, name: str) -> Absence | None:
        node = self._nodes.get(name)
        return node.absence if node is not None else None

    def list_all(self) -> tuple[Absence, ...]:
        return tuple(node.absence for node in (*self._reboots.values(), *self._nodes.values()))

    def take_changed(self) -> set[str]:
        """Return the nodes whose absence has changed since the last call."""
        changed, self._changed = self._changed, set()
        return changed

    def next_deadline(self) -> float:
        return -inf if self._outdated else self._due_at

    # -- evidence ------------------------------------------------------------------------------------------

    def handle_view(self, view: PeerView, now: float) -> None:
        before, self._view = self._view, view
        fallen_silent = (view.in_hiccup - before.in_hiccup) | (view.down - before.down - before.in_hiccup)
        missed = (fallen_silent | _list_missed(before, view)) - {self._me}
        removed = {name for name, node in self._nodes.items() if node.state is NodeState.REMOVED}
        for name in sorted(missed | (removed & _list_running(view))):
            self._begin(name, before, now)
        ages = self._away_nodes.silences.list_ages(now) if fallen_silent else {}
        for name in fallen_silent & self._nodes.keys():
            self._nodes[name].note_silence(now - min(ages.get(name, 0.0), MAX_DETECTION_TIME))
        for name, member in view.members.items():
            if member is not before.members.get(name) and name != self._me:
                self._handle_member(member, now)
        self._outdated |= (missed | _list_changed(before, view)) & self._nodes.keys()
        self._review_outdated(now)

    def _begin(self, name: str, before: PeerView, now: float) -> None:
        """Open an absence, unless the node has an open one."""
        earlier = self._nodes.get(name)
        if earlier is not None and not earlier.has_ended:
            return
        if earlier is not None and earlier.state is NodeState.REBOOTED:
            put_as_newest(self._reboots, name, earlier, MAX_NODES)
        if member := self._view.members.get(name) or before.members.get(name):
            address, port = ip_to_bytes(member.address), member.port
        else:  # a peer has reported the node as away
            own, targets = self._view.members.get(self._me), self._away_nodes.list_own_addresses(name)
            address, port = targets[0].address if targets else b"", own.port if own else 0
        absence, failed = Absence(name, NodeState.AWAY, next(self._ids)), before.unable.get(name, frozenset())
        put_as_newest(
            self._nodes, name, MissingNode(absence, address, port, failed, self._clock, now), MAX_NODES
        )
        self._outdated.add(name)
        self._changed.add(name)

    def _handle_member(self, member: Node, now: float) -> None:
        """Compare a member's boot ID with its former one.  The speakers of other releases may have none."""
        boot_id = member_metadata.decode_or_default(member.meta).boot_id
        former = self._boot_ids.get(member.name, 0)
        put_as_newest(self._boot_ids, member.name, boot_id, MAX_NODES)
        if boot_id and former and boot_id != former:
            self._begin(member.name, self._view, now)
            self._nodes[member.name].note_reboot(now)
            self._outdated.add(member.name)
            self._changed.add(member.name)

    def handle_reply(self, address: bytes) -> None:
        """Note the reply to any ping."""
        self.roll_call.handle_reply(address)
        for node in (each for each in self._nodes.values() if each.address == address):
            if node.replies is False:
                self._outdated.add(node.absence.node)
            node.note_reply()

    def handle_signs_of_life(self, names: Iterable[str]) -> None:
        """Note a packet from each of these nodes, or from one of their pods.  It counts as a reply."""
        for node in filter(None, map(self._nodes.get, names)):
            self.handle_reply(node.address)
            self._signs_of_life.add(node.address)

    def handle_kubernetes(self, nodes: AbsentNodes) -> None:
        before, self._kubernetes = self._kubernetes, nodes
        changed = (before.ready ^ nodes.ready) | (before.deleted ^ nodes.deleted)
        self._outdated |= changed & self._nodes.keys()

    def request_roll_call(self, now: float) -> None:
        """Find out whether this node is cut off.  In a large cluster, gossip may then report no loss."""
        self._is_roll_call_requested, self._due_at = True, min(self._due_at, now + FIRST_ROUND_DELAY)

    # -- conclusions ---------------------------------------------------------------------------------------

    def tick(self, now: float) -> list[PingNode]:
        """Update the states.  Return the pings of a new round.  Pass all replies to `handle_reply` first."""
        if now < self._due_at:
            self._review_outdated(now)
            return []
        if now > self._due_at + MAX_LATENESS:
            self.roll_call.note_pause(now)
        is_any_node_silent = any(
            node.state is NodeState.SILENT and not node.replies for node in self._nodes.values()
        )
        self.roll_call.count(now, is_any_node_silent=is_any_node_silent)
        self._outdated.clear()
        self._review(self._nodes, now)
        self._forget_ended(now)
        if not self._needs_roll_call:
            self.roll_call.end()
            self._signs_of_life.clear()
        pings = [] if self._awaits_replies else self._begin_round(now)
        self._awaits_replies = bool(pings)
        self._due_at = now + REPLY_TIME if pings else self._find_next_round(now)
        if not self.roll_call.sample and not self._list_watched():
            self.pinged_addresses = frozenset()
        return pings

    def _review_outdated(self, now: float) -> None:
        if self._outdated:
            self._review(self._outdated, now)
            self._outdated, self._due_at = set(), min(self._due_at, now + FIRST_ROUND_DELAY)

    def _review(self, names: Iterable[str], now: float) -> None:
        for node in filter(None, map(self._nodes.get, names)):
            before = node.absence
            if not node.has_ended:
                node.review(self._view, self._kubernetes, now)
            if node.absence != before:
                self._changed.add(before.node)

    def _forget_ended(self, now: float) -> None:
        for nodes in (self._nodes, self._reboots):
            for name, node in tuple(nodes.items()):
                if node.has_ended and now >= node.changed_at + KEEP_TIME:
                    del nodes[name]
                    self._changed.add(name)

    # -- rounds of pings -----------------------------------------------------------------------------------

    @property
    def _needs_roll_call(self) -> bool:
        is_in_doubt = self._is_roll_call_requested or not self.roll_call.is_settled
        return is_in_doubt or any(node.list_deadlines() for node in self._nodes.values())

    def _begin_round(self, now: float) -> list[PingNode]:
        ports = self._begin_roll_call(now) if self._needs_roll_call else {}
        watched = self._list_watched()
        self.pinged_addresses = frozenset((*ports, *(node.address for node in watched)))
        for node in watched:
            is_last_test = any(node.pinged_at < deadline <= now for deadline in node.list_deadlines())
            if is_last_test or now >= node.pinged_at + PING_INTERVAL:
                ports[node.address] = node.port
        for node in self._nodes.values():
            if node.address in ports:
                node.note_ping(now)
        return [PingNode(Target(address, b""), ROUTED, port) for address, port in ports.items()]

    def _begin_roll_call(self, now: float) -> dict[bytes, int]:
        """Return the address and the gossip port of each node that this round asks."""
        voters, self._is_roll_call_requested = self._list_voters(), False
        self.roll_call.begin_round(voters, now)
        while self._signs_of_life:
            self.roll_call.handle_reply(self._signs_of_life.pop())
        return {address: voters[address] for address in self.roll_call.sample}

    def _list_voters(self) -> dict[bytes, int]:
        """Return the address and the gossip port of each other node that may be alive."""
        view = self._view
        running = (view.members[name] for name in (_list_running(view) & view.members.keys()) - {self._me})
        voters = {ip_to_bytes(member.address): member.port for member in running}
        for name, node in self._nodes.items():
            may_be_alive = not node.has_ended and node.state is not NodeState.DEAD
            if may_be_alive and node.address and name not in self._kubernetes.deleted:
                voters.setdefault(node.address, node.port)
        return voters

    def _list_watched(self) -> list[MissingNode]:
        """Return the nodes that get pings of their own.  A speaker that is cut off may miss a thousand."""
        if self.roll_call.side is OwnSide.CUT_OFF:
            return []
        return [node for node in self._nodes.values() if node.needs_pings(self._kubernetes)]

    def _find_next_round(self, now: float) -> float:
        nodes = self._nodes.values()
        times = [node.changed_at + KEEP_TIME for node in (*nodes, *self._reboots.values()) if node.has_ended]
        times += (at for node in nodes for at in node.list_deadlines() if at > self.roll_call.asked_at)
        if self._needs_roll_call or any(node.state is NodeState.RETURNING for node in nodes):
            times.append(now + ROUND_INTERVAL)
        if self._list_watched():
            times.append(now + PING_INTERVAL)
        return max(min(times, default=inf), now + REPLY_TIME)


def _list_running(view: PeerView) -> AbstractSet[str]:
    return (view.reachable or frozenset()) - view.in_hiccup


def _list_missed(before: PeerView, view: PeerView) -> set[str]:
    """Return the nodes that have just lost their speaker or an interface."""
    unable = view.unable.items()
    unplugged = {name for name, failed in unable if not failed <= before.unable.get(name, frozenset())}
    were_running = _list_running(before)
    return (unplugged & were_running).union(were_running - _list_running(view), view.away - before.away)


def _list_changed(before: PeerView, view: PeerView) -> set[str]:
    """Return the nodes for which two views differ in something that a state depends on."""
    return {name for name, _ in before.unable.items() ^ view.unable.items()}.union(
        _list_running(before) ^ _list_running(view),
        before.away ^ view.away,
        before.hung ^ view.hung,
        before.rebooting ^ view.rebooting,
    )
