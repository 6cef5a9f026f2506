"""Connects `Ownership` with gossip, layer 2 and the control plane.

When gossip reports the death of a member, `_on_gossip_event` wakes up `run_timers`.  That leads to the
gratuitous ARP by `Dialogue.catch_up`, `Ownership.update_members`, `_perform` and `Layer2Driver.flush`.  One
call of `Ownership` decides about a few VIPs, and `run_timers` continues with the others.
"""

from __future__ import annotations

import contextlib
import gc
import random
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Final

import msgspec
import trio

from crier.net.bpf import block
from crier.net.ethernet import render_mac
from crier.ops import logs
from crier.ops.pacing import Wakeup
from memberlist import Config, Conflict, Event, Lagged, Node, UserMessage
from memberlist.failover_time import DEFAULT_FAILOVER_TIME
from speaker.connections.lost_nodes import LostNodes
from speaker.dataplane import bfd
from speaker.dataplane.desired_state import DecodedState, DesiredStateDecoder, Restrictions
from speaker.dataplane.l2.answers import pack
from speaker.dataplane.l2.driver import Layer2Driver
from speaker.dataplane.l2.links import Excluded, Link
from speaker.dataplane.l2.respond import Use
from speaker.dataplane.l2.sockets import AddressFilter
from speaker.dataplane.own_metadata import describe_interfaces
from speaker.dataplane.ownership.core import Ownership
from speaker.dataplane.ownership.dialogue import Dialogue
from speaker.dataplane.ownership.effects import Effect
from speaker.dataplane.ownership.messages import BadHandoverMessage
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.away_nodes import Target
from speaker.dataplane.peers.failover_time import FailoverTimes
from speaker.dataplane.peers.gossip import Gossip
from speaker.dataplane.peers.mac_table import MacTable
from speaker.dataplane.peers.metadata import Ability, MemberMetadata
from speaker.dataplane.peers.view import Peers
from speaker.dataplane.performer import Performer
from speaker.dataplane.reports.event_log import MEMBER_EVENTS
from speaker.dataplane.reports.snapshots import OwnState, StatusReports
from speaker.dataplane.self_check.driver import VipChecks
from speaker.dataplane.self_check.monitor import CheckResult, Finding, VipMonitor
from speaker.dataplane.self_check.own_node import OwnNodeTests
from speaker.ipc.messages import (
    AskLan,
    ConnectionRules,
    FailoverTime,
    KubeProxyState,
    LazyControlPlaneMessage,
    LazyDesiredState,
    Seeds,
    Vip,
)
from speaker.settings import ConflictPolicy

log = logs.get(__name__)

_CHUNK: Final = 32
"""Number of VIPs that are checked before other tasks run."""
_MANY: Final = 1000
"""If at least this many VIPs have changed, garbage collections ignore all objects that exist then."""


class DataPlane:
    def __init__(
        self,
        node: str,
        config: Config | None,
        excluded: Excluded,
        policy: ConflictPolicy,
        *,
        probe_time: float = 0.0,
        self_check_interval: float = 0.0,
        stand_in_time: float = 0.0,
        failover_time: float = DEFAULT_FAILOVER_TIME,
        metallb_election: bool = False,
        balances: bool = False,
        lost_nodes: LostNodes | None = None,
        on_answering: Callable[[str, bool], None] | None = None,
    ) -> None:
        """`config` None disables gossip.

        `probe_time`, `self_check_interval`, `stand_in_time`: seconds, 0 disables them.
        `failover_time`: `--failover-time` in seconds.
        `metallb_election`: let all speakers elect owners as MetalLB does.
        `balances`: True with `--balance`.
        `lost_nodes`: None if there is no BPF program.
        `on_answering`: called with a VIP and True before this node answers for it, and with False after that.
        It must let the kernel accept the VIP on the interface `lo`.  None if kube-proxy does this.
        """
        self._node = node
        self._on_answering = on_answering
        self._lost_nodes = lost_nodes
        self._own = OwnState()
        self._rules = ConnectionRules(ready=True, keeps=False, spreads=False)
        self._kube_proxy = Ability.LACKS_KUBE_PROXY
        self.ownership = Ownership(node, membership=config is not None, policy=policy, probe_time=probe_time)
        self.gossip = self._make_gossip(config) if config is not None else None
        self._peers = Peers(node, self._look_up, stand_in_time, balances=balances)
        self._failover = FailoverTimes(failover_time, self.ownership.has_vips)
        self._follow_failover_time()
        self._seen = self._peers.view
        """The view of the peers to which layer 2 and the reports have adapted."""
        self._dialogue = Dialogue(self.ownership, self._peers, random.SystemRandom())
        self._monitor: VipMonitor | None = None
        if self_check_interval:
            self._monitor = VipMonitor(node, self_check_interval, random.Random())
        self.l2 = Layer2Driver(
            excluded,
            on_used=self._on_vip_used,
            on_link_event=self._on_link_event,
            on_links_changed=self._on_links_changed,
            on_addresses=self._on_node_addresses,
            on_node_answered=self._on_node_answered,
        )
        self.checks: VipChecks | None = None
        self._tests: OwnNodeTests | None = None
        if self._monitor is not None:
            self._tests = OwnNodeTests(self.ownership, self._monitor)
            self.checks = VipChecks(self._monitor, self.ownership, self.l2, self._on_finding)
            self.checks.evaluated = self._on_queries_evaluated
            self.checks.controlled_changed = self._follow_queried
            self.checks.answered = lambda: self.reports.outbox.mark("vip_changes")
        self._performer = Performer(
            self.l2,
            self._peers,
            send=self._send,
            check=self._on_unheard,
            note_answer=self._on_heard,
            report=self._report,
            on_answering=on_answering,
        )
        self.bfd = bfd.Sessions(
            changed=lambda: self.reports.outbox.mark("bfd"),
            happened=self._report,
            rng=random.SystemRandom(),
        )
        self._macs = MacTable(has_gossip=config is not None)
        self._stopping = False
        """True if this speaker is about to stop and its node keeps its VIPs."""
        self._queried: frozenset[bytes] = frozenset()
        """IP addresses of other nodes for which this one sends queries."""
        self.reports = StatusReports(
            self._own, self.ownership, self.l2, self.gossip, self.bfd, monitor=self._monitor, macs=self._macs
        )
        self._decoder = DesiredStateDecoder(node)
        self._decoded = DecodedState()
        self._restrictions: list[Restrictions] = []
        """Those of each desired state from which `Ownership` may still have VIPs."""
        self._next_generation = 0
        """The generation of the desired state that is being applied."""
        self._reported_decisions = 0
        self._reported_joined = config is None
        self._metallb_election = metallb_election
        self._ranks: tuple[tuple[int, int], ...] = ()
        self._wakeup = Wakeup()
        """Wakes up `run_timers`, because a deadline may have changed."""
        self._performed = Wakeup()
        """Wakes up `leave` after each decision of `Ownership`."""

    def _make_gossip(self, config: Config) -> Gossip:
        return Gossip(
            config,
            opened=self._on_gossip_open,
            joined=self._on_joined,
            on_event=self._on_gossip_event,
            hooks=self,
            failed=lambda: self.reports.outbox.mark("members"),
        )

    # ------------------------------------------------------------------------ from the control plane

    async def handle(self, message: LazyControlPlaneMessage) -> None:
        """Handle a message of the control plane.  Raises MessageError if it is invalid."""
        match message:
            case LazyDesiredState():
                await self._apply_desired_state(message)
            case Seeds(addresses):
                if self.gossip is not None:
                    self.gossip.set_seeds(addresses)
            case AskLan(addresses) if self.checks is not None:
                self.checks.ask(addresses, trio.current_time())
            case KubeProxyState(works, has_failed):
                self._kube_proxy = Ability.HAS_KUBE_PROXY if works else Ability.LACKS_KUBE_PROXY
                if has_failed:
                    self._kube_proxy |= Ability.KUBE_PROXY_FAILED
                self._update_metadata()
            case ConnectionRules():
                self._rules = message
                self._update_metadata()
                if self._own.knows_members and message.ready:
                    self._on_joined()

    async def _apply_desired_state(self, message: LazyDesiredState) -> None:
        bfd.check(message.bfd)
        state = DecodedState()
        for _ in self._decoder.decode(message, state):  # check all of it before any of it is applied
            await trio.lowlevel.checkpoint()
        self.bfd.set_peers(message.bfd)
        has_other_blocks = state.blocks != self._decoded.blocks
        self._decoded, self._dialogue.texts = state, state.texts
        if has_other_blocks:
            self._set_filter()
        self.l2.lans = state.lans
        self.l2.set_vips(state.texts)
        # Meanwhile the metadata must hold for old and new VIPs.  If it described only the new ones, a node
        # that has lost its interface would seem to work again, and take an old VIP beside its new owner.
        self._restrictions.append(state.restrictions)
        self._update_metadata()
        changed = await self._apply_vips(state.entries, message.generation)
        self._restrictions = [state.restrictions]
        self._update_metadata()
        if self.checks is not None:
            self.checks.check_claimed(message.claimed, trio.current_time())
        if changed >= _MANY:
            gc.freeze()  # a collection of 10,000 VIPs would stop the event loop for 50 ms
        if self.gossip is not None:
            self.gossip.open()
            if self._peers.leaving != frozenset(message.leaving):
                self._peers.leaving = frozenset(message.leaving)
                self._update_members()

    def set_ranks(self, ranks: Mapping[int, int]) -> None:
        """Send this node's ranks to the other members.  See `MemberMetadata.ranks`."""
        self._ranks = tuple(sorted(ranks.items()))
        self._update_metadata()

    def set_minimum_members(self, minimum: int) -> None:
        """Answer for no VIP while fewer members are reachable, this one included."""
        if self._peers.minimum != minimum:
            self._peers.minimum = minimum
            self._update_members()

    def _set_filter(self) -> None:
        """Let the kernel drop frames.

        It keeps only frames about VIPs, and about nodes to which this node sends queries.
        """
        blocks = {length: set(numbers) for length, numbers in self._decoded.blocks.items()}
        for address in self._queried:
            blocks.setdefault(len(address), set()).add(block(address))
        self.l2.set_filter(AddressFilter.of(blocks))

    async def _apply_vips(self, entries: Mapping[str, tuple[Vip, ...]], generation: int) -> int:
        """Apply the changed VIPs, a few at a time.  Return the number of changed VIPs."""
        removed = [address for address in self.ownership.addresses() if address not in entries]
        changes: dict[str, tuple[Vip, ...]] = {}
        changed = 0
        for number, address in enumerate((*removed, *entries), 1):
            wanted = entries.get(address, ())
            if self.ownership.entries(address) != wanted:
                changes[address] = wanted
                changed += 1
            if number % _CHUNK == 0:
                self._perform(self.ownership.apply_changes(changes, trio.current_time(), more=True))
                changes = {}
                await trio.lowlevel.checkpoint()
        self._next_generation = generation
        self._perform(self.ownership.apply_changes(changes, trio.current_time()))
        while self.ownership.changing:
            await trio.lowlevel.checkpoint()
            self._perform(self.ownership.tick(trio.current_time()))
        return changed

    # ----------------------------------------------------------------------------------- from gossip

    def _on_gossip_open(self) -> None:
        self.ownership.open(trio.current_time())
        for name in (self._node, *self._peers.view.members):
            self._peers.notice(name)
        self._update_members()

    def _on_joined(self) -> None:
        self._own.knows_members = True
        self._catch_up()
        if self._rules.ready:
            self._perform(self.ownership.joined(trio.current_time()))
        else:
            self.ownership.wait(trio.current_time())
        self.reports.outbox.mark("members")

    def _on_gossip_event(self, event: Event) -> None:
        # Report the event before its consequences: the time between them is the time of a take-over.
        if isinstance(event, UserMessage | Lagged):
            self._answer_waiting()
        elif isinstance(event, Conflict):
            self._report("name_conflict", event.node.name, "another member uses this name")
        elif what := MEMBER_EVENTS.get(type(event)):
            self._report(what, event.node.name, f"{event.node.address}:{event.node.port}")
        try:
            self._perform(self._dialogue.handle(event, trio.current_time(), time.time()))
        except BadHandoverMessage as problem:
            log.debug("handover_message_unreadable", why=str(problem))

    def _answer_waiting(self) -> None:
        """Answer the queries that have come, before a message makes this node stop."""
        if self.ownership.answering:
            self.l2.answer_waiting()

    def _look_up(self, name: str) -> Node | None:
        return self.gossip.node(name) if self.gossip is not None else None

    def _send(self, names: Iterable[str], payload: bytes) -> None:
        if self.gossip is not None:
            self.gossip.send(names, payload)

    def _update_members(self) -> None:
        """Let `Ownership` decide again, because something else than gossip has changed the peers."""
        self._peers.is_outdated = True
        self._catch_up()

    def _catch_up(self) -> None:
        if self._peers.is_outdated:
            self._perform(self._dialogue.catch_up(trio.current_time()))

    def reconnecting(self, address: str) -> None:
        with contextlib.suppress(ValueError):
            self.l2.refresh_neighbour(pack(address), self._macs.macs(address))

    def inform_first(self, name: str) -> AbstractSet[str]:
        return self.ownership.list_successors(name)

    def failover_time(self, node: Node) -> float | None:
        return self._failover.for_member(node)

    def get_state(self, *, join: bool) -> bytes:
        return self._dialogue.get_state(join=join)

    async def merge_state(self, state: bytes) -> None:
        self._answer_waiting()
        try:
            for effects in self._dialogue.merge_state(state, trio.current_time, time.time()):
                self._perform(effects)
                await trio.lowlevel.checkpoint()
                self._answer_waiting()
        except BadHandoverMessage as problem:
            log.debug("handover_message_unreadable", why=str(problem))

    # ---------------------------------------------------------------------- from the queries for VIPs

    def _on_finding(self, finding: Finding, owner: str | None) -> None:
        self._report(finding.result.value, finding.address, finding.why, finding.mac)
        if finding.result is CheckResult.UNANSWERED and owner is not None:
            self._perform(self._dialogue.report_unanswered(owner))
        self.reports.outbox.mark("vips")

    def _on_queries_evaluated(self) -> None:
        """Tell other speakers which answers are missing, and give VIPs away if the fault is this node's."""
        assert self._tests is not None
        assert self._monitor is not None
        for query in self._monitor.heard:
            if self._peers.is_only_assumed(query.owner, query.interfaces):
                # This node hears the stand-in, so the ports are not isolated.  The owner has lost that LAN.
                self._perform(self._dialogue.report_unanswered(query.owner))
        if effects := self._tests.evaluate(trio.current_time()):
            self._perform(effects)
            self._update_metadata()

    def _on_unheard(self, address: str, speaker: str) -> None:
        """See `ownership.messages.Unheard`."""
        if self.checks is not None and self._tests is not None:
            self._perform(self._tests.handle_unheard(address, speaker, trio.current_time()))
            self.checks.ask([address], trio.current_time())

    def _on_heard(self, address: str) -> None:
        """See `ownership.messages.Heard`."""
        if self._tests is not None:
            self._tests.handle_heard(address)

    # ---------------------------------------------------------------------------------- from layer 2

    def _on_vip_used(self, address: bytes, mac: bytes, use: Use) -> None:
        vip = self._decoded.texts.get(address)
        if vip is None:
            return
        now = trio.current_time()
        sender = self._macs.identify(mac, now)
        log.debug("vip_used", address=vip, mac=sender.mac, speaker=sender.speaker, use=use.name)
        if use is Use.ANSWERED and self._monitor is not None:
            self._monitor.answered(vip, sender)
        self._perform(self.ownership.heard(vip, sender, now, probing=use is Use.PROBED))

    def _on_node_answered(self, address: bytes, mac: bytes, interface: str) -> None:
        self._peers.kernels.answered(Target(address, mac), interface)
        if self._monitor is not None:
            self._monitor.node_answered(Target(address, mac), interface)

    def _on_node_addresses(self, addresses: Mapping[str, str]) -> None:
        if self._on_answering is not None:
            addresses = {address: name for address, name in addresses.items() if name != "lo"}
        elif self.gossip is not None:
            self.gossip.set_node_addresses(addresses)
            self._peers.is_disabled, self._peers.is_outdated = bool(self.gossip.lost_address), True
        self._own.addresses = addresses
        self._perform(self.ownership.node_addresses(addresses, trio.current_time()))
        self.reports.outbox.mark("addresses")

    def _on_links_changed(self) -> None:
        self._wakeup.set()  # an interface that has returned counts after a while
        self._peers.find_interface = self.l2.subnets.find_interface
        self._update_metadata()
        self.reports.update_links()
        self._perform(self.ownership.update_subnets(self.l2.subnets, trio.current_time()))

    def _update_metadata(self) -> None:
        """Send this node's interfaces and abilities to the other members if they have changed."""
        if self.gossip is not None and (metadata := self._make_metadata()) != self._own.metadata:
            self._own.metadata = metadata
            self.gossip.set_metadata(member_metadata.encode(metadata))
            self._peers.set_own(metadata)
            self._catch_up()

    def _make_metadata(self) -> MemberMetadata:
        abilities = Ability.KEEPS_CONNECTIONS * self._rules.keeps | Ability.BALANCES * self._rules.spreads
        kube_proxy = self._kube_proxy
        if not self._rules.ready and kube_proxy is Ability.HAS_KUBE_PROXY:
            # It would reset the connections of other nodes.  All releases give such a node no new VIP.
            kube_proxy = Ability.LACKS_KUBE_PROXY
        return msgspec.structs.replace(
            describe_interfaces(self.l2, self._own.addresses, self._restrictions),
            stopping=self._stopping,
            failover_ms=self._failover.published,
            ranks=self._ranks,
            follows_placement=not self._metallb_election,
            abilities=int(member_metadata.ABILITIES | abilities | kube_proxy),
            unheard=self._tests.unheard if self._tests is not None else (),
            cut_off=self._tests.cut_off if self._tests is not None else (),
        )

    def _report(self, what: str, subject: str, why: str, mac: str = "") -> None:
        self.reports.events.report(what, subject, why, mac)

    def _on_link_event(self, what: str, link: Link) -> None:
        self._report(what, link.name, f"MAC address {render_mac(link.mac)}")
        self.reports.outbox.mark("vips")

    # --------------------------------------------------------------------------------------- effects

    def _perform(self, effects: Sequence[Effect]) -> None:
        """Perform the effects that `Ownership` requests, and send the first frames at once."""
        self._wakeup.set()  # `Ownership`'s next deadline may be earlier now
        self._performed.set()
        if self._peers.view is not self._seen:
            self._tell_program_of_failures()
            self.reports.outbox.mark("members")  # before the VIPs: the BPF program's maps depend on it
        self._report_decisions()
        if effects:
            self._performer.perform(self._dialogue.address(effects, trio.current_time()))
            self.reports.outbox.mark("vips")
        if self._peers.view is not self._seen:
            self._follow_peers()

    def _tell_program_of_failures(self) -> None:
        if self._lost_nodes is not None:
            self._lost_nodes.add(self._seen.working - self._peers.view.working)

    def _follow_peers(self) -> None:
        """Adapt layer 2 to a new view of the peers.  This takes 0.3 ms, so it comes after a take-over."""
        before, view = self._seen, self._peers.view
        self._seen = view
        self._follow_failover_time()
        if view.macs is not before.macs:
            self._macs.update(view.macs.values())
        self._follow_queried()
        if self.checks is not None:
            for name in view.away - before.away:
                self.checks.check_stand_in(name, trio.current_time())

    def _follow_queried(self) -> None:
        """Let layer 2 report the answers of the nodes to which this one sends queries."""
        queried = self._peers.kernels.addresses.union(
            self.checks.controlled if self.checks is not None else ()
        )
        if queried != self._queried:
            self._queried = queried
            self.l2.layer2.set_queried_nodes(queried)
            self._set_filter()

    def _follow_failover_time(self) -> None:
        self._failover.update(self._peers.view)
        self._peers.kernels.times = self._failover.derive_query_times()
        self._own.failover_time = FailoverTime(self._failover.setting, self._failover.in_use)

    def _report_decisions(self) -> None:
        """Report new decisions to the control plane."""
        generation = self._own.generation if self.ownership.changing else self._next_generation
        if (generation, self.ownership.decided) != (self._own.generation, self._reported_decisions):
            self._own.generation, self._reported_decisions = generation, self.ownership.decided
            self.reports.outbox.mark("vips")
        if self.ownership.may_answer and not self._reported_joined:  # also if it has reached no other member
            self._reported_joined = True
            self.reports.outbox.mark("members")

    # ----------------------------------------------------------------------------------------- tasks

    async def run_timers(self) -> None:
        """Call `Ownership` at each of its deadlines.  Never returns."""
        while True:
            links_at = self.l2.carrier.next_deadline()
            deadline = min(self.ownership.next_deadline(), self._peers.kernels.next_deadline(), links_at)
            await self._wakeup.wait(min(deadline, self.ownership.count_at))
            now = trio.current_time()
            if now >= self.ownership.count_at:
                self.ownership.count_frames(self.l2.count_frames(), now)
            self._catch_up()
            if now >= self._peers.kernels.next_deadline():
                for target in self._peers.tick(now):
                    self.l2.query_node(*target)
                self._catch_up()
            if now >= links_at:
                self.l2.update_links()
            if now >= self.ownership.next_deadline():
                self._perform(self.ownership.tick(now))

    async def repeat_announcements(self, interval: float, rng: random.Random) -> None:
        """Announce all VIPs of this node every `interval` seconds, plus or minus 10 %.  Never returns."""
        while True:
            await trio.sleep(interval * rng.uniform(0.9, 1.1))
            for number, address in enumerate(tuple(self.ownership.addresses()), 1):
                if self.ownership.owns(address):
                    self.l2.announce(pack(address), 1)
                if number % _CHUNK == 0:
                    await trio.lowlevel.checkpoint()

    async def leave(self) -> None:
        """Let other speakers answer for all VIPs, and wait until they confirm it, or for a timeout.

        If the node is leaving too, other nodes take the VIPs over.  If only this speaker stops, the node
        keeps its traffic: the other speakers answer with this node's MAC address.  In that case this
        speaker does not leave gossip, so that the others treat it as after a crash.
        """
        staying = self._peers.kernels.vips_can_stay and self._node not in self._peers.leaving
        if staying:
            self._stopping = True
            self._update_metadata()
        self._perform(self.ownership.leave(trio.current_time(), staying=staying))
        async with trio.open_nursery() as nursery:
            if self.gossip is not None and not staying:
                nursery.start_soon(self.gossip.leave)
            while self.ownership.answering:
                await self._performed.wait()
