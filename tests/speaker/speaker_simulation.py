"""Simulates whole speakers without sockets: gossip and announcer of each node, on one LAN in virtual time.

A node's kernel can live without its speaker.  The same seed gives the same run.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeAlias

import msgspec

from memberlist import Delegate
from memberlist.driver import reconnect
from memberlist.effects import Effect as GossipEffect
from memberlist.effects import Notify
from memberlist.testing import Host, Simulation
from memberlist.wire.messages import Address, PushPull, StreamMessage
from speaker.dataplane.l2.answers import pack
from speaker.dataplane.l2.gratuitous import ROUNDS, AnnouncementSchedule
from speaker.dataplane.ownership.core import Ownership
from speaker.dataplane.ownership.dialogue import Dialogue
from speaker.dataplane.ownership.effects import (
    Announce,
    Effect,
    Send,
    StartAnswering,
    StopAnnouncing,
    StopAnswering,
)
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.away_nodes import Target
from speaker.dataplane.peers.gossip import LIST_TIMEOUT
from speaker.dataplane.peers.metadata import ABILITIES, MemberMetadata
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.peers.view import Peers
from speaker.ipc.messages import DesiredState, Vip
from tests.speaker.announcers import apply, sees

SYN_TIMEOUT: Final = 1.0
"""Seconds until Linux repeats a SYN.  The time doubles with each further attempt."""
RETRANSMIT: Final = 0.2
"""Seconds until Linux repeats a later segment on a LAN."""
SEGMENTS: Final = 4
"""Number of TCP segments in a push/pull of gossip."""


_View: TypeAlias = tuple[str, frozenset[str]]
"""A VIP, and the side of a partition from which hosts ask for it."""


class _Gossip(Delegate):
    """Gives gossip a speaker's metadata and records."""

    def __init__(self, name: str, simulation: SpeakerSimulation) -> None:
        self._name, self._simulation = name, simulation
        self.stopping = False
        self.speaker: Speaker | None = None

    @property
    def metadata(self) -> MemberMetadata:
        mac = _mac(self._name)
        metadata = MemberMetadata((mac,), (), (mac,), self.stopping, abilities=int(ABILITIES))
        return msgspec.structs.replace(metadata, **self._simulation.test_results.get(self._name, {}))

    def node_meta(self, limit: int = 512) -> bytes:
        return member_metadata.encode(self.metadata)

    def inform_first(self, name: str) -> Collection[str]:
        return self.speaker.ownership.list_successors(name)

    def local_state(self, join: bool) -> bytes:
        return self.speaker.dialogue.get_state(join=join)

    def merge_remote_state(self, state: bytes, join: bool) -> None:
        self._simulation.at(0.0, partial(self._simulation.merge, self.speaker, state))


@dataclass(eq=False)
class Speaker:
    """The simulated process of one speaker."""

    host: Host
    ownership: Ownership
    peers: Peers
    dialogue: Dialogue
    reached: bool = False
    answering: dict[str, str] = field(default_factory=dict)
    """For each VIP the node whose MAC address the speaker answers with."""
    stops: bool = False
    announcements: AnnouncementSchedule[str] = field(default_factory=AnnouncementSchedule)
    frames: list[tuple[str, str]] = field(default_factory=list)
    """VIP and sender of each announcement that waits while the process is frozen."""
    wake_at: float = float("inf")
    received: int = 0
    """The frame counter of the node."""


class SpeakerSimulation(Simulation):
    """A simulated cluster in which every node is a candidate for every VIP, in different orders.

    The VIPs are IPv4 and IPv6 addresses in turn.
    """

    def __init__(
        self,
        *,
        seed: int,
        size: int,
        vips: int,
        stand_in_time: float = 0.0,
        equal: bool = False,
        **settings: Any,
    ) -> None:
        """`equal`: True if all candidates are equally preferred, so that VIPs do not move back."""
        self.stand_in_time = stand_in_time
        self.dead_nodes: set[str] = set()
        """Nodes without power."""
        self.leaving: frozenset[str] = frozenset()
        """Nodes that the API describes as leaving."""
        self.sides: tuple[frozenset[str], ...] = (frozenset(f"n{number}" for number in range(size)),)
        """The nodes on each side of a partition.  Each side has hosts that ask for the VIPs."""
        self.unplugged: frozenset[str] = frozenset()
        """Nodes that get no frame at all, not even from a client."""
        self.has_second_lan = False
        """True if the kernels also reach each other on eth1, which no partition cuts.  Gossip uses eth0."""
        self.has_isolated_ports = False
        """True if no frame passes between two nodes on eth0.  Gossip uses eth1."""
        self.test_results: dict[str, dict[str, Any]] = {}
        """The fields of each speaker's metadata that say what it has found out about its node."""
        self.speakers: dict[str, Speaker] = {}
        self.outages: list[tuple[str, float, float]] = []
        """VIP, begin and end of each time without an answer."""
        self.shared: list[tuple[str, float, float]] = []
        """VIP, begin and end of each time in which hosts may find two nodes."""
        self.moves: list[tuple[str, float, str]] = []
        """VIP, time and node whenever another node than before answers or is answered for."""
        self.last_heard: dict[str, dict[str, str]] = {}
        """By VIP, the sender of the last announcement that each node has received."""
        self.streams_take = 0.0
        """Additional seconds for each TCP exchange."""
        self._silent: dict[_View, float] = {}
        self._shared: dict[_View, float] = {}
        self._last: dict[_View, set[str]] = {}
        self._loaded: set[str] = set()
        self._chance = random.Random(f"lan {seed}")
        self._names = [f"n{number}" for number in range(size)]
        self.state = DesiredState(1, self._make_vips(vips, tiers=(size,) if equal else ()))
        self._texts = {pack(vip.address): vip.address for vip in self.state.vips}
        self._metadata: dict[str, _Gossip] = {}
        settings = {"watch": True, "ping_hosts": True, **settings}
        super().__init__(seed=seed, size=size, delegate=self._make_delegate, **settings)
        for speaker in self.speakers.values():
            self._reach(speaker)

    def _make_vips(self, count: int, tiers: tuple[int, ...]) -> tuple[Vip, ...]:
        addresses = [
            f"{'192.0.2.' if number % 2 else '2001:db8::'}{number}" for number in range(1, count + 1)
        ]
        shuffle = partial(self._chance.sample, self._names, len(self._names))
        return tuple(Vip(vip, ("ns/svc",), tuple(shuffle()), tiers=tiers) for vip in addresses)

    def _make_delegate(self, name: str) -> Delegate:
        self._metadata[name] = _Gossip(name, self)
        return self._metadata[name]

    def merge(self, speaker: Speaker, state: bytes) -> None:
        if speaker.host.running:
            for effects in speaker.dialogue.merge_state(state, lambda: self.now, self.now):
                self._act(speaker, effects)

    def start(self, name: str, address: str | None = None, **settings: Any) -> Host:
        host = super().start(name, address, **settings)
        self.dead_nodes.discard(name)
        announcer, peers = Ownership(name, membership=True), Peers(name, host.core.node, self.stand_in_time)
        dialogue = Dialogue(announcer, peers, random.Random(f"{name} {self.now}"))
        dialogue.texts, peers.leaving = self._texts, self.leaving
        peers.find_interface = self._find_interface
        speaker = self.speakers[name] = self._metadata[name].speaker = Speaker(
            host, announcer, peers, dialogue
        )
        peers.set_own(self._metadata[name].metadata)
        peers.notice(name)
        self._configure(speaker)
        speaker.ownership.open(self.now)
        self._view(speaker)
        self._keep_joined(speaker, reconnect.FIRST_DIALS if self.now else reconnect.DIALS)
        return host

    def _configure(self, speaker: Speaker) -> None:
        self._act(speaker, apply(speaker.ownership, self.state, self.now))

    def crash(self, name: str) -> None:
        """Kill the speaker.  Its node lives."""
        self.kill(name)
        self._look()

    def power_off(self, name: str) -> None:
        self.dead_nodes.add(name)
        super().crash(name)
        self._look()

    def stop(self, name: str) -> None:
        """Stop the speaker with SIGTERM.  It ends when another speaker answers."""
        speaker = self.speakers[name]
        staying = speaker.peers.kernels.vips_can_stay and name not in speaker.peers.leaving
        speaker.stops = True
        if staying:
            self._metadata[name].stopping = True
            self._send_metadata(speaker)
        self._act(speaker, speaker.ownership.leave(self.now, staying=staying))
        if not staying:
            self.leave(name)

    def _send_metadata(self, speaker: Speaker) -> None:
        self._perform(speaker.host, speaker.host.core.update(self.now + speaker.host.clock)[1])

    def set_test_results(self, name: str, **fields: Any) -> None:
        """Let a speaker find out something else about its node.  See `test_results`."""
        self.test_results[name] = fields
        self._publish_test_results(self.speakers[name])

    def _publish_test_results(self, speaker: Speaker) -> None:
        if speaker.host.running and self.now < speaker.host.frozen_until:
            self._at(speaker.host.frozen_until, partial(self._publish_test_results, speaker))
        elif speaker.host.running:
            self._send_metadata(speaker)
            speaker.peers.set_own(self._metadata[speaker.host.name].metadata)
            self._view(speaker)

    def set_leaving(self, *names: str) -> None:
        self.leaving = frozenset(names)
        for speaker in self.speakers.values():
            speaker.peers.leaving = self.leaving
            if speaker.host.running:
                self._view(speaker)

    def record_owners(self, among: Collection[str] = ()) -> None:
        """Do the controller's part: put the node that has each VIP first, and inform all speakers.

        `among`: during a partition, the nodes that reach the API.
        """
        among = among or self.speakers.keys()
        vips = []
        for vip in self.state.vips:
            (owner,) = self.owners(vip.address) & set(among)
            candidates = (owner, *(name for name in vip.candidates if name != owner))
            vips.append(msgspec.structs.replace(vip, candidates=candidates))
        self.state = DesiredState(self.state.generation + 1, tuple(vips))
        for name in among:
            speaker = self.speakers[name]
            self._act(speaker, apply(speaker.ownership, self.state, self.now))

    def partition(self, *sides: Collection[str]) -> None:
        """Separate these groups of nodes until `heal`.  Each node belongs to one of them."""
        super().partition(*sides)
        self._see_from(*sides)

    def unplug(self, *names: str) -> None:
        """Let the switch drop all frames of these nodes until `heal`."""
        rest = set(self._names) - set(names)
        self.partition(*([name] for name in names), *([rest] if rest else []))
        self.unplugged = frozenset(names)

    def heal(self) -> None:
        super().heal()
        self.unplugged = frozenset()
        self._see_from(self._names)

    def _see_from(self, *sides: Collection[str]) -> None:
        """End the records of the present sides, and begin those of other ones."""
        for (address, _), since in self._silent.items():
            self.outages += [(address, since, self.now)] if self.now > since else []
        self.shared += [(address, since, self.now) for (address, _), since in self._shared.items()]
        for record in (self._silent, self._shared, self._last):
            record.clear()
        self.sides = tuple(map(frozenset, sides))
        self._look()

    def believe(self, name: str, members: set[str]) -> None:
        """Let a speaker take these nodes for the living ones, until its gossip has news."""
        self._act(self.speakers[name], sees(self.speakers[name].ownership, members, self.now))

    def load(self, name: str, pause: Callable[[], float], work: Callable[[], float]) -> None:
        """Freeze a speaker for `pause` seconds after each `work` seconds, until `relieve`."""
        self._loaded.add(name)

        def take() -> None:
            if name in self._loaded:
                stands = pause()
                self.freeze(name, stands)
                self.at(stands + work(), take)

        self.at(work(), take)

    def relieve(self) -> None:
        self._loaded.clear()

    # ------------------------------------------------------------------------------ what is observed

    def answering(self, vip: str) -> list[str]:
        return [name for name, one in self.speakers.items() if one.host.running and vip in one.answering]

    def owners(self, vip: str) -> set[str]:
        """Return the living nodes that hosts on the LAN find when they ask for the VIP."""
        return set().union(*(self._owners(vip, side) for side in self.sides))

    def _owners(self, vip: str, side: frozenset[str]) -> set[str]:
        claims = {self.speakers[name].answering[vip] for name in self.answering(vip) if name in side}
        return (claims & side) - self.dead_nodes

    def _expects_answer(self, address: str, side: frozenset[str]) -> bool:
        """Return whether a host on this side should get answers for a VIP."""
        return True

    def _look(self) -> None:
        for entry in self.state.vips:
            for side in self.sides:
                self._look_from(entry.address, side)

    def _look_from(self, address: str, side: frozenset[str]) -> None:
        view, owners = (address, side), self._owners(address, side)
        before = self._last.get(view, set())
        self.moves += [(address, self.now, owner) for owner in sorted(owners - before)]
        self._last[view] = owners or before
        if len(owners) > 1:
            self._shared.setdefault(view, self.now)
        elif (began := self._shared.pop(view, None)) is not None:
            self.shared.append((address, began, self.now))
        if owners or not self._expects_answer(address, side):
            since = self._silent.pop(view, None)
            if since is not None and self.now > since:
                self.outages.append((address, since, self.now))
        else:
            self._silent.setdefault(view, self.now)

    # ----------------------------------------------------------------------------- the data plane's part

    def _perform(self, host: Host, effects: Sequence[GossipEffect]) -> None:
        super()._perform(host, effects)
        events = [effect.event for effect in effects if isinstance(effect, Notify)]
        speaker = self.speakers.get(host.name)
        if not events or speaker is None or speaker.host is not host:
            return
        for event in events:
            if effects := speaker.dialogue.handle(event, self.now, self.now):
                self._act(speaker, effects)
        self._arm(speaker)  # changes of members wait for the next turn, as in `DataPlane`
        if not speaker.reached and len(speaker.peers.view.reachable) > 1:
            self._at(self.now + LIST_TIMEOUT, partial(self._reach, speaker))  # as in `Gossip`

    def _view(self, speaker: Speaker) -> None:
        speaker.peers.is_outdated = True
        self._act(speaker, speaker.dialogue.catch_up(self.now))

    def _query_nodes(self, speaker: Speaker) -> None:
        """Send queries to the kernels of nodes whose speaker is away."""
        for target in speaker.peers.tick(self.now):
            name, me = target.mac.decode().strip(), speaker.host.name
            is_cut = self.network.cut & {(name, me), (me, name)}
            is_lost = min(self._chance.random(), self._chance.random()) < self.network.loss
            interfaces = [self._gossip_interface] * (not is_cut) + ["eth1"] * self.has_second_lan
            for interface in interfaces if self._kernel_answers(name) and not is_lost else ():
                self._at(self.now + self._delay(), partial(self._node_answered, speaker, target, interface))
        self._act(speaker, speaker.dialogue.catch_up(self.now))

    @property
    def _gossip_interface(self) -> str:
        return "eth1" if self.has_isolated_ports else "eth0"

    def _find_interface(self, address: bytes) -> str:
        """Tell the LANs apart.  A node's address on eth0 equals its MAC address; gossip has real ones."""
        return "eth0" if len(address) == len(_mac("")) else self._gossip_interface

    def _kernel_answers(self, name: str) -> bool:
        return name not in self.dead_nodes and self.hosts[name].paused_until <= self.now

    def _node_answered(self, speaker: Speaker, target: Target, interface: str) -> None:
        if self.now < speaker.host.frozen_until:
            self._at(speaker.host.frozen_until, partial(self._node_answered, speaker, target, interface))
        else:
            speaker.peers.kernels.answered(target, interface)

    def _reach(self, speaker: Speaker) -> None:
        if not speaker.reached and speaker.host.running:
            speaker.reached = True
            self._view(speaker)
            self._act(speaker, speaker.ownership.joined(self.now))
            self._look()

    def _act(self, speaker: Speaker, effects: Sequence[Effect]) -> None:
        for effect in speaker.dialogue.address(effects, self.now):
            match effect:
                case StartAnswering(vip, _, away):
                    if not away and speaker.answering.get(vip) != speaker.host.name:
                        speaker.announcements.start(vip, self.now)
                    speaker.answering[vip] = away or speaker.host.name
                case StopAnnouncing(vip):
                    speaker.announcements.stop(vip)
                case StopAnswering(vip):
                    speaker.answering.pop(vip, None)
                    speaker.announcements.stop(vip)
                case Send(names, payload) if speaker.host.running:
                    self._perform(speaker.host, speaker.host.core.send_user(names, payload))
                case Announce(vip, rounds):
                    speaker.announcements.start(vip, self.now, rounds or ROUNDS)
        self._announce(speaker)
        if effects:
            self._look()
        if speaker.stops and not speaker.ownership.answering and speaker.host.running:
            self.crash(speaker.host.name)
        self._arm(speaker)

    def _announce(self, speaker: Speaker) -> None:
        sender = speaker.host.name
        for vip in speaker.announcements.due(self.now, 64):
            for name in self._names:
                lost = self._chance.random() < self.network.loss or self.has_isolated_ports
                if name != sender and not lost and (sender, name) not in self.network.cut:
                    self._at(self.now + self._delay(), partial(self._frame, name, vip, sender))

    def _frame(self, name: str, vip: str, sender: str) -> None:
        self.last_heard.setdefault(vip, {})[name] = sender
        speaker = self.speakers[name]
        if not speaker.host.running:
            return
        if self.now < speaker.host.frozen_until:
            speaker.frames.append((vip, sender))
            self._arm(speaker)
            return
        self._act(speaker, speaker.ownership.heard(vip, Sender(sender, sender), self.now))

    def _arm(self, speaker: Speaker) -> None:
        due_at = min(
            speaker.ownership.next_deadline(),
            speaker.announcements.next_deadline(),
            speaker.peers.kernels.next_deadline(),
            speaker.ownership.count_at,
        )
        if speaker.frames or speaker.peers.is_outdated:
            due_at = self.now
        at = max(due_at, self.now, speaker.host.frozen_until)
        if at < speaker.wake_at:
            speaker.wake_at = at
            self._at(at, lambda: self._turn(speaker))

    def _turn(self, speaker: Speaker) -> None:
        speaker.wake_at = float("inf")
        if not speaker.host.running:
            return
        if self.now >= speaker.host.frozen_until:
            frames, speaker.frames = speaker.frames, []
            for vip, sender in frames:
                self._act(speaker, speaker.ownership.heard(vip, Sender(sender, sender), self.now))
            if self.now >= speaker.ownership.count_at:
                speaker.received += speaker.host.name not in self.unplugged
                speaker.ownership.count_frames(speaker.received, self.now)
            if speaker.peers.is_outdated:
                self._view(speaker)
            if self.now >= speaker.peers.kernels.next_deadline():
                self._query_nodes(speaker)
            if self.now >= min(speaker.ownership.next_deadline(), speaker.announcements.next_deadline()):
                self._act(speaker, speaker.ownership.tick(self.now))
        self._arm(speaker)

    # ------------------------------------------------------- finding others, as memberlist.reconnect does

    def _keep_joined(self, speaker: Speaker, dials: int) -> None:
        if not speaker.host.running:
            return
        if self.now >= speaker.host.frozen_until:
            members = speaker.host.core.table.members
            known = {name for name, member in members.items() if not member.gone}
            if missing := [name for name in self._names if name not in known]:
                for name in reconnect.choose(missing, len(known), self._chance, dials):
                    self._join(speaker, name)
        pause = self._chance.uniform(0.8, 1.2) * reconnect.INTERVAL
        self.at(pause, lambda: self._keep_joined(speaker, reconnect.DIALS))

    def _join(self, speaker: Speaker, name: str) -> None:
        def dial() -> None:
            if speaker.host.running:
                self._push_pull(speaker.host, self.hosts[name].address, join=True)

        self._at(max(self.now, speaker.host.frozen_until), dial)

    def _exchange(
        self,
        host: Host,
        to: Address,
        request: StreamMessage,
        answered: Callable[[StreamMessage | None], None],
    ) -> None:
        def told(answer: StreamMessage | None) -> None:
            answered(answer)
            speaker = self.speakers[host.name]
            if isinstance(request, PushPull) and request.join and answer is not None and speaker.host is host:
                self._reach(speaker)

        plain = super()._exchange

        def begin() -> None:
            if self.now < host.frozen_until:  # the kernel connects, but the process sends nothing
                self._at(host.frozen_until, begin)
            else:
                plain(host, to, request, told)

        self._at(self.now + self._repeats(), begin)

    def _repeats(self) -> float:
        """Return the delay that lost segments cause in a TCP exchange."""
        loss, late, timeout = self.network.loss, self.streams_take, SYN_TIMEOUT
        while self._chance.random() < loss:
            late, timeout = late + timeout, 2 * timeout
        for _ in range(SEGMENTS):
            late += RETRANSMIT if self._chance.random() < loss else 0.0
        return late


def _mac(name: str) -> bytes:
    return name.encode().ljust(6)
