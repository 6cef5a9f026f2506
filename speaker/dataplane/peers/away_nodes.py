"""Finds out whether a node still works although its speaker does not run.  Does no I/O.

Such a speaker is *away*: it has crashed or is being replaced, and gossip cannot reach it.  The kernel of its
node may still forward packets.  Then the node keeps its VIPs, and no connection is reset.  To find out, this
node sends ARP or NDP queries for one of the other node's own addresses.  The queries are unicast, and none
are sent while all speakers run.

A speaker that starts does not know such nodes.  It learns them together with the records of the others, and
then sends queries itself.

If the kernel stops answering, the node loses its VIPs until its speaker runs again.  It is not enough that
the kernel answers again, because a machine that boots answers ARP long before it forwards packets.  A host
that forges the answers can delay a take-over, but at most for the stand-in time.

Each node has one state:

    from                  to         when
    any                   Running    gossip reaches its speaker
    Running               Suspected  its speaker misses a ping
    Suspected             Running    `MAX_EARLY_QUERIES` were sent, and gossip still reaches its speaker
    Running, Suspected    Away       gossip loses its speaker, or that stops
    Away                  Failed     its kernel is silent, the stand-in time is over, or it leaves the cluster
    Away                  Unknown    its kernel has not answered a single query; only the first time
    Failed                Unknown    any speaker returns
    Unknown               Away       another speaker calls it away
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from memberlist import Node, State
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.metadata import Ability

FIRST_QUERIES: Final = 3
"""Number of queries before the first decision whether a node works."""
MAX_UNANSWERED: Final = 6
"""Number of unanswered queries in a row after which a kernel that has answered before counts as dead.  If the
LAN loses 3 % of the frames, this happens to a living one once in eight days without its speaker."""
MAX_EARLY_QUERIES: Final = 25
"""Largest number of queries to a node while gossip only suspects that its speaker has failed."""
MAX_ASKERS: Final = 32
"""With more speakers, only the stand-ins keep `QueryTimes.interval`.  All others together send as many
queries as 32 stand-ins.  And while a speaker is only suspected, only its watchers and successors send any."""
CLAIM_TIME: Final = 1.0
"""Seconds for which another speaker's word counts that a node is away."""
MAX_CLAIMS: Final = 1024


@dataclass(frozen=True, slots=True)
class QueryTimes:
    """The times of the queries to another node's kernel, in seconds.

    A node that has lost power counts as failed `FIRST_QUERIES * first_interval` after the first query.  A
    node that dies while it is away needs at most `interval + MAX_UNANSWERED * retry_interval`.
    """

    first_interval: float = 0.008
    """Time between the first queries.  A kernel answers in a millisecond.  So the node has had enough time
    when gossip decides that the speaker is unreachable, which is at least 28 ms after the first query."""
    retry_interval: float = 0.01
    """Time between two queries after one without an answer."""
    interval: float = 0.03
    """Time between two queries to a kernel that answers."""
    late: float = 0.02
    """If this process is late by more than this, it reads the waiting frames before it decides."""
    read_time: float = 0.002
    """Time for which it reads them."""


class Target(NamedTuple):
    """An IP address of another node, and the MAC address of the interface that has it."""

    address: bytes
    mac: bytes


@dataclass(frozen=True, slots=True)
class Peer:
    """The state of another speaker, from gossip."""

    name: str
    targets: tuple[Target, ...] = ()
    reachable: bool = True
    """True if the speaker is reachable by gossip and is not about to stop."""
    suspected: bool = False
    has_left: bool = False
    """True if the speaker has left the gossip cluster on purpose."""
    stands_in: bool = True
    """True if the speaker knows that a node can keep its VIPs.  MetalLB's speakers and the oldest ones of
    Crier always take over the VIPs of a speaker that does not run."""
    away_nodes: tuple[tuple[str, Target], ...] = ()
    """Nodes that still work without their speakers, according to the metadata of an older speaker."""
    stopping: bool = False
    """True if the speaker is reachable by gossip, but about to stop.  Its node keeps its VIPs."""

    @classmethod
    def of(cls, node: Node) -> Peer:
        metadata = member_metadata.read(node.meta)
        return cls(
            node.name,
            tuple(Target(*pair) for pair in zip(metadata.addresses, metadata.macs, strict=False) if pair[0]),
            node.reachable and not metadata.stopping,
            node.state is State.SUSPECT,
            node.state is State.LEFT,
            Ability.STANDS_IN in member_metadata.find_abilities(node.meta),
            tuple((node.name, Target(node.address, node.mac)) for node in metadata.away_nodes),
            node.reachable and metadata.stopping,
        )

    @property
    def is_unusual(self) -> bool:
        """True if each update must look at this speaker, even if gossip has no news about it."""
        if self.reachable:
            return self.suspected or bool(self.away_nodes) or not self.stands_in
        return self.stopping


@dataclass(slots=True)
class _Kernel:
    """The queries to the kernel of another node, and its answers."""

    targets: tuple[Target, ...]
    due_at: float
    queries: int = 0
    """Number of queries that were sent to the node."""
    answered: dict[str, dict[bytes, int]] = field(default_factory=dict)
    """For each interface of this node, the MAC addresses that answered there, and the number of the last
    query that each answered."""
    postponed: bool = False
    """True if the last decision was postponed, because this process was late."""
    has_stand_in: bool = False
    """True if this speaker answers for VIPs of the node."""

    @property
    def judged(self) -> bool:
        """True if the node had enough time to answer the first queries."""
        return self.queries > FIRST_QUERIES

    @property
    def unanswered(self) -> int:
        """Number of unanswered queries in a row, on the interface with the most of them."""
        return self.queries - 1 - min((max(last.values()) for last in self.answered.values()), default=0)

    @property
    def macs(self) -> Mapping[str, bytes]:
        """For each interface of this node, the MAC address that answers there.

        If the other node has several interfaces in one subnet, its speaker names the one in use first.
        """
        return {
            interface: next(
                target.mac
                for target in self.targets
                if target.mac in last and last[target.mac] > max(last.values()) - MAX_UNANSWERED
            )
            for interface, last in self.answered.items()
        }

    @property
    def lives(self) -> bool:
        return bool(self.answered) and self.unanswered < MAX_UNANSWERED


@dataclass(frozen=True, slots=True)
class _Running:
    """Gossip reaches the node's speaker.  The node gets no queries."""


@dataclass(frozen=True, slots=True)
class _Suspected:
    """The speaker has missed a ping.  The node gets queries, so the result is there when gossip decides."""

    kernel: _Kernel


@dataclass(frozen=True, slots=True)
class _Away:
    """The speaker does not run.  The node keeps its VIPs while its kernel answers."""

    kernel: _Kernel
    since: float


@dataclass(frozen=True, slots=True)
class _Failed:
    """The node keeps no VIP until its speaker runs again, whatever other speakers say."""


@dataclass(frozen=True, slots=True)
class _Unknown:
    """The node keeps no VIP, unless another speaker calls it away."""


_State: TypeAlias = _Running | _Suspected | _Away | _Failed | _Unknown


@dataclass(slots=True)
class _Node:
    """Another node."""

    name: str
    state: _State = field(default_factory=_Unknown)
    """Only `AwayNodes._enter` changes it."""
    peer: Peer | None = None
    """Its speaker.  None if gossip has never known it, or has removed it."""
    had_second_chance: bool = False
    """True if it went from `_Away` to `_Unknown` since its speaker last ran."""


class _Claim(NamedTuple):
    """The word of another speaker that a node is away."""

    target: Target
    until: float


class AwayNodes:
    """Decides which nodes keep their VIPs although their speakers do not run."""

    def __init__(self, me: str, stand_in_time: float) -> None:
        """`stand_in_time`: longest time in seconds that a node keeps its VIPs without its speaker."""
        self._me, self._stand_in_time = me, stand_in_time
        self.times = QueryTimes()
        """May be replaced at any moment.  The new times count from each node's next query."""
        self.vips_can_stay = False
        """True if nodes can keep their VIPs without a speaker, which all speakers must know.  Otherwise VIPs
        move as soon as a speaker is unreachable."""
        self._nodes: dict[str, _Node] = {}
        self._claims: dict[str, _Claim] = {}

        # Indexes of `_nodes`, so that no event needs a loop over the whole cluster.
        self._queried: dict[str, _Suspected | _Away] = {}
        self._failed: set[str] = set()
        self._unusual: dict[str, Peer] = {}
        self._speakers = frozenset({me})
        """The speakers that run."""

    # -- results -------------------------------------------------------------------------------------------

    @property
    def present(self) -> frozenset[str]:
        """The speakers that are reachable, and those whose loss has no effect yet.

        If gossip loses a speaker, its node first has time to answer some queries.
        """
        waiting = {name for name, state in self._queried.items() if not state.kernel.judged}
        return self._speakers if waiting <= self._speakers else self._speakers | waiting

    @property
    def nodes(self) -> Mapping[str, Mapping[str, bytes]]:
        """The nodes that work and keep their VIPs although their speaker does not run.

        For each of them, the interfaces of this node on which it answers, and its MAC address there.
        """
        return {
            name: state.kernel.macs
            for name, state in self._queried.items()
            if isinstance(state, _Away) and state.kernel.judged
        }

    @property
    def addresses(self) -> frozenset[bytes]:
        """Other nodes' own IP addresses, for which this node sends ARP or NDP queries.

        The answers show that those nodes still work.
        """
        kernels = (state.kernel for state in self._queried.values())
        return frozenset(target.address for kernel in kernels for target in kernel.targets)

    def targets(self, name: str) -> tuple[Target, ...]:
        """Return the addresses at which a node without its speaker answers queries."""
        if (state := self._queried.get(name)) is None:
            return ()
        macs = set(state.kernel.macs.values())
        return tuple(target for target in state.kernel.targets if target.mac in macs)

    def list_own_addresses(self, name: str) -> tuple[Target, ...]:
        """Return all addresses to which this node sends queries for another one."""
        return state.kernel.targets if (state := self._queried.get(name)) is not None else ()

    # -- news from gossip ----------------------------------------------------------------------------------

    def update(self, changed: Iterable[Peer], leaving: AbstractSet[str], now: float) -> None:
        """Apply the changed gossip members.  `leaving`: nodes that keep no VIP without their speaker."""
        peers = {peer.name: peer for peer in changed if peer.name != self._me}
        for peer in peers.values():
            self._store(peer)
        self._count_speakers(peers)
        # One speaker that takes VIPs over while the others stand in would make two nodes answer.
        all_stand_in = all(peer.stands_in for peer in self._unusual.values() if peer.reachable)
        self.vips_can_stay = self._stand_in_time > 0 and all_stand_in
        self._claims = {name: claim for name, claim in self._claims.items() if now < claim.until}
        if self.vips_can_stay:
            self._learn_from_others(now)
        for name in sorted({*peers, *self._unusual, *self._queried}):
            node = self._nodes[name]
            if name in self._speakers:
                self._speaker_runs(node, self._may_keep_vips(node, leaving), now)
            else:
                self._speaker_gone(node, self._may_keep_vips(node, leaving), now)

    def forget(self, name: str) -> None:
        """Drop a dead member that gossip has removed.  Its node may still keep its VIPs."""
        self._unusual.pop(name, None)
        if (node := self._nodes.get(name)) is not None:
            node.peer = None
            self._drop_if_unused(node)

    def speaker_silent(self, name: str, now: float) -> bool:
        """Start to send queries to a node whose speaker is silent, before gossip calls it unreachable.

        Return True if the speakers that would take over its VIPs should do the same.  Most of them do not
        watch it, so they do not know that it is silent.
        """
        node = self._nodes.get(name)
        if node is None or not isinstance(node.state, _Running) or not self.vips_can_stay:
            return False
        self._suspect(node, now)
        return True

    def _store(self, peer: Peer) -> None:
        self._find(peer.name).peer = peer
        if peer.is_unusual:
            self._unusual[peer.name] = peer
        else:
            self._unusual.pop(peer.name, None)

    def _count_speakers(self, changed: Mapping[str, Peer]) -> None:
        """Note which speakers run."""
        running = {name for name, peer in changed.items() if peer.reachable}
        returned = running - self._speakers
        lost = self._speakers.intersection(changed) - running
        if returned or lost:
            self._speakers = (self._speakers | returned) - lost
        if returned:
            # A partition may have ended.  A node that this side saw fail may be away on the other side, with
            # a stand-in.  Without a new look, both sides would answer for its VIPs with different nodes.
            for name in tuple(self._failed):
                self._enter(self._nodes[name], _Unknown())

    def _may_keep_vips(self, node: _Node, leaving: AbstractSet[str]) -> bool:
        """Return True if a node may keep its VIPs without its speaker."""
        # The speaker of a node that leaves does not come back, and its kernel may answer for a long time.
        has_left = node.peer is not None and node.peer.has_left
        return self.vips_can_stay and node.name not in leaving and not has_left

    # -- news from other speakers --------------------------------------------------------------------------

    def claim(self, name: str, target: Target, now: float) -> bool:
        """Note that another speaker calls a node away.  Return True if `update` must be called."""
        if name in self._speakers:
            return False
        if name in self._claims or len(self._claims) < MAX_CLAIMS:
            # It is kept even if this speaker has its own opinion, which may end in the next moment.
            self._claims[name] = _Claim(target, now + CLAIM_TIME)
        return self._is_unknown(name)

    def _learn_from_others(self, now: float) -> None:
        """Send queries to unknown nodes that may be away.

        Otherwise a speaker that has just started would take over the VIPs of nodes that work.
        """
        for peer in self._unusual.values():
            if peer.stopping and peer.targets:
                self._believe(peer.name, peer.targets, now)
        for name, claim in self._claims.items():
            self._believe(name, (claim.target,), now)
        for peer in self._unusual.values():
            for name, target in peer.away_nodes:
                self._believe(name, (target,), now)

    def _believe(self, name: str, targets: tuple[Target, ...], now: float) -> None:
        # A node that has failed stays so.  Otherwise two speakers could keep it alive by telling each other.
        if self._is_unknown(name):
            self._enter(self._find(name), _Away(_Kernel(targets, now), now))

    def _is_unknown(self, name: str) -> bool:
        node = self._nodes.get(name)
        return name not in self._speakers and (node is None or isinstance(node.state, _Unknown))

    # -- queries -------------------------------------------------------------------------------------------

    def stand_in(self, name: str, now: float) -> None:
        """Send queries to a node often, because this speaker answers for its VIPs."""
        if (state := self._queried.get(name)) is not None and not state.kernel.has_stand_in:
            state.kernel.has_stand_in = True
            state.kernel.due_at = min(state.kernel.due_at, now + self.times.interval)

    def answered(self, target: Target, interface: str) -> None:
        """Record that another node has answered a query on this interface."""
        for state in self._queried.values():
            if target in state.kernel.targets:
                state.kernel.answered.setdefault(interface, {})[target.mac] = state.kernel.queries

    def give_up(self, name: str) -> None:
        """Let a node lose its VIPs, although it may still work.

        Another speaker answers in its place, but the hosts on the LAN do not get these answers.
        """
        if isinstance(self._queried.get(name), _Away):
            self._enter(self._nodes[name], _Failed())

    def tick(self, now: float) -> list[Target]:
        """Decide which nodes still work, and return the queries that are due."""
        queries: list[Target] = []
        for name, state in tuple(self._queried.items()):
            kernel = state.kernel
            if now < kernel.due_at:
                continue
            if now - kernel.due_at > self.times.late and not kernel.postponed:
                # The answers may wait in the socket.  A pause of this process must not move VIPs.
                kernel.postponed = True
                kernel.due_at = now + self.times.read_time
                continue
            kernel.postponed = False
            kernel.queries += 1
            self._judge(self._nodes[name], now)
            if name in self._queried:
                kernel.due_at = self._plan_query(state, now)
                queries += kernel.targets
        return queries

    def next_deadline(self) -> float:
        return min((state.kernel.due_at for state in self._queried.values()), default=float("inf"))

    def _plan_query(self, state: _Suspected | _Away, now: float) -> float:
        """Return the time of the next query."""
        kernel, times = state.kernel, self.times
        if not kernel.judged:
            # Delays of this process must not add up, or the decision comes too late.
            return max(kernel.due_at + times.first_interval, now + times.first_interval / 2)
        if kernel.unanswered > 0:
            return now + times.retry_interval
        if kernel.has_stand_in or isinstance(state, _Suspected):
            return now + times.interval
        # All speakers ask this kernel.  In a large cluster they would flood it.
        return now + times.interval * max(1, len(self._speakers) / MAX_ASKERS)

    # -- transitions ---------------------------------------------------------------------------------------

    def _speaker_runs(self, node: _Node, may_keep_vips: bool, now: float) -> None:
        """Choose the state of a node whose speaker gossip reaches."""
        node.had_second_chance = False
        state = node.state
        if node.peer is not None and not node.peer.suspected:
            # Queries that a watcher has asked for go on.  It knows of a silence before gossip does.
            if not isinstance(state, _Suspected):
                self._enter(node, _Running())
        elif not may_keep_vips:
            self._enter(node, _Running())  # its VIPs move whatever its kernel answers
        elif isinstance(state, _Suspected | _Away):
            self._enter(node, _Suspected(state.kernel))
        else:
            self._enter(node, _Running())
            # In a large cluster, one lost ping would make all speakers send queries.
            if len(self._speakers) <= MAX_ASKERS:
                self._suspect(node, now)

    def _suspect(self, node: _Node, now: float) -> None:
        """Send queries to a node whose speaker may have failed."""
        if (kernel := _start_queries(node, now)) is not None:
            self._enter(node, _Suspected(kernel))

    def _speaker_gone(self, node: _Node, may_keep_vips: bool, now: float) -> None:
        """Choose the state of a node whose speaker is unreachable or stops."""
        state = node.state
        if isinstance(state, _Failed | _Unknown):
            return  # it may be booting: then its kernel answers, but forwards no packets
        if not may_keep_vips:
            self._enter(node, _Failed())
        elif isinstance(state, _Suspected):
            # The answers so far count.  New queries would delay the take-over from a dead node.
            self._enter(node, _Away(state.kernel, now))
            self._judge(node, now)
        elif isinstance(state, _Running):
            kernel = _start_queries(node, now)
            self._enter(node, _Failed() if kernel is None else _Away(kernel, now))

    def _judge(self, node: _Node, now: float) -> None:
        """Decide from the answers so far whether a node still works, and needs more queries."""
        match node.state:
            case _Suspected(kernel) if kernel.queries > MAX_EARLY_QUERIES:
                self._enter(node, _Running())  # a lost ping must not cause endless queries
            case _Away(kernel) if not kernel.judged:
                pass  # one lost frame must not move the VIPs of a node that works
            case _Away(kernel) if not kernel.answered and not node.had_second_chance:
                # The first answers may be lost, so believe another speaker that got some.  Do this only
                # once: if the node is on another network, its queries would start again and again.
                node.had_second_chance = True
                self._enter(node, _Unknown())
            case _Away(kernel, since) if not kernel.lives or now >= since + self._stand_in_time:
                self._enter(node, _Failed())

    def _enter(self, node: _Node, state: _State) -> None:
        """Change the state of a node, and the indexes with it."""
        node.state = state
        if isinstance(state, _Suspected | _Away):
            self._queried[node.name] = state
        else:
            self._queried.pop(node.name, None)
        if isinstance(state, _Failed):
            self._failed.add(node.name)
        else:
            self._failed.discard(node.name)
        self._drop_if_unused(node)

    def _find(self, name: str) -> _Node:
        """Return a node.  Add it if it is new."""
        if name not in self._nodes:
            self._nodes[name] = _Node(name)
        return self._nodes[name]

    def _drop_if_unused(self, node: _Node) -> None:
        """Drop a node about which nothing is known, so that deleted nodes use no memory."""
        if isinstance(node.state, _Unknown) and node.peer is None and not node.had_second_chance:
            del self._nodes[node.name]


def _start_queries(node: _Node, now: float) -> _Kernel | None:
    """Return the first queries to a node, or None if no address of it is known."""
    return _Kernel(node.peer.targets, now) if node.peer is not None and node.peer.targets else None
