"""Makes all decisions of the data plane.  Does no I/O.

It connects `Peers` (which nodes work), `Absences` (what has become of the others), `Ownership` (which speaker
responds for a VIP) and `SelfChecks` (who really replies).  `dataplane.py` drives it with sockets and the
clock, and the tests with a virtual LAN.

A method that returns `Effects` is a generator of instructions for I/O.  The driver performs each before it
takes the next, so the gratuitous ARP of a failover leaves before the core does its bookkeeping.  At a
`CHECKPOINT` it lets other tasks run, and at a `Snapshot` it reports that part of the state to the control
plane.  After each input, the driver must read `next_deadline` again.

When a node dies, `handle_gossip_event` only notes that, and makes `tick` due.  There, `_apply_member_changes`
lets `Ownership` decide about the first batch of VIPs.  `_emit` yields `StartResponding` and
`AnnounceTakeover`, which queues the gratuitous ARP, for each VIP that this node takes.  Then
`Command.FLUSH_GRATUITOUS` sends the queued frames.  Further ticks handle the remaining batches.

If only the node's speaker has died, its kernel still replies to pings of the node's own addresses.
Such a node is *away*: it keeps its VIPs, and a peer stands in for its speaker with proxy ARP.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec

from crier.net.packets import ip_to_bytes
from memberlist import (
    Conflict,
    Died,
    Event,
    Joined,
    Lagged,
    Left,
    Node,
    Reachable,
    Silent,
    Unreachable,
    UserMessage,
)
from speaker.dataplane.desired_state import DecodedState
from speaker.dataplane.effects import (
    Command,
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
from speaker.dataplane.interruptions import InterruptionCounter
from speaker.dataplane.l2.budget import FrameKind
from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.l2.link_state import LinkState
from speaker.dataplane.l2.respond import Use
from speaker.dataplane.link_hiccups import LinkHiccups
from speaker.dataplane.own_state import OwnState
from speaker.dataplane.ownership.all_vips import BATCH_SIZE, Ownership
from speaker.dataplane.ownership.effects import (
    CheckVipReplies,
    NoteStaleCache,
    NoteVipReply,
    ReportEvent,
    SendGossip,
    StartResponding,
)
from speaker.dataplane.ownership.effects import Effect as OwnershipEffect
from speaker.dataplane.ownership.handover import JOIN_TIMEOUT, LARGE_JOIN_TIMEOUT
from speaker.dataplane.ownership.pauses import Pauses
from speaker.dataplane.ownership.peer_protocol import PeerProtocol
from speaker.dataplane.ownership.timers import AT_ONCE
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.absences import Absences
from speaker.dataplane.peers.failover_time import FailoverTimes
from speaker.dataplane.peers.neighbor_refresh import NeighborRefresh
from speaker.dataplane.peers.pinger import PingReply, Target
from speaker.dataplane.peers.reboots import RebootWatch
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.peers.takeover_wait import TakeoverWait
from speaker.dataplane.peers.view import Peers
from speaker.dataplane.reminders import Reminders
from speaker.dataplane.self_check.monitor import Query
from speaker.dataplane.self_check.rounds import SelfChecks
from speaker.dataplane.settings import DataPlaneSettings
from speaker.ipc.absences import OwnSide
from speaker.ipc.connectivity import LARGE
from speaker.ipc.messages import MAX_WATCHED, ConnectionRules, FailoverTime, KubeProxyState, MedBid, Vip
from speaker.ipc.verdicts import NodeVerdict

_FLUSH_FIRST: Final = 24
"""Number of effects after which the first gratuitous ARP is sent, so that it does not wait for a whole batch.
That is 8 VIPs, because a takeover has three: `StartResponding`, `AnnounceTakeover` and `ReportEvent`.
"""
_MEMBER_EVENTS: Final = {
    Joined: "member_joined",
    Left: "member_left",
    Died: "member_died",
    Unreachable: "member_unreachable",
    Reachable: "member_reachable",
}
"""The names of memberlist's events in `DataPlaneEvent.what`."""


class DataPlaneCore:
    """Takes events and the time, makes all decisions of the data plane, and yields effects."""

    def __init__(
        self,
        settings: DataPlaneSettings,
        look_up: Callable[[str], Node | None] | None,
        now: float,
        rng: random.Random,
    ) -> None:
        """Start without VIPs.  `look_up` returns a member as gossip knows it now; None disables gossip."""
        me = settings.node_name
        self._settings, self._has_gossip = settings, look_up is not None
        self.desired = DecodedState()
        self.takeover_wait = TakeoverWait(me, settings.hiccup_time)
        self.peers = Peers(
            me,
            look_up or (lambda _: None),
            settings.stand_in_time,
            self.takeover_wait,
            balances=settings.balance,
        )
        # `rng` may cost a system call for each number, and the self-checks shuffle all VIPs.
        seed = rng.getrandbits(64)
        fast_rng, self._start_id = random.Random(seed), seed >> 32
        self.absences = Absences(me, settings.connection_wait, self.peers.away_nodes, random.Random(seed))
        self.ownership = Ownership(
            me,
            has_gossip=self._has_gossip,
            policy=settings.conflict_policy,
            probe_time=settings.probe_time,
            pauses=Pauses(self.takeover_wait, self.absences),
        )
        self.failover = FailoverTimes(settings.failover_time, self.ownership.has_vips)
        self.own = OwnState(LinkHiccups(self.takeover_wait, partial(self.ownership.list_successors, me)))
        self.peer_protocol = PeerProtocol(self.ownership, self.peers)
        self.self_checks = SelfChecks(
            self.ownership,
            self.peers,
            self.peer_protocol,
            settings.self_check_interval,
            now=now,
            rng=fast_rng,
        )
        self.reboots, self._interruptions = RebootWatch(me), InterruptionCounter()
        self._reminders = Reminders(fast_rng)
        self._neighbor_refresh = NeighborRefresh(self.ownership.budget)
        self.started_at = 0
        """Unix time of this speaker's start, which the driver sets."""
        self.boot_id = 0
        """The ID of this node's boot, which the driver sets."""
        self.leaves_gossip = False
        """True if the driver must announce that this member leaves."""
        self._handled_view = self.peers.view
        """The last *view*, a snapshot of which nodes work, that `_handle_new_view` has handled."""
        self._pinged_addresses: frozenset[bytes] = frozenset()
        self._filtered_addresses: frozenset[bytes] = frozenset()
        """The addresses of nodes and gateways whose ARP replies pass the packet filter."""
        self._reported_side = OwnSide.CONNECTED
        self._next_generation = 0
        """The serial number of the desired state, the control plane's list of VIPs, that is being applied."""
        self._reported_decisions = 0
        """`Ownership.decision_count` when a snapshot of the VIPs was last requested."""
        self._reported_joined = not self._has_gossip
        """True once the control plane has been told that this speaker may respond."""
        self._update_failover_time()

    # ---------------------------------------------------------------------------------------- timers

    def next_deadline(self) -> float:
        """Return the time at which to call `tick`."""
        if self.peers.is_outdated:
            return AT_ONCE
        return min(
            self.ownership.frame_count_due_at,
            self.absences.next_deadline(),
            self.peers.away_nodes.next_deadline(),
            self.reboots.next_deadline(),
            self.peers.flapping.due_at,
            self.peers.doubts.next_deadline(),
            self.own.interfaces.carrier.next_deadline(),
            self.own.link_hiccups.due_at,
            self.ownership.next_deadline(),
            self._reminders.due_at,
            self._interruptions.due_at,
            self.self_checks.next_round_at,
        )

    def tick(self, now: float) -> Effects:
        """Do the work that is due.  Measurements come first, so that `Ownership` decides with the newest."""
        if now >= self.ownership.frame_count_due_at:
            yield Command.READ_FRAME_COUNTER
        yield from self._ping_nodes(now)
        if now >= min(self.peers.flapping.due_at, self.peers.doubts.next_deadline()):
            yield from self._refresh_peers(now)
        if now >= self.own.interfaces.carrier.next_deadline():
            yield Command.READ_LINKS
        if now >= self.own.link_hiccups.due_at:
            yield from self._publish_metadata(now)
        if now >= self._reminders.due_at and self._reminders.take_due(self.peers.view):
            self.ownership.announce_all(Series.REMINDER)
        if now >= self.absences.next_deadline():
            yield from self._review_absences(now)
        if now >= self.ownership.next_deadline():
            yield from self._emit(self.ownership.tick(now), now)
        if now >= self.reboots.next_deadline():
            yield from self._check_for_reboots(now)
        if now >= self.self_checks.next_round_at:
            yield from self._run_self_checks(now)
        side, has_peers = self.absences.roll_call.side, len(self.peers.view.members) > 1
        if self._interruptions.review(side, now, has_peers=has_peers):
            yield from self._publish_metadata(now)

    def _review_absences(self, now: float) -> Effects:
        """Draw the conclusions about the missing nodes, and send the questions of the next round."""
        yield Command.READ_PING_REPLIES
        pings = self.absences.tick(now)
        yield from self._report_absences(now)
        yield from self._update_pinged_addresses()
        yield from self._update_packet_filter()
        yield from pings
        for gateway in self.absences.roll_call.asked_gateways if pings else ():
            # By ARP or NDP, because a router may drop pings.  The request cannot wait for the budget.
            if interfaces := self.own.interfaces.find_gateway_interfaces(gateway):
                self.ownership.budget.spend(FrameKind.REQUEST, now)
                yield ResolveNode(Target(gateway, b""), interfaces)

    def _ping_nodes(self, now: float) -> Effects:
        """Send the pings that are due to nodes whose speaker is silent, and act on the results."""
        if is_due := now >= self.peers.away_nodes.next_deadline():
            yield Command.READ_PING_REPLIES
            yield from self.peers.tick(now)
        yield from self._apply_member_changes(now)
        if is_due:
            yield from self._update_pinged_addresses()  # after the takeover, which must not wait
            if self.peers.away_nodes.has_silent_suspect:
                self.absences.request_roll_call(now)

    def _check_for_reboots(self, now: float) -> Effects:
        for name, reboots in self.reboots.list_changes(self.peers.view):
            self.peers.set_rebooting(name, reboots=reboots)
            if reboots:
                yield ReportEvent("member_reboots", name, "its kubelet has stopped, too")
                yield self.peer_protocol.report_reboot(name)
        yield from self.reboots.tick(now)

    def _run_self_checks(self, now: float) -> Effects:
        """Evaluate who has replied to the last ARP requests for VIPs, and send the next ones."""
        if effects := self.self_checks.evaluate(now):
            yield from self._emit(effects, now)
            yield from self._publish_metadata(now)
        # Report a fault at once, and the result of a self-check that was asked for.  Other results can wait.
        if self.self_checks.finish_requests(now) or effects:
            yield Snapshot.VIP_CHANGES
        queries = self.self_checks.choose_queries(self.own.interfaces.subnets, now)
        yield from self._update_packet_filter()  # first, or the filter would drop the replies
        yield from map(SendSelfCheck, queries)
        # Also ask for some nodes' own addresses.  If these get no reply either, the VIP is not at fault.
        controls = [ResolveNode(node, query.interfaces) for query in queries for node in query.control]
        yield from dict.fromkeys(controls)  # each only once
        self.self_checks.schedule_round(now)

    def stop(self, now: float) -> Effects:
        """Hand all VIPs over to peers.  The process may exit when `ownership.is_responding` is False.

        If the node is *leaving* (cordoned, shut down or not ready), other nodes take the VIPs.
        Otherwise the node keeps its traffic: peers stand in, and respond with this node's MAC address.  Then
        this speaker stays in gossip and publishes `stopping`, so that its peers treat it as after a crash.
        """
        is_leaving = self._settings.node_name in self.peers.leaving
        node_stays = self.peers.away_nodes.are_stand_ins_possible and not is_leaving
        self.own.stopping, self.leaves_gossip = node_stays, not node_stays
        yield from self._publish_metadata(now)
        yield from self._emit(self.ownership.leave(now, node_stays=node_stays), now)

    def report_own_reboot(self) -> Effects:
        """Tell the peers after `stop` that this node shows the sign of a reboot."""
        yield self.peer_protocol.report_reboot(self._settings.node_name)

    # ------------------------------------------------------------------------ from the control plane

    def apply_desired_state(self, state: DecodedState, clock: Callable[[], float]) -> Effects:
        """Apply a new desired state.  Yields checkpoints."""
        has_same_blocks = state.has_same_blocks_as(self.desired)
        self.desired, self.peer_protocol.vip_text_by_bytes = state, state.vip_text_by_bytes
        if not has_same_blocks:  # the packet filter passes VIPs in blocks of 8 addresses
            yield SetPacketFilter(state.blocks, self._filtered_addresses)
        if state.node_count:  # without Kubernetes, only gossip shows the candidates
            self.ownership.trust_candidates()
        # The metadata lists the networks of VIPs on which this node has no working interface.  While the VIPs
        # are applied in batches, the list must cover old and new VIPs.  If it covered only the new ones, a
        # node that has lost its interface would seem to work again, and take an old VIP beside its new owner.
        self.own.network_ids.append(state.network_ids)
        doubts = self.peers.doubts
        doubts.epoch = state.epoch
        self.ownership.set_epoch(state.epoch)
        yield from self._publish_metadata(clock())
        yield from self._apply_vips(state, clock)
        self.own.network_ids = [state.network_ids]
        yield from self._publish_metadata(clock())
        self.self_checks.check_vips_that_nodes_list_as_own(state.claimed, clock())
        if self._has_gossip and (self.peers.leaving, doubts.cordoned) != (state.leaving, state.cordoned):
            self.peers.leaving, doubts.cordoned = state.leaving, state.cordoned
            yield from self._refresh_peers(clock())

    def _apply_vips(self, state: DecodedState, clock: Callable[[], float]) -> Effects:
        """Pass the changed VIPs to `Ownership` in batches.  A VIP without entries is removed."""
        addresses = state.changed
        # None: the control plane has sent a complete state, in which any VIP may have changed.
        if addresses is None:
            removed = [address for address in self.ownership.addresses() if address not in state.entries]
            addresses = (*removed, *sorted(state.entries))
        # An *entry* lists the nodes that may own a VIP.  Services that share a VIP can have one each.
        changes: dict[str, tuple[Vip, ...]] = {}
        for number, address in enumerate(addresses, 1):
            wanted = state.entries.get(address, ())
            if self.ownership.desired_entries(address) != wanted:
                changes[address] = wanted
            if number % BATCH_SIZE == 0:
                yield from self._emit(self.ownership.apply_changes(changes, clock(), more=True), clock())
                changes = {}
                yield Command.CHECKPOINT
        self._next_generation = state.generation
        yield from self._emit(self.ownership.apply_changes(changes, clock()), clock())
        while self.ownership.has_pending_changes:
            yield Command.CHECKPOINT
            yield from self._emit(self.ownership.tick(clock()), clock())

    def set_kube_proxy(self, state: KubeProxyState, now: float) -> Effects:
        """Publish whether this node's kube-proxy works, which the node needs to serve a VIP."""
        self.own.kube_proxy = state
        yield from self._publish_metadata(now)

    def publish_verdicts(self, verdicts: Sequence[NodeVerdict], clock: Callable[[], float]) -> Effects:
        """Pass this speaker's verdicts on to all peers, and obey them.  Yields checkpoints."""
        for effects in self.peer_protocol.publish_verdicts(verdicts, clock):
            yield from self._emit(effects, clock())
            yield Command.CHECKPOINT

    def set_bid(self, bid: MedBid, now: float) -> Effects:
        """Publish the MED of this node's BGP routes.  If a node dies, the others underbid its MED."""
        self.own.bid = bid
        yield from self._publish_metadata(now)

    def set_profile(self, profile: int, now: float) -> Effects:
        """Publish the checksum by which `crier` decides whether it must ask this speaker."""
        self.own.profile = profile
        yield from self._publish_metadata(now)

    def set_bpf_program(self, state: ConnectionRules, now: float) -> Effects:
        """Publish the state of connection persistence's BPF program.  A starting speaker waits for it."""
        self.own.bpf_program = state
        yield from self._publish_metadata(now)
        if self.own.knows_members and state.ready:
            yield from self.handle_joined(now)

    def set_peers_without_path(self, nodes: frozenset[str]) -> Effects:
        self.takeover_wait.peers_without_path = nodes
        yield from self._report_failover_time()

    def set_ranks(self, ranks: Mapping[int, int], now: float) -> Effects:
        """Publish this node's rank among the candidates of each VIP.  Used only without Kubernetes."""
        self.own.ranks = tuple(sorted(ranks.items()))
        yield from self._publish_metadata(now)

    def set_minimum_members(self, minimum: int, now: float) -> Effects:
        """Respond for no VIP while fewer members are reachable, including this speaker."""
        if self.peers.quorum != minimum:
            self.peers.quorum = minimum
            yield from self._refresh_peers(now)

    # ----------------------------------------------------------------------------------- from gossip

    @property
    def _has_many_nodes(self) -> bool:
        """True in a large cluster, where a peer's list of all members can take seconds to arrive."""
        return self.desired.node_count > LARGE

    def handle_gossip_open(self, now: float) -> Effects:
        self.own.has_left_peers = self.peers.is_disabled = False
        timeout = LARGE_JOIN_TIMEOUT if self._has_many_nodes else JOIN_TIMEOUT
        if self.desired.node_count == 1:
            timeout = 0.0
        self.ownership.handle_gossip_start(now, timeout)  # after `timeout`, respond even without a peer
        for name in (self._settings.node_name, *self.peers.view.members):
            self.peers.mark_member_changed(name)
        yield from self._apply_member_changes(now)

    def handle_joined(self, now: float, *, has_list: bool = True) -> Effects:
        """Handle the first list of members.  This speaker may respond now, if its BPF program is ready.

        `has_list` False: no peer has sent its list yet, so gossip knows only the peers that have spoken.
        """
        if not has_list and self._has_many_nodes:
            return  # most members would seem dead, and this speaker would take their VIPs
        self.own.knows_members = True
        yield from self._apply_member_changes(now)
        if self.own.bpf_program.ready:
            yield from self._emit(self.ownership.handle_first_contact(now), now)
        else:
            self.ownership.wait_for_bpf_program(now)
        yield Snapshot.MEMBERS

    def handle_gossip_event(self, event: Event, now: float, unix_time: float) -> Effects:
        """Handle an event of memberlist.  Raises BadPeerMessage if it is an invalid message."""
        # Report the event before its consequences: the time between them is the duration of a takeover.
        if isinstance(event, UserMessage | Lagged):  # `Lagged`: events were dropped
            yield from self._reply_to_pending()
        elif isinstance(event, Conflict):
            yield ReportEvent("name_conflict", event.node.name, "another member uses this name")
        elif what := _MEMBER_EVENTS.get(type(event)):
            yield ReportEvent(what, event.node.name, f"{event.node.address}:{event.node.port}")
        yield from self._emit(self.peer_protocol.handle(event, now, unix_time), now)
        # A peer misses gossip's pings, and the takeover waits for pings to its node.  With a failover
        # time below the default, these cannot wait for `tick`.
        if isinstance(event, Silent) and self.failover.is_short:
            yield from self._ping_nodes(now)

    def merge_state(self, state: bytes, clock: Callable[[], float], unix_time: float) -> Effects:
        """Handle a peer's full list of the VIPs' owners.  Yields checkpoints.  Raises BadPeerMessage."""
        yield from self._reply_to_pending()
        for effects in self.peer_protocol.merge_state(state, clock, unix_time):
            yield from self._emit(effects, clock())
            yield Command.CHECKPOINT
            yield from self._reply_to_pending()

    def handle_unresolved_peer(self, address: bytes, interface: str, now: float) -> Effects:
        """Handle gossip's attempt to reach a peer for whose MAC address the kernel is waiting."""
        if self._neighbor_refresh.take_request(address, now, is_alone=self.peers.view.is_alone):
            yield ResolveNode(Target(address, b""), frozenset({interface}))

    def _reply_to_pending(self) -> Effects:
        """Reply to the waiting ARP requests first, because a peer's message may take their VIP away."""
        if self.ownership.is_responding:
            yield Command.REPLY_TO_PENDING

    # ---------------------------------------------------------------------------------- from layer 2

    def handle_vip_frame(self, vip: str, sender: Sender, use: Use, now: float) -> Effects:
        """Handle an ARP or NDP frame in which another sender uses a VIP."""
        if use is Use.ANSWERED:
            self.self_checks.monitor.handle_reply(vip, sender)
        elif use is Use.ANNOUNCED and sender.speaker and self.ownership.owns(vip):
            yield NoteOverwritten(vip)
        yield from self._emit(self.ownership.handle_frame(vip, sender, now, probing=use is Use.PROBED), now)

    def handle_ping_reply(self, target: Target, interface: str, reply: PingReply = PingReply.ECHO) -> None:
        self.peers.away_nodes.handle_reply(target, interface, reply)
        self.absences.handle_reply(target.address)

    def handle_control_reply(self, target: Target, interface: str) -> None:
        """Handle the ARP or NDP reply of a node or a gateway."""
        self.self_checks.monitor.handle_control_reply(target, interface)
        self.absences.roll_call.handle_gateway_reply(target.address)

    def handle_self_check_sent(self, query: Query, now: float) -> None:
        self.self_checks.monitor.note_query_sent(query, now)

    def handle_frame_count(self, frames: int, now: float) -> None:
        """Handle the count of received frames.  If it stalls after a peer's loss, this node seems cut off."""
        self.ownership.handle_frame_count(frames, now)

    def set_node_addresses(self, addresses: Mapping[str, str], now: float) -> Effects:
        """Apply the node's own IP addresses.  `addresses`: the interface of each."""
        own = self.own
        if own.gossip_address in addresses:
            own.has_left_peers = False
        elif own.gossip_address in own.addresses and self.desired.node_count > 1:
            own.has_left_peers = not self.peers.view.is_alone
        own.addresses = addresses
        self.peers.own_addresses = frozenset(map(ip_to_bytes, addresses))
        yield from self._emit(self.ownership.update_node_addresses(addresses, now), now)
        yield Snapshot.ADDRESSES

    def set_links(self, interfaces: LinkState, now: float) -> Effects:
        self.own.interfaces = self.peers.interfaces = interfaces
        gateways = filter(interfaces.find_gateway_interfaces, interfaces.default_gateways)
        self.absences.roll_call.set_gateways(tuple(gateways))
        if self.peers.is_disabled != self.own.is_stranded:
            self.peers.is_disabled = self.own.is_stranded
            yield from self._refresh_peers(now)
        yield from self._publish_metadata(now)
        yield from self._emit(self.ownership.update_subnets(interfaces.subnets, now), now)

    # ---------------------------------------------------------------------------------- consequences

    def _publish_metadata(self, now: float) -> Effects:
        """Tell all peers by gossip if this node's state has changed, such as its failed interfaces."""
        if not self._has_gossip:
            return
        metadata = msgspec.structs.replace(
            self.own.build_metadata(now, is_only_node=self.desired.node_count == 1),
            failover_ms=self.failover.setting_for_gossip,  # `--failover-time`; 0 for the default
            # The speaker obeys the controller's choice of a node for each VIP.
            follows_placement=not self._settings.metallb_election,
            # The LANs on which this node's ARP replies get lost, and those on which it gets none either.
            unheard=self.self_checks.own_node.faulty_networks,
            cut_off=self.self_checks.own_node.cut_off_networks,
            start_id=self._start_id,
            started_at=self.started_at,
            boot_id=self.boot_id,
            interruptions=self._interruptions.counted,
        )
        self.peers.own_link_hiccups = self.own.link_hiccups.given_up
        if metadata != self.own.metadata:
            self.own.metadata = metadata
            yield PublishMetadata(member_metadata.encode(metadata))
            self.peers.set_own_metadata(metadata)
            yield from self._apply_member_changes(now)
        elif self.peers.own_link_hiccups != self.peers.view.own_link_hiccups:
            yield from self._refresh_peers(now)

    def _refresh_peers(self, now: float) -> Effects:
        """Let `Ownership` decide again, because something other than gossip has changed the peers."""
        self.peers.is_outdated = True
        yield from self._apply_member_changes(now)

    def _apply_member_changes(self, now: float) -> Effects:
        if self.peers.is_outdated:
            yield from self._emit(self.peer_protocol.apply_member_changes(now), now)

    def _emit(self, effects: Sequence[OwnershipEffect], now: float) -> Effects:
        """Yield the effects of a decision and all that follows from it, the most urgent first."""
        if self.peers.view is not self._handled_view:
            # The BPF program must learn first which nodes have fallen silent.
            before, view = self._handled_view, self.peers.view
            yield MarkNodesLost(
                (before.working_nodes - view.working_nodes) | (view.in_hiccup - before.in_hiccup)
            )
            yield Snapshot.MEMBERS  # before the VIPs, whose entries in the BPF maps refer to the members
        yield from self._report_decisions()
        if effects:
            yield from self._route(effects, now)
            yield Snapshot.VIPS
        if self.peers.view is not self._handled_view:
            yield from self._handle_new_view(now)
        if self.ownership.failing_nodes != self.peers.doubts.failing:
            self.peers.doubts.failing = frozenset(self.ownership.failing_nodes)
            yield from self._refresh_peers(now)

    def _route(self, effects: Sequence[OwnershipEffect], now: float) -> Effects:
        """Pass each effect to the driver or to the self-checks.  Frames leave before gossip messages do."""
        for number, effect in enumerate(self.peer_protocol.route_effects(effects, now), 1):
            match effect:
                case SendGossip():
                    yield Command.FLUSH_GRATUITOUS
                    yield effect
                case StartResponding(stand_in_for=away) if away:
                    yield effect
                    self.reboots.watch(away, self.peers.view, now)
                case CheckVipReplies(address, speaker):
                    yield from self.self_checks.handle_peer_got_no_reply(address, speaker, now)
                case NoteStaleCache(address):
                    self.self_checks.stand_in.handle_objection(address)
                case NoteVipReply(address):
                    self.self_checks.own_node.handle_peer_got_reply(address)
                case _:
                    yield effect
            if number == _FLUSH_FIRST:
                yield Command.FLUSH_GRATUITOUS
        yield Command.FLUSH_GRATUITOUS

    def _report_decisions(self) -> Effects:
        """Request snapshots if `Ownership` has decided something, or may respond for the first time."""
        # The new generation is reported only when all of its VIPs are applied.
        generation = self.own.generation if self.ownership.has_pending_changes else self._next_generation
        if (generation, self.ownership.decision_count) != (self.own.generation, self._reported_decisions):
            self.own.generation, self._reported_decisions = generation, self.ownership.decision_count
            yield Snapshot.VIPS
        if self.ownership.has_joined and not self._reported_joined:  # also if it has reached no other member
            self._reported_joined = True
            yield Snapshot.MEMBERS

    def _handle_new_view(self, now: float) -> Effects:
        """Adapt to a new view of the peers.  This takes 0.3 ms, so it comes after the gratuitous ARP."""
        before, view = self._handled_view, self.peers.view
        self._handled_view = view
        self.absences.handle_view(view, now)
        yield from self._report_absences(now)
        yield from self._report_failover_time()
        if view.macs is not before.macs:
            yield SetMemberMacs(view.macs.values())  # to tell speakers' frames from those of other hosts
        yield from self._update_pinged_addresses()
        self._reminders.handle_view(before, view, now)
        self.reboots.handle_view(before, view, now)
        yield from self.peer_protocol.tell_flapping_nodes(before, now)
        yield from self.peer_protocol.tell_own_flapping(before, now)
        for name in sorted(view.away - before.away):  # a switch may drop the replies of the stand-in
            self.self_checks.check_vip_of_away_node(name, now)

    def _report_absences(self, now: float) -> Effects:
        changed, side = self.absences.take_changed(), self.absences.roll_call.side
        if changed or side is not self._reported_side:
            self._reported_side = side
            self.ownership.pauses.handle_absences(changed, now, is_connected=side is OwnSide.CONNECTED)
            yield Snapshot.MEMBERS

    def _update_packet_filter(self) -> Effects:
        addresses = self.self_checks.control_addresses.union(self.absences.roll_call.asked_gateways)
        if addresses != self._filtered_addresses:
            self._filtered_addresses = addresses
            yield SetPacketFilter(self.desired.blocks, addresses)

    def _update_pinged_addresses(self) -> Effects:
        pinged = self.peers.away_nodes.pinged_addresses | self.absences.pinged_addresses
        if pinged != self._pinged_addresses:
            self._pinged_addresses = pinged
            yield SetPingedAddresses(pinged)

    def _report_failover_time(self) -> Effects:
        """Update the failover time.  BGP failover must know at once for which nodes a takeover waits."""
        awaited_before = self.own.failover_time.awaited_nodes
        self._update_failover_time()
        if self.own.failover_time.awaited_nodes != awaited_before:
            yield Snapshot.HEALTH

    def _update_failover_time(self) -> None:
        """Choose the time within which a dead node is detected, and time the pings to match."""
        # `in_use` is the `setting`, but a short one risks false alarms, and needs the BPF program everywhere.
        self.failover.update(self.peers.view)
        self.peers.away_nodes.times = self.failover.derive_ping_times()
        self.takeover_wait.with_persistence = self.peers.view.with_persistence
        awaited = sorted(self.takeover_wait.select_awaited(self.peers.view.working_nodes))[:MAX_WATCHED]
        self.own.failover_time = FailoverTime(
            self.failover.setting, self.failover.in_use, self._settings.hiccup_time, tuple(awaited)
        )
