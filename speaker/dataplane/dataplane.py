"""The driver of `DataPlaneCore`: connects it with the sockets, the control plane and the clock.

The core makes all decisions, and yields *effects*: instructions for I/O.  The control plane sends the
*desired state*: the VIPs, and the nodes that may own each.
"""

from __future__ import annotations

import contextlib
import gc
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import partial
from ipaddress import ip_address
from typing import Final

import trio

from crier.net.bpf import block
from crier.net.ethernet import render_mac
from crier.net.neighbors import is_resolving
from crier.net.packets import ip_to_bytes
from crier.net.tcp_check import find_connect_error
from crier.ops import logs
from crier.ops.pacing import Wakeup
from memberlist import Config, Event, Node
from speaker.dataplane import bfd
from speaker.dataplane.boot_id import read_boot_id
from speaker.dataplane.dataplane_core import DataPlaneCore
from speaker.dataplane.desired_state import DecodedState, DesiredStateDecoder
from speaker.dataplane.effects import (
    Command,
    Effect,
    Effects,
    MarkNodesLost,
    NoteOverwritten,
    PublishMetadata,
    ResolveNode,
    SendSelfCheck,
    SetMemberMacs,
    SetPacketFilter,
    SetPingedAddresses,
    Snapshot,
)
from speaker.dataplane.feature import GuardedFeature
from speaker.dataplane.l2.driver import Layer2Driver
from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.l2.link_state import LinkState
from speaker.dataplane.l2.links import Excluded, Interfaces, Link
from speaker.dataplane.l2.respond import Use
from speaker.dataplane.l2.sockets import AddressFilter
from speaker.dataplane.ownership.effects import (
    AnnounceTakeover,
    RepeatGratuitous,
    ReportEvent,
    ResolveVip,
    SendGossip,
    SendProbe,
    StartResponding,
    StopGratuitous,
    StopResponding,
)
from speaker.dataplane.ownership.messages import BadPeerMessage
from speaker.dataplane.ownership.timers import NEVER
from speaker.dataplane.peers.gossip import Gossip
from speaker.dataplane.peers.kernel_pings import KernelPings
from speaker.dataplane.peers.mac_table import MacTable
from speaker.dataplane.peers.pinger import Target
from speaker.dataplane.peers.reboots import CHECK_INTERVAL, CheckPort
from speaker.dataplane.peers.relay import Relay
from speaker.dataplane.peers.view import PingNode
from speaker.dataplane.precise_wakeup import PreciseWakeup
from speaker.dataplane.reports.snapshots import StatusReports
from speaker.dataplane.settings import DataPlaneSettings
from speaker.ipc.messages import (
    AbsentNodes,
    AskForTests,
    AskLan,
    ConnectionRules,
    DesiredStateChanges,
    FailingPorts,
    KubeProxyState,
    LazyControlPlaneMessage,
    LazyDesiredState,
    PeersWithoutPath,
    PublishBid,
    PublishProfile,
    PublishVerdicts,
    Seeds,
    SignsOfLife,
    Successors,
)

log = logs.get(__name__)

_FREEZE_THRESHOLD: Final = 1000
"""If at least this many VIPs have changed, garbage collections ignore all objects that exist then."""


class DataPlane:
    """The data plane's I/O loop: passes frames, gossip and timers to the core, and performs its effects."""

    def __init__(
        self,
        settings: DataPlaneSettings,
        config: Config | None,
        excluded: Excluded,
        *,
        features: Sequence[GuardedFeature] = (),
        on_responding: Callable[[str, bool], None] | None = None,
    ) -> None:
        """`config` None disables gossip.

        `on_responding`: called with a VIP and True before this node responds for it, and False afterwards.
        It must let the kernel accept the VIP on the interface `lo`.  None if kube-proxy does this.
        """
        self._has_vips_on_loopback = on_responding is not None
        self.gossip = self._make_gossip(config) if config is not None else None
        look_up = self.gossip.node if self.gossip is not None else None
        self.core = core = DataPlaneCore(settings, look_up, trio.current_time(), random.SystemRandom())
        self.ownership, core.started_at, core.boot_id = core.ownership, int(time.time()), read_boot_id()
        if config is not None:
            core.own.gossip_address = (config.advertise or config.bind)[0]
        self.pings = KernelPings()
        self.l2 = Layer2Driver(
            excluded,
            core.ownership.budget,
            on_used=self._on_vip_used,
            on_link_event=self._on_link_event,
            on_links_changed=self._on_links_changed,
            on_addresses=self._on_node_addresses,
            on_node_replied=self._on_node_replied,
            on_request=self._on_request,
        )
        self.bfd = bfd.Sessions(
            changed=lambda: self.reports.outbox.request_snapshot("bfd"),
            happened=self._report,
            rng=random.SystemRandom(),
        )
        self._macs = MacTable(has_gossip=config is not None)
        self.reports = StatusReports(
            core.own,
            core.ownership,
            self.l2,
            self.gossip,
            self.bfd,
            monitor=core.self_checks.monitor,
            macs=self._macs,
            silences=core.peers.away_nodes.silences,
            absences=core.absences,
            boundaries=[feature.boundary for feature in features],
        )
        self.relay = Relay(self.gossip, self.reports.outbox.add_event) if self.gossip is not None else None
        self._features = features
        self._on_responding = on_responding or (lambda *_: None)
        self._decoder = DesiredStateDecoder(settings.node_name)
        self._wakeup = PreciseWakeup()
        """Wakes up `run_timers`, because the core may have an earlier deadline than `_tick_at`."""
        self._tick_at = NEVER
        self._silent_peers: dict[bytes, str] = {}
        """The addresses whose neighbor entries are to be read, each with its interface."""
        self._has_silent_peers = Wakeup()
        self._performed = Wakeup()
        """Wakes up `leave` after each input of the core."""

    def _make_gossip(self, config: Config) -> Gossip:
        return Gossip(
            config,
            opened=self._on_gossip_open,
            joined=self._on_joined,
            on_event=self._on_gossip_event,
            hooks=self,
            failed=lambda: self.reports.outbox.request_snapshot("members"),
        )

    # ------------------------------------------------------------------------ from the control plane

    async def handle(self, message: LazyControlPlaneMessage) -> None:
        """Handle a message of the control plane.  Raises MessageError if it is invalid."""
        match message:
            case LazyDesiredState():
                bfd.validate_peers(message.bfd)
                state = await _decode(partial(self._decoder.decode, message))
                self.bfd.set_peers(message.bfd)
                await self._apply_desired_state(state)
            case DesiredStateChanges():
                state = await _decode(partial(self._decoder.decode_changes, message, self.core.desired))
                await self._apply_desired_state(state)
            case Seeds(addresses, protocols_to_test) if self.gossip is not None:
                self.gossip.set_seeds(addresses, protocols_to_test)
            # A user wants to see who replies for these VIPs.  A *self-check* is an ARP request for one.
            case AskLan(addresses):
                self.core.self_checks.check_on_request(addresses, trio.current_time())
                self._wakeup.set()
            case KubeProxyState() | PublishBid() | PublishProfile() | ConnectionRules():
                self._perform(self._update_metadata(message, trio.current_time()))
            case Successors():  # the nodes that should get this node's VIPs if this speaker stops
                self.ownership.prefer_successors(message.nodes)
            case PublishVerdicts(verdicts):
                await self._perform_in_batches(self.core.publish_verdicts(verdicts, trio.current_time))
            case AskForTests():
                self._perform(self.core.peer_protocol.ask_for_tests(message))
            case PeersWithoutPath(nodes):
                self._perform(self.core.set_peers_without_path(nodes))
            case AbsentNodes():
                self.core.absences.handle_kubernetes(message)
                self._wake_tasks()
            case SignsOfLife(nodes):
                self.core.absences.handle_signs_of_life(nodes)
                self._wake_tasks()

    def _update_metadata(
        self, message: KubeProxyState | PublishBid | PublishProfile | ConnectionRules, now: float
    ) -> Effects:
        match message:
            case KubeProxyState():
                return self.core.set_kube_proxy(message, now)
            case PublishBid(bid):  # the MED of this node's BGP routes
                return self.core.set_bid(bid, now)
            case PublishProfile(profile):
                return self.core.set_profile(profile, now)
            case ConnectionRules():  # the state of the BPF program that keeps connections when a VIP moves
                return self.core.set_bpf_program(message, now)

    async def _apply_desired_state(self, state: DecodedState) -> None:
        state.epoch = time.time() - trio.current_time()
        self.l2.vip_subnets = state.vip_subnets
        self.l2.set_vips(state.vip_text_by_bytes)
        decisions_before = self.ownership.decision_count
        await self._perform_in_batches(self.core.apply_desired_state(state, trio.current_time))
        if self.ownership.decision_count - decisions_before >= _FREEZE_THRESHOLD:
            gc.freeze()  # a collection of 10,000 VIPs would stop the event loop for 50 ms
        if self.gossip is not None:
            self.gossip.allow_joining()  # gossip starts only after the first desired state

    def set_ranks(self, ranks: Mapping[int, int]) -> None:
        """Publish this node's rank among the candidates of each VIP.  Used only without Kubernetes."""
        self._perform(self.core.set_ranks(ranks, trio.current_time()))

    def set_minimum_members(self, minimum: int) -> None:
        """Respond for no VIP while fewer members are reachable, including this speaker."""
        self._perform(self.core.set_minimum_members(minimum, trio.current_time()))

    # ----------------------------------------------------------------------------------- from gossip

    def _on_gossip_open(self) -> None:
        assert self.gossip is not None
        self.core.own.gossip_address = self.gossip.address
        self._perform(self.core.handle_gossip_open(trio.current_time()))

    def _on_joined(self, has_list: bool) -> None:
        """Handle the join.  `has_list` is False if no peer has sent its list of members yet."""
        self._perform(self.core.handle_joined(trio.current_time(), has_list=has_list))

    def _on_gossip_event(self, event: Event) -> None:
        if self.relay is not None and self.relay.take(event):
            return
        try:
            self._perform(self.core.handle_gossip_event(event, trio.current_time(), time.time()))
        except BadPeerMessage as problem:
            log.debug("handover_message_unreadable", why=str(problem))

    # Gossip calls the next five methods, as its `hooks`.

    def reconnecting(self, address: str) -> None:
        """Refresh the kernel's neighbor entry of a silent peer, to which gossip is about to send."""
        with contextlib.suppress(ValueError):
            interface = self.l2.subnets.find_interface(packed := ip_to_bytes(address))
            if interface is not None:
                self._silent_peers[packed] = interface
                self._has_silent_peers.set()

    def inform_first(self, name: str) -> AbstractSet[str]:
        """Return the nodes that would take over the VIPs of `name`, and must learn of its failure first."""
        return self.ownership.list_successors(name)

    def failover_time(self, node: Node) -> float | None:
        """Return the seconds in which a failure of this node must be known; None for gossip's default."""
        return self.core.failover.for_member(node)

    def get_state(self, *, join: bool) -> bytes:
        """Return the owners of the VIPs, encoded for gossip's exchange of the full state (push/pull)."""
        return self.core.peer_protocol.get_state(trio.current_time(), join=join)

    async def merge_state(self, state: bytes) -> None:
        try:
            await self._perform_in_batches(self.core.merge_state(state, trio.current_time, time.time()))
        except BadPeerMessage as problem:
            log.debug("handover_message_unreadable", why=str(problem))

    # ---------------------------------------------------------------------------------- from layer 2

    def _on_vip_used(self, address: bytes, mac: bytes, use: Use) -> None:
        """Handle an ARP or NDP frame in which another host or speaker uses a VIP."""
        if (vip := self.core.desired.vip_text_by_bytes.get(address)) is not None:
            now = trio.current_time()
            sender = self._macs.identify(mac, now)
            log.debug("vip_used", address=vip, mac=sender.mac, speaker=sender.speaker, use=use.name)
            self._perform(self.core.handle_vip_frame(vip, sender, use, now))

    def _on_request(self, address: bytes, mac: bytes, interface: str) -> None:
        """Note the first VIP of each block for which a client asks: this node is on that VIP's LAN."""
        key = len(address), block(address)
        if key in self.reports.served or interface in self.l2.subnets.spare:
            return
        is_own = any(mac == link.mac for link in self.l2.lan_links)
        if not is_own and self._macs.identify(mac, trio.current_time()).speaker is None:
            self.reports.served[key] = str(ip_address(address))
            self.reports.outbox.request_snapshot("addresses")

    def _on_node_replied(self, address: bytes, mac: bytes, interface: str) -> None:
        """Handle the reply to a request for another node's own address, or for a gateway."""
        self.core.handle_control_reply(Target(address, mac), interface)

    def _on_node_addresses(self, addresses: Mapping[str, str]) -> None:
        """Handle a change of the node's own IP addresses.  `addresses`: the interface of each."""
        if self._has_vips_on_loopback:
            # This speaker has put its VIPs on `lo`.  As the node's own addresses, they would get no ARP
            # replies from it.
            addresses = {address: name for address, name in addresses.items() if name != "lo"}
        elif self.gossip is not None:
            self.gossip.set_node_addresses(addresses)
        self._perform(self.core.set_node_addresses(addresses, trio.current_time()))

    def _on_links_changed(self) -> None:
        self.reports.update_links()
        gateways = tuple(ip_to_bytes(each.address) for each in sorted(self.l2.gateways) if each.is_default)
        interfaces = LinkState(self.l2.layer2.links, self.l2.subnets, self.l2.carrier, gateways)
        self._perform(self.core.set_links(interfaces, trio.current_time()))

    def _on_link_event(self, what: str, link: Link) -> None:
        self._report(what, link.name, f"MAC address {render_mac(link.mac)}")
        self.reports.report_all_vips()

    def _report(self, what: str, subject: str, why: str, mac: str = "") -> None:
        self.reports.events.report(what, subject, why, mac)

    # --------------------------------------------------------------------------------------- effects

    def _perform(self, effects: Effects) -> None:
        for effect in effects:
            self._perform_one(effect)
        self._wake_tasks()

    async def _perform_in_batches(self, effects: Effects) -> None:
        """Perform the effects, and let other tasks run at each checkpoint among them."""
        for effect in effects:
            if effect is Command.CHECKPOINT:
                self._wake_tasks()
                await trio.lowlevel.checkpoint()
            else:
                self._perform_one(effect)
        self._wake_tasks()

    def _wake_tasks(self) -> None:
        if self.core.next_deadline() < self._tick_at:
            self._wakeup.set()
        self._performed.set()

    def _perform_one(self, effect: Effect) -> None:
        """Turn an effect into a call of layer 2, gossip or the reports.  Those of a failover come first."""
        match effect:
            case StartResponding():
                self._start_responding(effect)
            case AnnounceTakeover():
                self.l2.schedule_gratuitous(ip_to_bytes(effect.address), effect.series)
            case ReportEvent(what, subject, why, mac):
                self.reports.events.report(what, subject, why, mac)
            case PingNode(target, interface, port, tests_port):
                self.pings.send(target, interface, port, tests_port=tests_port)
            case Command():
                self._run_command(effect)
            case Snapshot() | FailingPorts():
                self._tell_controlplane(effect)
            case MarkNodesLost(names):
                for feature in self._features:
                    feature.handle_nodes_lost(names)
            case SendGossip(speakers, payload) if self.gossip is not None:
                self.gossip.send(speakers, payload)
            case PublishMetadata(encoded) if self.gossip is not None:
                self.gossip.set_metadata(encoded)
            case SetMemberMacs(members):
                self._macs.update(members)
            case _:
                self._perform_on_lan(effect)

    def _tell_controlplane(self, news: Snapshot | FailingPorts) -> None:
        if isinstance(news, Snapshot):  # it is built later, when the control plane can read it
            self.reports.outbox.request_snapshot(news.value)
        else:
            self.reports.outbox.add_event(news)

    def _start_responding(self, effect: StartResponding) -> None:
        owner_macs = None
        if effect.stand_in_for is None:
            self._on_responding(effect.address, True)
        else:
            # Proxy ARP for a node whose speaker is down: the replies contain that node's MAC addresses.
            owner_macs = self.core.peers.view.away_macs.get(effect.stand_in_for, {})
        self.l2.start_responding(ip_to_bytes(effect.address), effect.interfaces, owner_macs)

    def _run_command(self, command: Command) -> None:
        match command:
            case Command.FLUSH_GRATUITOUS if not self.l2.has_just_stalled:
                self.l2.flush_gratuitous()
            case Command.REPLY_TO_PENDING if not self.l2.has_just_stalled:
                self.l2.reply_to_pending()
            case Command.READ_PING_REPLIES:
                for target, interface, reply in self.pings.take_replies():
                    self.core.handle_ping_reply(target, interface, reply)
            case Command.READ_FRAME_COUNTER:
                self.core.handle_frame_count(self.l2.count_frames(), trio.current_time())
            case Command.READ_LINKS:
                self.l2.update_links()

    def _perform_on_lan(self, effect: Effect) -> None:
        match effect:
            case SetPingedAddresses(addresses):
                self.pings.keep_only(addresses)
            case ResolveNode(target, interfaces):
                self.l2.resolve(target.address, interfaces, target.mac)
            case NoteOverwritten(address):
                self.l2.layer2.note_overwritten(ip_to_bytes(address))
            case StopGratuitous(address):
                self.l2.stop_gratuitous(ip_to_bytes(address))
            case StopResponding(address):
                self.l2.stop_responding(ip_to_bytes(address))
                self._on_responding(address, False)
            case RepeatGratuitous(address, series):
                self.l2.schedule_gratuitous(ip_to_bytes(address), series)
            case SendProbe(address, interfaces) if self._may_probe(address):  # to find another host with it
                self.l2.probe(ip_to_bytes(address), interfaces)
            case SendProbe(address, interfaces) | ResolveVip(address, interfaces):
                self._resolve_vip(address, interfaces)
            case SendSelfCheck(query):
                if self._resolve_vip(query.address, query.interfaces):
                    self.core.handle_self_check_sent(query, trio.current_time())
            case SetPacketFilter():
                self._set_filter(effect)

    def _may_probe(self, vip: str) -> bool:
        """Return False if a node lists the VIP as its own address, which a probe could cost it."""
        return vip not in self.core.desired.claimed

    def _resolve_vip(self, vip: str, interfaces: Interfaces) -> bool:
        return self.l2.resolve(ip_to_bytes(vip), interfaces, may_probe=self._may_probe(vip))

    def _set_filter(self, effect: SetPacketFilter) -> None:
        """Let the kernel pass only frames about VIPs, and the replies to the self-checks' controls.

        The filter works with *blocks*: small, aligned ranges of addresses, by the address length in bytes.
        """
        blocks = {length: set(numbers) for length, numbers in effect.vip_blocks.items()}
        for address in effect.control_addresses:
            blocks.setdefault(len(address), set()).add(block(address))
        self.l2.layer2.set_control_addresses(effect.control_addresses)
        self.l2.set_filter(AddressFilter.of(blocks))

    # ----------------------------------------------------------------------------------------- tasks

    async def run_timers(self) -> None:
        """Call the core at each of its deadlines.  Never returns."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._wakeup.run)
                nursery.start_soon(self._refresh_neighbors)
                if self.relay is not None:
                    nursery.start_soon(self.relay.run)
                while True:
                    self._tick_at = self.core.next_deadline()
                    await self._wakeup.wait(self._tick_at)
                    for effect in self.core.tick(trio.current_time()):
                        if isinstance(effect, CheckPort):
                            nursery.start_soon(self._check_port, effect)
                        else:
                            self._perform_one(effect)
                    self._performed.set()
        finally:
            self.pings.keep_only(frozenset())

    async def _refresh_neighbors(self) -> None:
        while True:
            await self._has_silent_peers.wait()
            peers, self._silent_peers = self._silent_peers, {}
            for address, interface in peers.items():
                if await trio.to_thread.run_sync(is_resolving, interface, address):
                    self._perform(self.core.handle_unresolved_peer(address, interface, trio.current_time()))

    async def _check_port(self, check: CheckPort) -> None:
        error = await find_connect_error(check.address, check.port, CHECK_INTERVAL, half_open=True)
        self.core.reboots.handle_result(check, error)

    async def repeat_announcements(self, interval: float, rng: random.Random) -> None:
        """Announce all VIPs of this node every `interval` seconds, plus or minus 10 %.  Never returns."""
        while True:
            await trio.sleep(interval * rng.uniform(0.9, 1.1))
            self.ownership.announce_all(Series.ONCE)
            self._wakeup.set()

    async def report_own_reboot(self) -> None:
        for pause in (0.0, 0.02, 0.02):  # a datagram can be lost
            await trio.sleep(pause)
            self._perform(self.core.report_own_reboot())

    async def leave(self) -> None:
        """Let other speakers respond for all VIPs, and wait until they confirm it, or for a timeout."""
        self._perform(self.core.stop(trio.current_time()))
        # `leaves_gossip` is False if the node keeps its VIPs and only the speaker stops.  Otherwise, first
        # hand over the VIPs with a chosen successor: after the leave, any peer could take them.
        while self.core.leaves_gossip and self.ownership.awaits_preferred_successor:
            await self._performed.wait()
        async with trio.open_nursery() as nursery:
            # Even a speaker without VIPs must tell its peers, or they take its stop for a crash.
            if self.gossip is not None:
                nursery.start_soon(
                    self.gossip.leave if self.core.leaves_gossip else self.gossip.flush_metadata
                )
            while self.ownership.is_responding:
                await self._performed.wait()


async def _decode(fill: Callable[[DecodedState], Iterator[None]]) -> DecodedState:
    """Decode and check a whole desired state before any of it is applied.  Other tasks run meanwhile."""
    state = DecodedState()
    for _ in fill(state):
        await trio.lowlevel.checkpoint()
    return state
