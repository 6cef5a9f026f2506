"""Finds out whether a node still works although its speaker is down.  Does no I/O.

Such a node is *away*: its speaker has crashed or is being replaced, but its kernel may still forward packets.
Then the node keeps its VIPs, and no connection is reset.  To find out, this node pings the node's own
addresses over IP (`kernel_pings.py`).  No ping is sent while all speakers run.

A starting speaker does not know the away nodes.  Its peers report them when they tell it the VIPs' owners,
and it then pings them itself.

If the kernel stops replying, the node loses its VIPs until its speaker runs again.  New replies are not
enough, because a machine that boots replies long before it forwards packets.  A host that forges the
replies can delay a failover, but at most for the *stand-in time*: the longest time for which a peer, the
*stand-in*, does proxy ARP for the node's VIPs.

Each node has one state:

    from                  to         when
    any                   Running    gossip reaches its speaker
    Running               Suspected  its speaker misses a gossip ping
    Suspected             Running    `MAX_EARLY_PINGS` were sent, and gossip still reaches its speaker
    Running, Suspected    Away       gossip loses its speaker, or the speaker stops
    Away                  Failed     its kernel is silent, the stand-in time is over, or it leaves the cluster
    Away                  Unknown    its kernel has not replied to a single ping; only the first time
    Failed                Unknown    any speaker returns
    Unknown               Away       a peer reports it as away
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

from msgspec import Struct, field

from memberlist import Node, State
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.metadata import Ability

FIRST_PINGS: Final = 3
"""Number of pings before the first decision whether a node works."""
MAX_LOST_PINGS: Final = 6
"""Number of lost pings in a row after which a node that has replied before counts as dead.  If the LAN
loses 3 % of the frames, this happens to a working node once in eight days without its speaker.
"""
MAX_EARLY_PINGS: Final = 25
"""Largest number of pings to a node while gossip only suspects that its speaker has failed."""
MAX_PINGERS: Final = 32
"""Number of speakers that may all ping one node at the full rate.  In a larger cluster, only the stand-ins
do.  The other speakers ping less often, so that together they send as many pings as 32 would.  A node that is
only suspected is then pinged only by its *watchers*, the few peers that ping its speaker in gossip, and by
the nodes that would take its VIPs.
"""
AWAY_REPORT_TTL: Final = 1.0
"""Seconds for which a peer's report that a node is away counts."""
MAX_AWAY_REPORTS: Final = 1024


class PingTimes(Struct, frozen=True):
    """The timing of the pings to another node, in seconds.

    A node that has lost power counts as failed `FIRST_PINGS * first_interval` after the first ping.  A node
    that dies while it is away needs at most `interval + MAX_LOST_PINGS * retry_interval`.
    """

    first_interval: float = 0.008
    """Time between the first pings.  A kernel replies within a millisecond.  So the node has had enough time
    when gossip declares its speaker unreachable, which is at least 28 ms after the first ping.
    """
    retry_interval: float = 0.01
    """Time from a lost ping to the next ping."""
    interval: float = 0.03
    """Time between two pings to a node that replies."""


class Target(NamedTuple):
    """An IP address of another node, and the MAC address of the interface that has it."""

    address: bytes
    mac: bytes

    @property
    def is_link_local(self) -> bool:
        """True for an IPv6 link-local address."""
        return len(self.address) == 16 and self.address.startswith(b"\xfe\x80")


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
    """True if the speaker knows that an away node can keep its VIPs.  MetalLB's speakers and the oldest of
    Crier always take over the VIPs of a speaker that is down.
    """
    away_nodes: tuple[tuple[str, Target], ...] = ()
    """The away nodes that the speaker's metadata names.  Only earlier releases name any."""
    stopping: bool = False
    """True if the speaker is reachable by gossip, but about to stop.  Its node keeps its VIPs."""

    @classmethod
    def of(cls, node: Node) -> Peer:
        metadata = member_metadata.decode_or_default(node.meta)
        # Two parallel lists.  An interface's address can be empty, and overlong metadata omits them all.
        interfaces = (*zip(metadata.addresses, metadata.macs, strict=False), *metadata.vlans)
        return cls(
            name=node.name,
            targets=tuple(Target(address, mac) for address, mac in interfaces if address),
            reachable=node.reachable and not metadata.stopping,
            suspected=node.state is State.SUSPECT,
            has_left=node.state is State.LEFT,
            stands_in=Ability.STANDS_IN in member_metadata.find_abilities(node.meta),
            away_nodes=tuple((away.name, Target(away.address, away.mac)) for away in metadata.away_nodes),
            stopping=node.reachable and metadata.stopping,
        )

    @property
    def needs_each_update(self) -> bool:
        """True if each update must look at this speaker, even if gossip has no news about it: it is
        suspected, stops, or is of an earlier release.
        """
        if self.reachable:
            return self.suspected or bool(self.away_nodes) or not self.stands_in
        return self.stopping


class _Pinger(Struct):
    """The pings to one node, and its replies."""

    targets: tuple[Target, ...]
    due_at: float
    pings: int = 0
    """Number of pings that were sent to the node."""
    replies: dict[str, dict[bytes, int]] = field(default_factory=dict)
    """For each local interface, the MAC addresses that have replied there, and the number of the last ping to
    which each has replied.
    """
    has_stand_in: bool = False
    """True if this speaker stands in for the node's speaker."""

    @property
    def is_conclusive(self) -> bool:
        """True if the node has had enough time to reply to the first pings."""
        return self.pings > FIRST_PINGS

    @property
    def lost_pings(self) -> int:
        """Number of lost pings in a row, on the interface that has lost the most."""
        last_answered = min((max(by_mac.values()) for by_mac in self.replies.values()), default=0)
        # The newest ping does not count, because its reply may be on its way.
        return self.pings - 1 - last_answered

    @property
    def macs(self) -> Mapping[str, bytes]:
        """For each local interface, the node's MAC address that replies there.

        If the node has several interfaces in one subnet, its speaker lists the interface in use first.
        """
        macs = {}
        for interface, last_answered in self.replies.items():
            newest = max(last_answered.values())
            still_replying = {mac for mac, ping in last_answered.items() if ping > newest - MAX_LOST_PINGS}
            macs[interface] = next(target.mac for target in self.targets if target.mac in still_replying)
        return macs

    @property
    def is_alive(self) -> bool:
        return bool(self.replies) and self.lost_pings < MAX_LOST_PINGS


class _Running(Struct, frozen=True):
    """Gossip reaches the node's speaker.  The node gets no pings."""


class _Suspected(Struct, frozen=True):
    """The speaker has missed a gossip ping.  Pings start now, to have a result when gossip decides."""

    pinger: _Pinger


class _Away(Struct, frozen=True):
    """The speaker is down.  The node keeps its VIPs while its kernel replies."""

    pinger: _Pinger
    since: float


class _Failed(Struct, frozen=True):
    """The node keeps no VIP, whatever peers report.  The state lasts until its speaker or another returns."""


class _Unknown(Struct, frozen=True):
    """The node keeps no VIP, unless a peer reports it as away."""


_State: TypeAlias = _Running | _Suspected | _Away | _Failed | _Unknown


class _Node(Struct):
    """Another node."""

    name: str
    state: _State = field(default_factory=_Unknown)
    """Only `AwayNodes._enter` changes it."""
    peer: Peer | None = None
    """Its speaker.  None if gossip has never known it, or has removed it."""
    had_second_chance: bool = False
    """True if it went from `_Away` to `_Unknown` since its speaker last ran."""


class _AwayReport(NamedTuple):
    """A peer's report that a node is away, with the address to ping."""

    target: Target
    until: float


class AwayNodes:
    """Decides which nodes keep their VIPs although their speakers do not run."""

    def __init__(self, me: str, stand_in_time: float) -> None:
        """Let a node keep its VIPs without its speaker for at most `stand_in_time` seconds."""
        self._me, self._stand_in_time = me, stand_in_time
        self.times = PingTimes()
        """May be replaced at any moment.  The new times apply from each node's next ping."""
        self.are_stand_ins_possible = False
        """True if away nodes can keep their VIPs, which all speakers must support.  Otherwise VIPs move as
        soon as a speaker is unreachable.
        """
        self._nodes: dict[str, _Node] = {}
        self._reports: dict[str, _AwayReport] = {}

        # Indexes of `_nodes`, so that no event needs a loop over the whole cluster.
        self._pinged: dict[str, _Suspected | _Away] = {}
        self._failed: set[str] = set()
        self._unsettled_peers: dict[str, Peer] = {}
        """The peers for which `Peer.needs_each_update` holds."""
        self._running_speakers = frozenset({me})

    # -- results -------------------------------------------------------------------------------------------

    @property
    def running_speakers(self) -> frozenset[str]:
        """The speakers that count as running.

        A speaker that gossip has just lost still counts, until the first pings have shown whether its
        node is away or has failed.
        """
        waiting = {name for name, state in self._pinged.items() if not state.pinger.is_conclusive}
        reached = self._running_speakers
        return reached if waiting <= reached else reached | waiting  # avoids copying 1,000 names

    @property
    def is_alone(self) -> bool:
        """True if gossip reaches no other speaker, even if the first pings to their nodes are not over."""
        return len(self._running_speakers) == 1

    @property
    def macs_by_away_node(self) -> Mapping[str, Mapping[str, bytes]]:
        """The away nodes, each with the local interfaces on which it replies, and its MAC address there."""
        return {
            name: state.pinger.macs
            for name, state in self._pinged.items()
            if isinstance(state, _Away) and state.pinger.is_conclusive
        }

    @property
    def pinged_addresses(self) -> frozenset[bytes]:
        """The IP addresses of other nodes that get pings now."""
        pingers = (state.pinger for state in self._pinged.values())
        return frozenset(target.address for pinger in pingers for target in pinger.targets)

    def list_replying_targets(self, name: str) -> tuple[Target, ...]:
        """Return the addresses at which an away node replies to pings."""
        if (state := self._pinged.get(name)) is None:
            return ()
        macs = set(state.pinger.macs.values())
        return tuple(target for target in state.pinger.targets if target.mac in macs)

    def list_own_addresses(self, name: str) -> tuple[Target, ...]:
        """Return all addresses of a node that get pings."""
        return state.pinger.targets if (state := self._pinged.get(name)) is not None else ()

    # -- news from gossip ----------------------------------------------------------------------------------

    def update(self, changed: Iterable[Peer], leaving: AbstractSet[str], now: float) -> None:
        """Apply the changed gossip members.  `leaving`: nodes that keep no VIP without their speaker."""
        peers = {peer.name: peer for peer in changed if peer.name != self._me}
        for peer in peers.values():
            self._store(peer)
        self._update_running_speakers(peers)
        # One speaker that takes VIPs over while its peers stand in would cause a split brain.
        all_stand_in = all(peer.stands_in for peer in self._unsettled_peers.values() if peer.reachable)
        self.are_stand_ins_possible = self._stand_in_time > 0 and all_stand_in
        self._reports = {name: report for name, report in self._reports.items() if now < report.until}
        if self.are_stand_ins_possible:
            self._adopt_reports(now)
        for name in sorted({*peers, *self._unsettled_peers, *self._pinged}):
            node = self._nodes[name]
            if name in self._running_speakers:
                self._handle_running_speaker(node, self._may_keep_vips(node, leaving), now)
            else:
                self._handle_lost_speaker(node, self._may_keep_vips(node, leaving), now)

    def forget(self, name: str) -> None:
        """Drop a dead member that gossip has removed.  Its node may still keep its VIPs."""
        self._unsettled_peers.pop(name, None)
        if (node := self._nodes.get(name)) is not None:
            node.peer, node.had_second_chance = None, False
            self._drop_if_unused(node)

    def handle_silent_speaker(self, name: str, now: float) -> bool:
        """Start pings to a node whose speaker is silent, before gossip declares the speaker unreachable.

        Return True if the speakers that would take over its VIPs should do the same.  Most of them do not
        watch the node, so they do not know that it is silent.
        """
        node = self._nodes.get(name)
        if node is None or not isinstance(node.state, _Running) or not self.are_stand_ins_possible:
            return False
        self._suspect(node, now)
        return True

    def _store(self, peer: Peer) -> None:
        self._find_or_add(peer.name).peer = peer
        if peer.needs_each_update:
            self._unsettled_peers[peer.name] = peer
        else:
            self._unsettled_peers.pop(peer.name, None)

    def _update_running_speakers(self, changed: Mapping[str, Peer]) -> None:
        running = {name for name, peer in changed.items() if peer.reachable}
        returned = running - self._running_speakers
        lost = self._running_speakers.intersection(changed) - running
        if returned or lost:
            self._running_speakers = (self._running_speakers | returned) - lost
        if returned:
            # A partition may have ended.  A node that this side saw fail may be away on the other side, with
            # a stand-in.  Without new pings, the two sides would disagree about the owner of its VIPs.
            for name in tuple(self._failed):
                self._enter(self._nodes[name], _Unknown())

    def _may_keep_vips(self, node: _Node, leaving: AbstractSet[str]) -> bool:
        """Return True if a node may keep its VIPs without its speaker."""
        # If a node leaves the cluster, its speaker never returns, but its kernel may reply for a long
        # time.  So such a node must lose its VIPs at once.
        has_left = node.peer is not None and node.peer.has_left
        return self.are_stand_ins_possible and node.name not in leaving and not has_left

    # -- news from other speakers --------------------------------------------------------------------------

    def handle_away_report(self, name: str, target: Target, now: float) -> bool:
        """Note that a peer reports a node as away.  Return True if `update` must be called."""
        if name in self._running_speakers:
            return False
        if name in self._reports or len(self._reports) < MAX_AWAY_REPORTS:
            # The report is kept even if this speaker has its own result, which may expire in the next moment.
            self._reports[name] = _AwayReport(target, now + AWAY_REPORT_TTL)
        return self._is_unknown(name)

    def _adopt_reports(self, now: float) -> None:
        """Start pings to unknown nodes that may be away.

        Otherwise a speaker that has just started would take over the VIPs of working nodes.
        """
        for peer in self._unsettled_peers.values():
            if peer.stopping and peer.targets:
                # A stopping speaker reports its own node.
                self._adopt_report(peer.name, peer.targets, now)
        for name, report in self._reports.items():
            self._adopt_report(name, (report.target,), now)
        for peer in self._unsettled_peers.values():
            for name, target in peer.away_nodes:
                self._adopt_report(name, (target,), now)

    def _adopt_report(self, name: str, targets: tuple[Target, ...], now: float) -> None:
        # No report revives a failed node.  Otherwise two speakers could keep it alive by telling each other.
        if self._is_unknown(name):
            self._enter(self._find_or_add(name), _Away(_Pinger(targets, now), now))

    def _is_unknown(self, name: str) -> bool:
        node = self._nodes.get(name)
        return name not in self._running_speakers and (node is None or isinstance(node.state, _Unknown))

    # -- pings ---------------------------------------------------------------------------------------------

    def ping_at_full_rate(self, name: str, now: float) -> None:
        """Ping a node at the full rate, because this speaker stands in for it."""
        if (state := self._pinged.get(name)) is not None and not state.pinger.has_stand_in:
            state.pinger.has_stand_in = True
            state.pinger.due_at = min(state.pinger.due_at, now + self.times.interval)

    def handle_reply(self, target: Target, interface: str) -> None:
        """Note that a node has replied to a ping on a local interface."""
        for state in self._pinged.values():
            if target in state.pinger.targets:
                state.pinger.replies.setdefault(interface, {})[target.mac] = state.pinger.pings

    def mark_failed(self, name: str) -> None:
        """Let an away node lose its VIPs, although it may still work.

        A stand-in responds for it, but the hosts on the LAN do not get these ARP replies.
        """
        if isinstance(self._pinged.get(name), _Away):
            self._enter(self._nodes[name], _Failed())

    def tick(self, now: float) -> dict[str, tuple[Target, ...]]:
        """Decide which nodes still work, and return those whose next ping is due, with their addresses.

        Pass all replies that have arrived to `handle_reply` first.
        """
        pings: dict[str, tuple[Target, ...]] = {}
        for name, state in tuple(self._pinged.items()):
            pinger = state.pinger
            if now < pinger.due_at:
                continue
            pinger.pings += 1
            self._judge(self._nodes[name], now)
            if name in self._pinged:
                pinger.due_at = self._schedule_ping(state, now)
                pings[name] = pinger.targets
        return pings

    def next_deadline(self) -> float:
        return min((state.pinger.due_at for state in self._pinged.values()), default=float("inf"))

    def _schedule_ping(self, state: _Suspected | _Away, now: float) -> float:
        """Return the time of the next ping."""
        pinger, times = state.pinger, self.times
        if not pinger.is_conclusive:
            # Delays of this process must not add up, or the decision comes too late.
            return max(pinger.due_at + times.first_interval, now + times.first_interval / 2)
        if pinger.lost_pings > 0:
            return now + times.retry_interval
        if pinger.has_stand_in or isinstance(state, _Suspected):
            return now + times.interval
        # All speakers ping this node.  In a large cluster they would flood it.
        return now + times.interval * max(1, len(self._running_speakers) / MAX_PINGERS)

    # -- transitions ---------------------------------------------------------------------------------------

    def _handle_running_speaker(self, node: _Node, may_keep_vips: bool, now: float) -> None:
        """Choose the state of a node whose speaker gossip reaches."""
        node.had_second_chance = False
        state = node.state
        is_trusted_by_gossip = node.peer is not None and not node.peer.suspected
        if is_trusted_by_gossip:
            # A watcher notices a silence before gossip does, so the pings that it has requested go on.
            if not isinstance(state, _Suspected):
                self._enter(node, _Running())
        elif not may_keep_vips:
            self._enter(node, _Running())  # its VIPs move even if its kernel replies
        elif isinstance(state, _Suspected | _Away):
            self._enter(node, _Suspected(state.pinger))
        else:
            self._enter(node, _Running())
            # In a large cluster, one lost gossip ping would make all speakers send pings.
            if len(self._running_speakers) <= MAX_PINGERS:
                self._suspect(node, now)

    def _suspect(self, node: _Node, now: float) -> None:
        """Start pings to a node whose speaker may have failed."""
        if (pinger := _start_pinger(node, now)) is not None:
            self._enter(node, _Suspected(pinger))

    def _handle_lost_speaker(self, node: _Node, may_keep_vips: bool, now: float) -> None:
        """Choose the state of a node whose speaker is unreachable or stops."""
        state = node.state
        if isinstance(state, _Failed | _Unknown):
            return  # it may be booting: then its kernel replies, but forwards no packets
        if not may_keep_vips:
            self._enter(node, _Failed())
        elif isinstance(state, _Suspected):
            # The replies so far count.  Starting the pings again would delay the failover from a dead node.
            self._enter(node, _Away(state.pinger, now))
            self._judge(node, now)
        elif isinstance(state, _Running):
            pinger = _start_pinger(node, now)
            self._enter(node, _Failed() if pinger is None else _Away(pinger, now))

    def _judge(self, node: _Node, now: float) -> None:
        """Decide from the replies so far whether a node still works, and needs more pings."""
        match node.state:
            case _Suspected(pinger) if pinger.pings > MAX_EARLY_PINGS:
                self._enter(node, _Running())  # a lost gossip ping must not cause endless pings
            case _Away(pinger) if not pinger.is_conclusive:
                pass  # one lost frame must not move the VIPs of a node that works
            case _Away(pinger) if not pinger.replies and not node.had_second_chance:
                # This node has got no reply at all, but a peer may have.  `_Unknown` lets a peer's report
                # start the pings again.  Allow that only once: if the node is on another network than this
                # one, the pings would start again and again.
                node.had_second_chance = True
                self._enter(node, _Unknown())
            case _Away(pinger, since) if not pinger.is_alive or now >= since + self._stand_in_time:
                self._enter(node, _Failed())

    def _enter(self, node: _Node, state: _State) -> None:
        """Change the state of a node, and the indexes with it."""
        node.state = state
        if isinstance(state, _Suspected | _Away):
            self._pinged[node.name] = state
        else:
            self._pinged.pop(node.name, None)
        if isinstance(state, _Failed):
            self._failed.add(node.name)
        else:
            self._failed.discard(node.name)
        self._drop_if_unused(node)

    def _find_or_add(self, name: str) -> _Node:
        """Return a node.  Add it if it is new."""
        if name not in self._nodes:
            self._nodes[name] = _Node(name)
        return self._nodes[name]

    def _drop_if_unused(self, node: _Node) -> None:
        """Drop a node about which nothing is known, so that deleted nodes use no memory."""
        if isinstance(node.state, _Unknown) and node.peer is None and not node.had_second_chance:
            del self._nodes[node.name]


def _start_pinger(node: _Node, now: float) -> _Pinger | None:
    """Return a pinger for a node, or None if none of its addresses is known."""
    return _Pinger(node.peer.targets, now) if node.peer is not None and node.peer.targets else None
