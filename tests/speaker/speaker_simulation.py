"""Simulates whole speakers without sockets: the cores of gossip and data plane, on one LAN in virtual time.

This is a second driver of `DataPlaneCore`, and has no rule of the speaker.
A node's kernel can live without its speaker.  The same seed gives the same run.
"""

from __future__ import annotations

import random
from bisect import bisect
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from ipaddress import IPv4Address
from typing import Any, Final, TypeAlias

import msgspec

from crier.election.ranking import Reason
from crier.net.packets import ip_to_bytes
from memberlist import Delegate, Node
from memberlist.driver import reconnect
from memberlist.effects import Effect as GossipEffect
from memberlist.effects import Notify
from memberlist.failover_time import DEFAULT_FAILOVER_TIME
from memberlist.testing import Host, Simulation
from memberlist.wire.messages import Address, PushPull, StreamMessage
from speaker.dataplane.dataplane_core import DataPlaneCore
from speaker.dataplane.desired_state import DecodedState
from speaker.dataplane.effects import (
    Command,
    Effect,
    NoteOverwritten,
    PublishMetadata,
    ResolveNode,
    SendSelfCheck,
    SetPacketFilter,
)
from speaker.dataplane.l2.gratuitous import GratuitousSchedule
from speaker.dataplane.l2.link_state import LinkState
from speaker.dataplane.l2.links import Link
from speaker.dataplane.l2.respond import Use
from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.dataplane.ownership.effects import (
    AnnounceTakeover,
    RepeatGratuitous,
    SendGossip,
    StartResponding,
    StopGratuitous,
    StopResponding,
)
from speaker.dataplane.peers.gossip import LIST_TIMEOUT
from speaker.dataplane.peers.pinger import ROUTED, PingReply, Target
from speaker.dataplane.peers.reboots import CheckPort
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.peers.view import PingNode
from speaker.dataplane.settings import DataPlaneSettings
from speaker.ipc.availability import Serving
from speaker.ipc.messages import ConnectionRules, DesiredState, KubeProxyState, Vip
from speaker.settings import DEFAULT_HICCUP_TIME
from tests.speaker.ownership_helpers import set_reachable

HICCUP_TIME: Final = float(DEFAULT_HICCUP_TIME.removesuffix("s"))
CONNECTION_WAIT: Final = 5.0
SYN_TIMEOUT: Final = 1.0
"""Seconds until Linux repeats a SYN.  The time doubles with each further attempt."""
RETRANSMIT: Final = 0.2
"""Seconds until Linux repeats a later segment on a LAN."""
SEGMENTS: Final = 4
"""Number of TCP segments in a push/pull of gossip."""
LAN: Final = parse_subnets(("172.16.0.0/12", "192.0.2.0/24", "2001:db8::/64"))
"""The subnets on eth0: that of the nodes' own addresses, and those of the VIPs."""
(GOSSIP_SUBNET,) = parse_subnets(("10.0.0.0/16",))
FIRST_NODE: Final = IPv4Address("172.16.0.1")
GATEWAY: Final = ip_to_bytes("172.31.255.254")
BPF_LOADING: Final = ConnectionRules(ready=False, keeps=False, spreads=False)
BPF_READY: Final = ConnectionRules(ready=True, keeps=True, spreads=False)
BPF_OFF: Final = ConnectionRules(ready=True, keeps=False, spreads=False)

_View: TypeAlias = tuple[str, frozenset[str]]
"""A VIP, and the side of a partition from which hosts ask for it."""


class Speaker(Delegate):
    """The simulated process of one speaker."""

    def __init__(self, settings: DataPlaneSettings, simulation: SpeakerSimulation) -> None:
        self.name, self._simulation = settings.node_name, simulation
        self.host: Host = None
        """None until gossip is open."""
        rng = random.Random(f"{simulation.seed} {self.name} {simulation.now}")
        self.core = DataPlaneCore(settings, self._look_up, simulation.now, rng)
        self.started_at, self.core.boot_id = simulation.now, simulation.boot_ids[self.name]
        self.core.started_at = int(simulation.now)
        self.ownership, self.peers = self.core.ownership, self.core.peers
        self.metadata = b""
        self.reached = self.stops = self.must_leave = False
        self.answering: dict[str, str] = {}
        """For each VIP the node whose MAC address the speaker responds with."""
        self.announcements = GratuitousSchedule(self.ownership.budget, count_gratuitous_frames)
        self.frames: list[tuple[str, str, Use]] = []
        """VIP, sender and kind of each frame that waits while the process is frozen."""
        self.control_addresses: frozenset[bytes] = frozenset()
        """The packet filter drops the replies of all other nodes."""
        self.wake_at = float("inf")
        self.received = 0
        """The frame counter of the node."""

    def _look_up(self, name: str) -> Node | None:
        return self.host and self.host.core.node(name)

    def node_meta(self, limit: int) -> bytes:
        return self.metadata

    def inform_first(self, name: str) -> Collection[str]:
        return self.ownership.list_successors(name)

    def failover_time(self, node: Node) -> float | None:
        return self.core.failover.for_member(node)

    def local_state(self, join: bool) -> bytes:
        return self.core.peer_protocol.get_state(self._simulation.now, join=join)

    def merge_remote_state(self, state: bytes, join: bool) -> None:
        self._simulation.at(0.0, partial(self._simulation.merge, self, state))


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
        failover_time: float = DEFAULT_FAILOVER_TIME,
        hiccup_time: float = HICCUP_TIME,
        without_persistence: Collection[str] = (),
        self_check_interval: float = 60.0,
        probe_time: float = 0.0,
        equal: bool = False,
        has_isolated_ports: bool = False,
        **settings: Any,
    ) -> None:
        """`equal`: True if all candidates are equally preferred, so that VIPs do not move back."""
        self.flags = DataPlaneSettings(
            "",
            stand_in_time=stand_in_time,
            failover_time=failover_time,
            hiccup_time=hiccup_time,
            connection_wait=CONNECTION_WAIT,
            self_check_interval=self_check_interval,
            probe_time=probe_time,
        )
        self.without_persistence = frozenset(without_persistence)
        self.bpf_delay = 0.0
        """Seconds from the start of a speaker until its BPF program is ready."""
        self.dead_nodes: set[str] = set()
        """Nodes without power."""
        self.boot_ids = {f"n{number}": 1 for number in range(size)}
        self.leaving: frozenset[str] = frozenset()
        """Nodes that the API describes as leaving."""
        self.sides: tuple[frozenset[str], ...] = (frozenset(f"n{number}" for number in range(size)),)
        """The nodes on each side of a partition.  Each side has hosts that ask for the VIPs."""
        self.unplugged: frozenset[str] = frozenset()
        """Nodes that get no frame at all, not even from a client."""
        self.firewalled: set[str] = set()
        """Nodes whose gossip port replies to no SYN."""
        self.port_errors: dict[tuple[str, int], OSError] = {}
        """By node and port, why a `CheckPort` fails.  The other ports are open."""
        self.port_checks: list[tuple[str, CheckPort]] = []
        """Each `CheckPort`, with its sender."""
        self.has_second_lan = False
        """True if the kernels also reach each other on eth1, which no partition cuts.  Gossip uses eth0."""
        self.has_isolated_ports = has_isolated_ports
        """True if no frame passes between two nodes on eth0.  Gossip uses eth1."""
        self.faults: dict[str, Serving] = {}
        """The fault of each node.  See `set_fault`."""
        self.speakers: dict[str, Speaker] = {}
        self.outages: list[tuple[str, float, float]] = []
        """VIP, begin and end of each time without a reply."""
        self.overlaps: list[tuple[str, float, float]] = []
        """VIP, begin and end of each time in which hosts may find two nodes."""
        self.moves: list[tuple[str, float, str]] = []
        """VIP, time and node whenever the ARP replies name another node than before."""
        self.last_heard: dict[str, dict[str, str]] = {}
        """By VIP, the sender of the last announcement that each node has received."""
        self.arp_frames: list[tuple[str, float]] = []
        """Sender and time of each ARP or NDP frame that a speaker has started or drawn."""
        self.tcp_delay = 0.0
        """Additional seconds for each TCP exchange."""
        self._silent: dict[_View, float] = {}
        self._shared: dict[_View, float] = {}
        self._last: dict[_View, set[str]] = {}
        self._loaded: set[str] = set()
        self._chance = random.Random(f"lan {seed}")
        self._names = [f"n{number}" for number in range(size)]
        self.state = DesiredState(1, self._make_vips(vips, tiers=(size,) if equal else ()))
        self._launched: Speaker | None = None
        settings = {"watch": True, "ping_hosts": True, **settings}
        super().__init__(seed=seed, size=size, delegate=self._launch, **settings)
        for speaker in self.speakers.values():
            self._reach(speaker)

    def _make_vips(self, count: int, tiers: tuple[int, ...]) -> tuple[Vip, ...]:
        addresses = [
            f"{'192.0.2.' if number % 2 else '2001:db8::'}{number}" for number in range(1, count + 1)
        ]
        shuffle = partial(self._chance.sample, self._names, len(self._names))
        return tuple(
            Vip(vip, ("ns/svc",), tuple(shuffle()), interfaces=("eth0",), tiers=tiers, in_subnet=True)
            for vip in addresses
        )

    def _launch(self, name: str) -> Speaker:
        """Start a process, and give it the inputs that come before gossip opens."""
        speaker = self._launched = Speaker(msgspec.structs.replace(self.flags, node_name=name), self)
        address = str(FIRST_NODE + int(name[1:]))
        self._act(speaker, speaker.core.set_node_addresses({address: "eth0"}, self.now))
        self._describe_node(speaker)
        self._set_bpf_program(speaker, BPF_LOADING if self.bpf_delay else BPF_READY)
        self._configure(speaker)
        return speaker

    def start(self, name: str, address: str | None = None, **settings: Any) -> Host:
        host = super().start(name, address, **settings)
        self.dead_nodes.discard(name)
        speaker = self.speakers[name] = self._launched
        speaker.host = host
        if speaker.answering:  # a VIP without other candidates does not wait for gossip
            self._look()
        self._act(speaker, speaker.core.handle_gossip_open(self.now))
        if self.bpf_delay:
            self.at(self.bpf_delay, partial(self._when_awake, self._set_bpf_program, speaker, BPF_READY))
        self._keep_joined(speaker, reconnect.FIRST_ROUND_DIALS if self.now else reconnect.DIALS)
        return host

    def crash(self, name: str) -> None:
        """Kill the speaker.  Its node lives."""
        self.kill(name)
        self._look()

    def power_off(self, name: str) -> None:
        self.dead_nodes.add(name)
        self.boot_ids[name] += 1
        super().crash(name)
        self._look()

    def stop(self, name: str) -> None:
        """Stop the speaker with SIGTERM.  It ends when another speaker responds."""
        speaker = self.speakers[name]
        self._act(speaker, speaker.core.stop(self.now))
        speaker.stops, speaker.must_leave = True, speaker.core.leaves_gossip
        self._leave_if_due(speaker)
        self._look()
        self._end_if_stopped(speaker)

    def _leave_if_due(self, speaker: Speaker) -> None:
        if speaker.must_leave and not speaker.ownership.awaits_preferred_successor:
            speaker.must_leave = False
            self.leave(speaker.name)

    def _end_if_stopped(self, speaker: Speaker) -> None:
        self._leave_if_due(speaker)
        if speaker.stops and not speaker.ownership.is_responding and speaker.host.running:
            self.crash(speaker.name)

    def set_fault(self, name: str, fault: Serving) -> None:
        """Break a node in the way that leads to this verdict; YES repairs it.

        With `UNHEARD`, the LAN drops the node's frames about VIPs.  With `CUT_OFF`, it drops all its frames
        but gossip.  Only the self-checks can notice these two.
        """
        self.faults[name] = fault
        self._when_awake(self._describe_node, self.speakers[name])

    def set_leaving(self, *names: str) -> None:
        self.leaving = frozenset(names)
        for speaker in self.speakers.values():
            self._when_awake(self._configure, speaker)

    def place_vips_on_owners(self, among: Collection[str] = ()) -> None:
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
            self._configure(self.speakers[name])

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
        self.overlaps += [(address, since, self.now) for (address, _), since in self._shared.items()]
        for record in (self._silent, self._shared, self._last):
            record.clear()
        self.sides = tuple(map(frozenset, sides))
        self._look()

    def set_believed_members(self, name: str, members: set[str]) -> None:
        """Let a speaker take these nodes for the living ones, until its gossip has news."""
        speaker = self.speakers[name]
        self._act(speaker, speaker.core._emit(set_reachable(speaker.ownership, members, self.now), self.now))

    def load(self, name: str, pause: Callable[[], float], work: Callable[[], float]) -> None:
        """Freeze a speaker for `pause` seconds after each `work` seconds, until `end_load`."""
        self._loaded.add(name)

        def take() -> None:
            if name in self._loaded:
                stands = pause()
                self.freeze(name, stands)
                self.at(stands + work(), take)

        self.at(work(), take)

    def end_load(self) -> None:
        self._loaded.clear()

    # ------------------------------------------------------------------------------ what is observed

    def peak(self) -> int:
        """Return the most ARP frames that one node has sent in a second."""
        ports = ([at for sender, at in self.arp_frames if sender == name] for name in self._names)
        return max(bisect(times, at + 1) - index for times in ports for index, at in enumerate(times))

    def responders(self, vip: str) -> list[str]:
        return [name for name, one in self.speakers.items() if one.host.running and vip in one.answering]

    def owners(self, vip: str) -> set[str]:
        """Return the living nodes that hosts on the LAN find when they ask for the VIP."""
        return set().union(*(self._owners(vip, side) for side in self.sides))

    def is_temporary(self, vip: str, name: str) -> bool:
        """Return whether a speaker tells the controller to leave the VIP's placement as it is."""
        state = self.speakers[name].ownership.vip_state(vip)
        return state.is_responding and state.choice is not None and state.choice.reason == Reason.TEMPORARY

    def _owners(self, vip: str, side: frozenset[str]) -> set[str]:
        claims = {self.speakers[name].answering[vip] for name in self.responders(vip) if name in side}
        return (claims & side) - self.dead_nodes

    def _expects_answer(self, address: str, side: frozenset[str]) -> bool:
        """Return whether a host on this side should get replies for a VIP."""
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
            self.overlaps.append((address, began, self.now))
        if owners or not self._expects_answer(address, side):
            since = self._silent.pop(view, None)
            if since is not None and self.now > since:
                self.outages.append((address, since, self.now))
        else:
            self._silent.setdefault(view, self.now)

    # --------------------------------------------------------------------------------- the core's inputs

    def _when_awake(self, handle: Callable[..., None], speaker: Speaker, *arguments: Any) -> None:
        if speaker.host.running and self.now < speaker.host.frozen_until:
            self._at(speaker.host.frozen_until, partial(self._when_awake, handle, speaker, *arguments))
        elif speaker.host.running:
            handle(speaker, *arguments)

    def _configure(self, speaker: Speaker) -> None:
        self._act(speaker, speaker.core.apply_desired_state(self._decode(speaker.name), lambda: self.now))

    def _decode(self, name: str) -> DecodedState:
        state = DecodedState(
            generation=self.state.generation,
            node_count=len(self._names),
            leaving=self.leaving,
            cordoned=self.leaving,
        )
        for vip in self.state.vips:
            if vip.candidates:
                state.add(vip, ip_to_bytes(vip.address), name)
        return state

    def _set_bpf_program(self, speaker: Speaker, state: ConnectionRules) -> None:
        if state.ready and speaker.name in self.without_persistence:
            state = BPF_OFF
        self._act(speaker, speaker.core.set_bpf_program(state, self.now))

    def _read_links(self, name: str) -> LinkState:
        fault, eth0 = self.faults.get(name), frozenset({"eth0"})
        subnets = Subnets(
            {**dict.fromkeys(LAN, ("eth0",)), GOSSIP_SUBNET: (self._gossip_interface,)},
            working=frozenset() if fault is Serving.INTERFACE_DOWN else eth0,
            links=frozenset() if fault is Serving.INTERFACE_MISSING else eth0,
        )
        link = Link(2, "eth0", _mac(name), arp=True, ndp=True, carrier=bool(subnets.working))
        return LinkState((link,), subnets, default_gateways=(GATEWAY,))

    def _describe_node(self, speaker: Speaker) -> None:
        """Tell a speaker the state of its interface and of kube-proxy."""
        self._act(speaker, speaker.core.set_links(self._read_links(speaker.name), self.now))
        fault = self.faults.get(speaker.name)
        has_failed = fault is Serving.NO_KUBE_PROXY
        kube_proxy = KubeProxyState(not has_failed and fault is not Serving.UNCONFIRMED, has_failed)
        self._act(speaker, speaker.core.set_kube_proxy(kube_proxy, self.now))

    def _perform(self, host: Host, effects: Sequence[GossipEffect]) -> None:
        super()._perform(host, effects)
        events = [effect.event for effect in effects if isinstance(effect, Notify)]
        speaker = self.speakers.get(host.name)
        if not events or speaker is None or speaker.host is not host:
            return
        for event in events:
            self._act(speaker, speaker.core.handle_gossip_event(event, self.now, self.now))
        if not speaker.reached and len(speaker.peers.view.reachable) > 1:
            self._at(self.now + LIST_TIMEOUT, partial(self._reach, speaker, has_list=False))  # as in `Gossip`

    def merge(self, speaker: Speaker, state: bytes) -> None:
        if speaker.host.running:
            self._act(speaker, speaker.core.merge_state(state, lambda: self.now, self.now))

    def _reach(self, speaker: Speaker, *, has_list: bool = True) -> None:
        if not speaker.reached and speaker.host.running:
            self._act(speaker, speaker.core.handle_joined(self.now, has_list=has_list))
            speaker.reached = speaker.core.own.knows_members
            self._look()

    def _arm(self, speaker: Speaker) -> None:
        due_at = min(speaker.core.next_deadline(), speaker.announcements.next_deadline())
        at = max(self.now if speaker.frames else due_at, self.now, speaker.host.frozen_until)
        if at < speaker.wake_at:
            speaker.wake_at = at
            self._at(at, lambda: self._turn(speaker) if speaker.wake_at == at else None)

    def _turn(self, speaker: Speaker) -> None:
        if speaker.host.running and self.now >= speaker.host.frozen_until:
            self._read_frames(speaker)
            self._act(speaker, speaker.core.tick(self.now))
            self._announce(speaker)
        speaker.wake_at = float("inf")
        if speaker.host.running:
            self._arm(speaker)

    # -------------------------------------------------------------------------------- the core's effects

    def _act(self, speaker: Speaker, effects: Iterable[Effect]) -> None:
        before = speaker.ownership.decision_count, speaker.peers.view.in_hiccup
        for effect in effects:
            self._perform_effect(speaker, effect)
        if speaker.host is None:
            return
        if (speaker.ownership.decision_count, speaker.peers.view.in_hiccup) != before:
            self._look()
        self._end_if_stopped(speaker)
        self._arm(speaker)

    def _perform_effect(self, speaker: Speaker, effect: Effect) -> None:
        host = speaker.host
        match effect:
            case SendGossip(names, payload) if host is not None and host.running:
                self._perform(host, host.core.send_user(names, payload))
            case PublishMetadata(encoded):
                speaker.metadata = encoded
                if host is not None:
                    self._perform(host, host.core.update(self.now + host.clock)[1])
            case SetPacketFilter(_, nodes):
                speaker.control_addresses = nodes
            case Command.READ_FRAME_COUNTER:
                speaker.received += speaker.name not in self.unplugged
                speaker.core.handle_frame_count(speaker.received, self.now)
            case _:
                self._perform_on_lan(speaker, effect)

    def _perform_on_lan(self, speaker: Speaker, effect: Effect) -> None:
        match effect:
            case StartResponding(vip, _, away):
                speaker.answering[vip] = away or speaker.name
            case NoteOverwritten(vip):
                speaker.announcements.note_overwritten(vip)
            case StopGratuitous(vip):
                speaker.announcements.stop(vip)
            case StopResponding(vip):
                speaker.answering.pop(vip, None)
                speaker.announcements.stop(vip)
            case AnnounceTakeover(vip, series) | RepeatGratuitous(vip, series):
                speaker.announcements.start(vip, self.now, series)
            case Command.FLUSH_GRATUITOUS:
                self._announce(speaker)
            case PingNode(target, tests_port=True):
                self._test_gossip_port(speaker, target)
            case PingNode(target, interface) if interface == ROUTED:
                self._ping_gossip_address(speaker, target)
            case PingNode(target):
                self._ping_node(speaker, target)
            case CheckPort():
                self._check_port(speaker, effect)
            case ResolveNode(target) if target.address == GATEWAY:
                self._ask_gateway(speaker, target)
            case ResolveNode(target):
                self._send_control(speaker, target)
            case SendSelfCheck(query):
                speaker.core.handle_self_check_sent(query, self.now)
                self._query_vip(speaker, query.address)

    # ------------------------------------------------------------------------------------------- the LAN

    @property
    def _gossip_interface(self) -> str:
        return "eth1" if self.has_isolated_ports else "eth0"

    def _is_cut_off(self, *names: str) -> bool:
        return Serving.CUT_OFF in map(self.faults.get, names)

    def _passes(self, sender: str, receiver: str) -> bool:
        """Return whether a frame gets from one node to another on eth0."""
        is_lost = self._chance.random() < self.network.loss or self.has_isolated_ports
        is_cut = (sender, receiver) in self.network.cut or self._is_cut_off(sender, receiver)
        return sender != receiver and not is_lost and not is_cut

    def _ping_node(self, speaker: Speaker, target: Target) -> None:
        name, me = target.mac.decode().strip(), speaker.name
        is_cut = self.network.cut & {(name, me), (me, name)} or self._is_cut_off(name, me)
        is_lost = min(self._chance.random(), self._chance.random()) < self.network.loss
        interfaces = [self._gossip_interface] * (not is_cut) + ["eth1"] * self.has_second_lan
        if self._kernel_answers(name) and not is_lost:
            for interface in interfaces:
                self.at(self._delay(), partial(speaker.core.handle_ping_reply, target, interface))

    def _ping_gossip_address(self, speaker: Speaker, target: Target, reply=PingReply.ECHO) -> None:
        address = IPv4Address(target.address)
        on_lan = f"n{int(address) - int(FIRST_NODE)}"  # of a node that this speaker knows only as away
        name, me = self._by_address.get(str(address), on_lan), speaker.name
        if self._kernel_answers(name) and not self.network.cut & {(name, me), (me, name)}:
            speaker.core.handle_ping_reply(target, ROUTED, reply)

    def _test_gossip_port(self, speaker: Speaker, target: Target) -> None:
        name = self._by_address[str(IPv4Address(target.address))]
        reply = PingReply.PORT_OPEN if self.hosts[name].running else PingReply.PORT_CLOSED
        self._ping_gossip_address(speaker, target, PingReply.ECHO if name in self.firewalled else reply)

    def _check_port(self, speaker: Speaker, check: CheckPort) -> None:
        self.port_checks.append((speaker.name, check))
        name = self._by_address[check.address]
        is_silent = not self._kernel_answers(name) or (speaker.name, name) in self.network.cut
        error = TimeoutError() if is_silent else self.port_errors.get((name, check.port))
        speaker.core.reboots.handle_result(check, error)

    def _kernel_answers(self, name: str) -> bool:
        return name not in self.dead_nodes and self.hosts[name].paused_until <= self.now

    def _send_control(self, speaker: Speaker, target: Target) -> None:
        name, me = target.mac.decode().strip(), speaker.name
        self._count_frames(me)
        if self._kernel_answers(name) and self._passes(me, name):
            self._count_frames(name)
            if self._passes(name, me) and target.address in speaker.control_addresses:
                self.at(self._delay(), partial(speaker.core.handle_control_reply, target, "eth0"))

    def _ask_gateway(self, speaker: Speaker, target: Target) -> None:
        """Let the gateway reply.  Each side of a partition reaches one."""
        self._count_frames(speaker.name)
        if speaker.name not in self.unplugged and target.address in speaker.control_addresses:
            speaker.core.handle_control_reply(target, "eth0")

    def _count_frames(self, sender: str, count: int = 1) -> None:
        self.arp_frames += [(sender, self.now)] * count

    def _query_vip(self, asker: Speaker, vip: str) -> None:
        self._count_frames(asker.name)
        for other in self.speakers.values():
            if vip in other.answering and self._passes(asker.name, other.name):
                self._count_frames(other.name)
                self._when_awake(self._send_frame, other, asker.name, vip, Use.ANSWERED)

    def _announce(self, speaker: Speaker) -> None:
        for vip in speaker.announcements.due(self.now, 64):
            self._count_frames(speaker.name, count_gratuitous_frames(vip))
            for name in self._names:
                self._send_frame(speaker, name, vip, Use.ANNOUNCED)

    def _send_frame(self, speaker: Speaker, receiver: str, vip: str, use: Use) -> None:
        is_heard = self.faults.get(speaker.name) is not Serving.UNHEARD
        if self._passes(speaker.name, receiver) and is_heard and vip in speaker.answering:
            self.at(self._delay(), partial(self._frame, receiver, vip, speaker.answering[vip], use))

    def _frame(self, name: str, vip: str, sender: str, use: Use = Use.ANNOUNCED) -> None:
        if use is Use.ANNOUNCED:
            self.last_heard.setdefault(vip, {})[name] = sender
        speaker = self.speakers[name]
        if not speaker.host.running or sender == name:
            return
        speaker.frames.append((vip, sender, use))
        if self.now < speaker.host.frozen_until:
            self._arm(speaker)
        else:
            self._read_frames(speaker)

    def _read_frames(self, speaker: Speaker) -> None:
        frames, speaker.frames = speaker.frames, []
        for vip, sender, use in frames:
            self._act(speaker, speaker.core.handle_vip_frame(vip, Sender(sender, sender), use, self.now))

    # ------------------------------------------------------- finding others, as memberlist.reconnect does

    def _keep_joined(self, speaker: Speaker, dials: int) -> None:
        if not speaker.host.running:
            return
        if self.now >= speaker.host.frozen_until:
            members = speaker.host.core.table.members
            known = {name for name, member in members.items() if not member.is_dead_or_left}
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
        loss, late, timeout = self.network.loss, self.tcp_delay, SYN_TIMEOUT
        while self._chance.random() < loss:
            late, timeout = late + timeout, 2 * timeout
        for _ in range(SEGMENTS):
            late += RETRANSMIT if self._chance.random() < loss else 0.0
        return late


def count_gratuitous_frames(vip: str) -> int:
    return 1 if ":" in vip else 2


def _mac(name: str) -> bytes:
    return name.encode().ljust(6)
