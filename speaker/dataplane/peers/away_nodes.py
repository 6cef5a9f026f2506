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
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final, NamedTuple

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
FIRST_INTERVAL: Final = 0.008
"""Seconds between the first queries.  A kernel answers in a millisecond.  So the node has had enough time
when gossip decides that the speaker is unreachable, which is at least 28 ms after the first query."""
SHORT_INTERVAL: Final = 0.01
"""Seconds between two queries after one without an answer."""
INTERVAL: Final = 0.03
"""Seconds between two queries to a kernel that answers."""
MAX_ASKERS: Final = 32
"""With more speakers, only the stand-ins keep `INTERVAL`.  The others share 1,000 queries a second.  And
while a speaker is only suspected, only its watchers and successors send queries."""
CLAIM_TIME: Final = 1.0
"""Seconds for which another speaker's word counts that a node is away."""
MAX_CLAIMS: Final = 1024
LATE: Final = 0.02
"""If this process is late by more seconds than this, it reads the waiting frames before it decides."""
READ_TIME: Final = 0.002
"""Seconds for which it reads them."""


class Target(NamedTuple):
    """An IP address of another node, and the hardware address of the interface that has it."""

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


@dataclass(slots=True)
class _Node:
    """A node to whose kernel this node sends queries."""

    targets: tuple[Target, ...]
    due_at: float
    away_since: float | None = None
    """Time since which the node's speaker is unreachable; None while gossip only suspects that it has
    failed."""
    queries: int = 0
    """Number of queries that were sent to the node."""
    answered: dict[str, dict[bytes, int]] = field(default_factory=dict)
    """For each interface of this node, the hardware addresses that answered there, and the number of the last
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
        """For each interface of this node, the hardware address that answers there.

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


class AwayNodes:
    """Decides which nodes keep their VIPs although their speakers do not run."""

    def __init__(self, me: str, stand_in_time: float) -> None:
        """`stand_in_time`: longest time in seconds that a node keeps its VIPs without its speaker."""
        self._me, self._stand_in_time = me, stand_in_time
        self._peers: dict[str, Peer] = {}
        self._unusual: dict[str, Peer] = {}
        """The peers that run, but are suspected, stop, cannot stand in, or name away nodes."""
        self._claims: dict[str, tuple[Target, float]] = {}
        """The nodes that other speakers have called away, and until when that counts."""
        self._speakers = frozenset({me})
        self._keeping: set[str] = set()
        """Nodes whose kernels have always answered since their speaker was last reachable."""
        self._known: set[str] = {me}
        """Nodes about which this speaker decides itself, so that it does not believe the others."""
        self._doubted: set[str] = set()
        """Nodes that have not answered a single query since their speaker was last reachable."""
        self._nodes: dict[str, _Node] = {}
        self.vips_can_stay = False
        """True if nodes can keep their VIPs without a speaker, which all speakers must know.  Otherwise VIPs
        move as soon as a speaker is unreachable."""

    @property
    def present(self) -> frozenset[str]:
        """The speakers that are reachable, and those whose loss has no effect yet.

        If gossip loses a speaker, its node first has time to answer some queries.
        """
        waiting = {name for name, node in self._nodes.items() if not node.judged}
        return self._speakers | waiting if waiting else self._speakers

    @property
    def nodes(self) -> Mapping[str, Mapping[str, bytes]]:
        """The nodes that work and keep their VIPs although their speaker does not run.

        For each of them, the interfaces of this node on which it answers, and its hardware address there.
        """
        return {
            name: node.macs
            for name, node in self._nodes.items()
            if node.judged and node.away_since is not None
        }

    @property
    def addresses(self) -> frozenset[bytes]:
        """Other nodes' own IP addresses, for which this node sends ARP or NDP queries.

        The answers show that those nodes still work.
        """
        return frozenset(target.address for node in self._nodes.values() for target in node.targets)

    def update(self, changed: Iterable[Peer], leaving: AbstractSet[str], now: float) -> None:
        """Apply the changed gossip members.  `leaving`: nodes that keep no VIP without their speaker."""
        peers = {peer.name: peer for peer in changed if peer.name != self._me}
        self._peers |= peers
        for name, each in peers.items():
            self._unusual.pop(name, None)
            if each.stopping or (
                each.reachable and (each.suspected or each.away_nodes or not each.stands_in)
            ):
                self._unusual[name] = each
        running = {name for name, peer in peers.items() if peer.reachable}
        returned, lost = running - self._speakers, self._speakers.intersection(peers) - running
        if returned or lost:
            self._speakers = (self._speakers | returned) - lost
        if returned:  # after a partition, a speaker that returns may know more
            self._known &= self._speakers | self._nodes.keys()
        unusual = self._unusual.values()
        self.vips_can_stay = self._stand_in_time > 0 and all(
            each.stands_in for each in unusual if each.reachable
        )
        self._keeping |= returned
        self._known |= returned
        self._doubted -= returned
        self._claims = {name: claim for name, claim in self._claims.items() if now < claim[1]}
        if self.vips_can_stay:
            stopping = {peer.name for peer in unusual if peer.stopping}
            self._keeping |= stopping - self._known
            self._known |= stopping
            self._learn([(name, target) for name, (target, _) in self._claims.items()], now)
            self._learn([node for peer in unusual for node in peer.away_nodes], now)
        for name in sorted(self._keeping.intersection((*peers, *self._unusual, *self._nodes))):
            peer = self._peers.get(name)
            if peer is not None and peer.reachable and not peer.suspected:
                if name in self._nodes and self._nodes[name].away_since is not None:
                    del self._nodes[name]
            elif not self.vips_can_stay or name in leaving or (peer is not None and peer.has_left):
                self._lose(name)
            elif name in self._nodes or name not in self._speakers or len(self._speakers) <= MAX_ASKERS:
                self._check_kernel(name, peer, now)

    def forget(self, name: str) -> None:
        """Drop a dead member that gossip has removed.  Its node may still keep its VIPs."""
        self._peers.pop(name, None)

    def claim(self, name: str, target: Target, now: float) -> bool:
        """Note that another speaker calls a node away.  Return True if `update` must be called."""
        if name not in self._speakers and (name in self._claims or len(self._claims) < MAX_CLAIMS):
            self._claims[name] = target, now + CLAIM_TIME
        return name not in self._known

    def stand_in(self, name: str, now: float) -> None:
        """Send queries to a node often, because this speaker answers for its VIPs."""
        if (node := self._nodes.get(name)) is not None and not node.has_stand_in:
            node.has_stand_in, node.due_at = True, min(node.due_at, now + INTERVAL)

    def _check_kernel(self, name: str, peer: Peer | None, now: float) -> None:
        """Send queries to a node whose speaker is unreachable or suspected."""
        node = self._start_queries(name, peer, now)
        if node is None:
            self._lose(name)
        elif name in self._speakers:
            node.away_since = None
        elif node.away_since is None:
            node.away_since = now
            self._judge(name, node, now)

    def _learn(self, away: Iterable[tuple[str, Target]], now: float) -> None:
        """Add nodes whose speaker was away before this speaker started."""
        for name, target in away:
            if name not in self._known:
                self._known.add(name)
                self._keeping.add(name)
                self._nodes[name] = _Node((target,), now, away_since=now)

    def targets(self, name: str) -> tuple[Target, ...]:
        """Return the addresses at which a node without its speaker answers queries."""
        if (node := self._nodes.get(name)) is None:
            return ()
        macs = set(node.macs.values())
        return tuple(target for target in node.targets if target.mac in macs)

    def _start_queries(self, name: str, peer: Peer | None, now: float) -> _Node | None:
        """Start to send queries if none are sent yet.  Return None if no address of the node is known."""
        node = self._nodes.get(name)
        if node is None and peer is not None and peer.targets:
            node = self._nodes[name] = _Node(peer.targets, now)
        return node

    def speaker_silent(self, name: str, now: float) -> bool:
        """Start to send queries to a node whose speaker is silent, before gossip calls it unreachable.

        Return True if the speakers that would take over its VIPs should do the same.  Most of them do not
        watch it, so they do not know that it is silent.
        """
        peer = self._peers.get(name)
        keeps_vips = self.vips_can_stay and name in self._speakers and name in self._keeping
        if not keeps_vips or name in self._nodes:
            return False
        self._start_queries(name, peer, now)
        return True

    def answered(self, target: Target, interface: str) -> None:
        """Record that another node has answered a query on this interface."""
        for node in self._nodes.values():
            if target in node.targets:
                node.answered.setdefault(interface, {})[target.mac] = node.queries

    def give_up(self, name: str) -> None:
        """Let a node lose its VIPs, although it may still work.

        Another speaker answers in its place, but the hosts on the LAN do not get these answers.
        """
        if name not in self._speakers:
            self._lose(name)

    def tick(self, now: float) -> list[Target]:
        """Decide which nodes still work, and return the queries that are due."""
        queries: list[Target] = []
        for name, node in tuple(self._nodes.items()):
            if now < node.due_at:
                continue
            if now - node.due_at > LATE and not node.postponed:
                node.postponed, node.due_at = True, now + READ_TIME
                continue
            node.postponed = False
            node.queries += 1
            if not self._judge(name, node, now):
                continue
            if not node.judged:
                # Delays of this process must not add up, or the decision comes too late.
                node.due_at = max(node.due_at + FIRST_INTERVAL, now + FIRST_INTERVAL / 2)
            elif node.unanswered > 0:
                node.due_at = now + SHORT_INTERVAL
            else:
                is_urgent = node.has_stand_in or node.away_since is None
                node.due_at = now + INTERVAL * (1 if is_urgent else max(1, len(self._speakers) / MAX_ASKERS))
            queries += node.targets
        return queries

    def next_deadline(self) -> float:
        return min((node.due_at for node in self._nodes.values()), default=float("inf"))

    def _judge(self, name: str, node: _Node, now: float) -> bool:
        """Decide whether the node still works.  Return False if it needs no more queries."""
        if node.away_since is None and node.queries > MAX_EARLY_QUERIES:
            del self._nodes[name]
            return False
        if node.away_since is None or not node.judged:
            return True
        if node.lives and now < node.away_since + self._stand_in_time:
            return True
        if not node.answered and name not in self._doubted:
            # The first answers may be lost, so believe another speaker that got some.  Do this only once:
            # the node may be on another network.
            self._doubted.add(name)
            self._known.discard(name)
        self._lose(name)
        return False

    def _lose(self, name: str) -> None:
        self._nodes.pop(name, None)
        if name not in self._speakers:
            self._keeping.discard(name)
