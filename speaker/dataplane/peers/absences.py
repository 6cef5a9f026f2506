"""Decides what has become of each missing node.  Does no I/O.

A node has one *absence* from the moment it is missed until it is back, although gossip forgets a dead member
earlier.  Its state is the speaker's only conclusion about that node, and `_has_lasted` is the clock for
`--connection-wait`.  Both outlive a restart of the control plane.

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

A node without a speaker gets a ping each second from each speaker; a dead one only while its Node is ready.
A node that was missing before this speaker's start has no absence, unless a peer reports it as away.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from itertools import count
from math import inf
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from crier.net.packets import ip_to_bytes
from crier.ops.dicts import put_as_newest
from memberlist import Node
from speaker.dataplane.l2.carrier import SETTLE_TIME
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.away_nodes import AwayNodes
from speaker.dataplane.peers.pinger import ROUTED, Target
from speaker.dataplane.peers.roll_call import ROUND_INTERVAL, RollCall
from speaker.dataplane.peers.view import PeerView, PingNode
from speaker.ipc.absences import ENDED_STATES, Absence, NodeState, OwnSide
from speaker.ipc.messages import AbsentNodes

FIRST_ROUND_DELAY: Final = 0.25
"""Seconds from a change to the next round, so that no ping delays a takeover.  No wait is shorter."""
REPLY_TIME: Final = 0.01
"""Seconds from the pings of a round to the count.  Later replies count before the next round."""
PING_INTERVAL: Final = 1.0
QUIET_TIME: Final = 2.5
"""Seconds of unanswered pings after which a node that has replied is silent again."""
MIN_LOST_PINGS: Final = 3
MAX_DETECTION_TIME: Final = 0.1
"""Seconds of a silence that count before gossip has reported it.  After an own pause, more would be wrong."""
RETURN_TIME: Final = 2.0
"""Seconds after a node's return within which gossip brings its speaker's metadata."""
MAX_DISAGREEMENT: Final = 120.0
"""Seconds after which Kubernetes is right about a node that replies.  The fault is then one of gossip."""
KEEP_TIME: Final = 60.0
"""Seconds for which an ended absence is still reported, so that a restarted control plane sees it."""
MAX_NODES: Final = 8192

_WITHOUT_FAULT: Final = {NodeState.AWAY, NodeState.RETURNING}
_WAS_SILENT: Final = {NodeState.SILENT, NodeState.DEAD, NodeState.REPLYING}
_PINGED: Final = {NodeState.HUNG, NodeState.STOPPING, NodeState.SILENT, NodeState.REPLYING}


class _Node(Struct):
    """A node's absence, and the evidence for it."""

    absence: Absence
    address: bytes
    port: int
    failed_before: AbstractSet[int]
    """The networks in which the node had no working interface even before."""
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


class Absences:
    """Follows the missing nodes.  Call `tick` at `next_deadline`, and always read `take_changed`."""

    def __init__(self, me: str, connection_wait: float, away_nodes: AwayNodes, rng: random.Random) -> None:
        self._me, self._wait, self._away_nodes = me, max(connection_wait, FIRST_ROUND_DELAY), away_nodes
        self.roll_call = RollCall(rng)
        self.pinged_addresses: frozenset[bytes] = frozenset()
        """The addresses whose replies are awaited."""
        self._view = PeerView(frozenset({me}))
        self._kubernetes = AbsentNodes()
        self._nodes: dict[str, _Node] = {}
        self._reboots: dict[str, _Node] = {}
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
        stopped = _list_running(before) - _list_running(view)
        unplugged = {name for name, failed in view.unable.items() if not failed <= _list_failed(name, before)}
        missed = fallen_silent | stopped | (view.away - before.away) | (unplugged & _list_running(before))
        missed |= {node.absence.node for node in self._select(NodeState.REMOVED)} & _list_running(view)
        for name in sorted(missed - {self._me}):
            self._begin(name, before, now)
        ages = self._away_nodes.silences.list_ages(now) if fallen_silent else {}
        for name in fallen_silent & self._nodes.keys():
            node, age = self._nodes[name], min(ages.get(name, 0.0), MAX_DETECTION_TIME)
            node.replies, node.silent_since = False, min(node.silent_since, now - age)
        for name, member in view.members.items():
            if member is not before.members.get(name) and name != self._me:
                self._handle_member(member, now)
        self._outdated |= (missed | _list_changed(before, view)) & self._nodes.keys()
        self._review_outdated(now)

    def _begin(self, name: str, before: PeerView, now: float) -> None:
        """Open an absence, unless the node has an open one."""
        node = self._nodes.get(name)
        if node is not None and node.state not in ENDED_STATES:
            return
        if node is not None and node.state is NodeState.REBOOTED:
            put_as_newest(self._reboots, name, node, MAX_NODES)
        if member := self._view.members.get(name) or before.members.get(name):
            address, port = ip_to_bytes(member.address), member.port
        else:  # a peer has reported the node as away
            own, targets = self._view.members.get(self._me), self._away_nodes.list_own_addresses(name)
            address, port = targets[0].address if targets else b"", own.port if own else 0
        absence = Absence(name, NodeState.AWAY, next(self._ids))
        put_as_newest(
            self._nodes, name, _Node(absence, address, port, _list_failed(name, before), now), MAX_NODES
        )
        self._changed.add(name)

    def _handle_member(self, member: Node, now: float) -> None:
        """Compare a member's boot ID with its former one.  The speakers of other releases may have none."""
        boot_id = member_metadata.decode_or_default(member.meta).boot_id
        former = self._boot_ids.get(member.name, 0)
        put_as_newest(self._boot_ids, member.name, boot_id, MAX_NODES)
        if boot_id and former and boot_id != former:
            self._begin(member.name, self._view, now)
            self._enter(self._nodes[member.name], NodeState.REBOOTED, now)
            self._outdated.add(member.name)

    def handle_reply(self, address: bytes) -> None:
        """Note the reply to any ping."""
        self.roll_call.handle_reply(address)
        for node in (each for each in self._nodes.values() if each.address == address):
            if node.replies is False:
                self._outdated.add(node.absence.node)
            node.replies, node.silent_since, node.lost_pings = True, inf, 0

    def handle_signs_of_life(self, names: Iterable[str]) -> None:
        """Note a packet from each of these nodes, or from one of their pods.  It counts as a reply."""
        for node in filter(None, map(self._nodes.get, names)):
            self.handle_reply(node.address)
            self._signs_of_life.add(node.address)

    def handle_kubernetes(self, nodes: AbsentNodes) -> None:
        before, self._kubernetes = self._kubernetes, nodes
        self._outdated |= (
            (before.ready ^ nodes.ready) | (before.deleted ^ nodes.deleted)
        ) & self._nodes.keys()

    def request_roll_call(self, now: float) -> None:
        """Find out whether this node is cut off.  In a large cluster, gossip may then report no loss."""
        self._is_roll_call_requested, self._due_at = True, min(self._due_at, now + FIRST_ROUND_DELAY)

    # -- rounds of pings -----------------------------------------------------------------------------------

    def tick(self, now: float) -> list[PingNode]:
        """Update the states.  Return the pings of a new round.  Pass all replies to `handle_reply` first."""
        if now < self._due_at:
            self._review_outdated(now)
            return []
        is_any_node_silent = any(node.replies is False for node in self._select(NodeState.SILENT))
        self.roll_call.count(now, is_any_node_silent=is_any_node_silent)
        self._outdated.clear()
        self._reboots = {
            name: node for name, node in self._reboots.items() if now < node.changed_at + KEEP_TIME
        }
        for name, node in tuple(self._nodes.items()):
            if node.state not in ENDED_STATES:
                self._review(node, now)
            elif now >= node.changed_at + KEEP_TIME:
                del self._nodes[name]
                self._changed.add(name)
        if not self._needs_roll_call:
            self.roll_call.end()
            self._signs_of_life.clear()
        if not self._awaits_replies and (pings := self._begin_round(now)):
            self._awaits_replies, self._due_at = True, now + REPLY_TIME
            return pings
        self._awaits_replies, self._due_at = False, self._find_next_round(now)
        if not self.roll_call.sample and not any(map(self._needs_pings, self._nodes.values())):
            self.pinged_addresses = frozenset()
        return []

    def _select(self, *states: NodeState) -> list[_Node]:
        return [node for node in self._nodes.values() if node.state in states]

    @property
    def _needs_roll_call(self) -> bool:
        is_in_doubt = self._is_roll_call_requested or not self.roll_call.is_settled
        return is_in_doubt or any(map(self._list_deadlines, self._nodes.values()))

    def _begin_round(self, now: float) -> list[PingNode]:
        ports: dict[bytes, int] = {}
        if self._needs_roll_call:
            voters, self._is_roll_call_requested = self._list_voters(), False
            self.roll_call.begin_round(voters, now)
            while self._signs_of_life:
                self.roll_call.handle_reply(self._signs_of_life.pop())
            ports = {address: voters[address] for address in self.roll_call.sample}
        watched = [node for node in self._nodes.values() if self._needs_pings(node)]
        self.pinged_addresses = frozenset((*ports, *(node.address for node in watched)))
        for node in watched:
            is_last_test = any(node.pinged_at < deadline <= now for deadline in self._list_deadlines(node))
            if is_last_test or now >= node.pinged_at + PING_INTERVAL:
                ports[node.address] = node.port
        for node in self._nodes.values():
            if node.address in ports:
                node.pinged_at, node.silent_since = now, min(node.silent_since, now)
                node.lost_pings += 1
        return [PingNode(Target(address, b""), ROUTED, port) for address, port in ports.items()]

    def _list_voters(self) -> dict[bytes, int]:
        """Return the address and the gossip port of each other node that may be alive."""
        view = self._view
        running = (view.members[name] for name in (_list_running(view) & view.members.keys()) - {self._me})
        voters = {ip_to_bytes(member.address): member.port for member in running}
        for name, node in self._nodes.items():
            may_be_alive = node.state not in ENDED_STATES and node.state is not NodeState.DEAD
            if may_be_alive and node.address and name not in self._kubernetes.deleted:
                voters.setdefault(node.address, node.port)
        return voters

    def _needs_pings(self, node: _Node) -> bool:
        if not node.address or self.roll_call.side is OwnSide.CUT_OFF:  # it may miss a thousand nodes then
            return False
        return node.state in _PINGED or (
            node.state is NodeState.DEAD and node.absence.node in self._kubernetes.ready
        )

    def _find_next_round(self, now: float) -> float:
        times = [node.changed_at + KEEP_TIME for node in self._select(*ENDED_STATES)]
        deadlines = [deadline for node in self._nodes.values() for deadline in self._list_deadlines(node)]
        times += (deadline for deadline in deadlines if deadline > self.roll_call.asked_at)
        if self._needs_roll_call or self._select(NodeState.RETURNING):
            times.append(now + ROUND_INTERVAL)
        if any(map(self._needs_pings, self._nodes.values())):
            times.append(now + PING_INTERVAL)
        return max(min(times, default=inf), now + REPLY_TIME)

    # -- the clock -----------------------------------------------------------------------------------------

    def _find_deadline(self, since: float) -> float:
        """Return when `--connection-wait` ends; infinity while this speaker is not connected."""
        return max(since, self.roll_call.connected_since) + self._wait

    def _has_lasted(self, since: float) -> bool:
        return self.roll_call.confirmed_at >= self._find_deadline(since)

    def _list_deadlines(self, node: _Node) -> list[float]:
        """Return when the node becomes overdue, and when dead, as far as that is still to come."""
        starts = [node.fault_since] if node.fault_since < inf and not node.absence.is_overdue else []
        starts += [node.silent_since] if node.state is NodeState.SILENT else []
        return [self._find_deadline(since) for since in starts]

    # -- transitions ---------------------------------------------------------------------------------------

    def _review_outdated(self, now: float) -> None:
        outdated, self._outdated = self._outdated, set()
        for node in filter(None, map(self._nodes.get, outdated)):
            if node.state not in ENDED_STATES:
                self._review(node, now)
        if outdated:
            self._due_at = min(self._due_at, now + FIRST_ROUND_DELAY)

    def _review(self, node: _Node, now: float) -> None:
        name, view = node.absence.node, self._view
        has_fallen_quiet = node.lost_pings >= MIN_LOST_PINGS and now >= node.silent_since + QUIET_TIME
        if has_fallen_quiet and (node.replies or name in view.down):
            node.replies = False
        is_vouched_for = name in self._kubernetes.ready or name in self._kubernetes.deleted
        disagrees = is_vouched_for and node.state in _PINGED and node.replies is not False
        node.trusted_at = min(node.trusted_at, now + MAX_DISAGREEMENT) if disagrees else inf
        self._enter(node, self._choose_state(node, now), now)
        is_overdue = node.state in (NodeState.DEAD, NodeState.REMOVED) or self._has_lasted(node.fault_since)
        if is_overdue and not node.absence.is_overdue:
            node.absence = replace(node.absence, is_overdue=True)
            self._changed.add(name)

    def _choose_state(self, node: _Node, now: float) -> NodeState:
        name, view = node.absence.node, self._view
        if view.is_reachable(name) and name not in view.in_hiccup:
            return self._choose_state_with_speaker(node, now)
        if node.replies is False:
            return self._choose_state_in_silence(node)
        if name in view.away and name not in view.hung:
            return NodeState.AWAY
        if now >= node.trusted_at:
            return NodeState.UNWATCHED
        if node.state in _WAS_SILENT:
            return NodeState.REPLYING
        stands_still = name in view.hung and name not in view.crashed and name not in view.rebooting
        return NodeState.HUNG if stands_still else NodeState.STOPPING

    def _choose_state_with_speaker(self, node: _Node, now: float) -> NodeState:
        is_unplugged = not _list_failed(node.absence.node, self._view) <= node.failed_before
        if is_unplugged and (node.state in _WITHOUT_FAULT or not node.absence.is_overdue):
            return NodeState.UNPLUGGED
        is_verified = node.state is NodeState.RETURNING and now >= node.changed_at + RETURN_TIME
        return NodeState.RETURNED if is_verified else NodeState.RETURNING

    def _choose_state_in_silence(self, node: _Node) -> NodeState:
        has_missed_last_test = node.pinged_at >= self._find_deadline(node.silent_since)
        if node.state is NodeState.DEAD or (has_missed_last_test and self._has_lasted(node.silent_since)):
            return NodeState.REMOVED if node.absence.node in self._kubernetes.deleted else NodeState.DEAD
        return NodeState.SILENT

    def _enter(self, node: _Node, state: NodeState, now: float) -> None:
        before, is_overdue = node.state, node.absence.is_overdue
        if state is before:
            return
        if state in _WITHOUT_FAULT or state in ENDED_STATES:
            node.fault_since = inf
        elif before in _WITHOUT_FAULT or (state is NodeState.SILENT and before not in _WAS_SILENT):
            node.fault_since, is_overdue = (
                min(now, node.silent_since) if state is NodeState.SILENT else now,
                False,
            )
        if state is NodeState.UNPLUGGED:  # an interface that works again needs that long to be usable
            node.fault_since += SETTLE_TIME
        if state in (NodeState.UNPLUGGED, NodeState.RETURNING):
            node.replies, node.silent_since, node.lost_pings = None, inf, 0
        if state is NodeState.RETURNING:
            node.failed_before = _list_failed(node.absence.node, self._view)
        node.absence, node.changed_at = replace(node.absence, state=state, is_overdue=is_overdue), now
        self._changed.add(node.absence.node)


def _list_running(view: PeerView) -> AbstractSet[str]:
    return (view.reachable or frozenset()) - view.in_hiccup


def _list_failed(name: str, view: PeerView) -> AbstractSet[int]:
    return view.unable.get(name, frozenset())


def _list_changed(before: PeerView, view: PeerView) -> set[str]:
    """Return the nodes for which two views differ in something that a state depends on."""
    return {name for name, _ in before.unable.items() ^ view.unable.items()}.union(
        _list_running(before) ^ _list_running(view),
        before.away ^ view.away,
        before.hung ^ view.hung,
        before.rebooting ^ view.rebooting,
    )
