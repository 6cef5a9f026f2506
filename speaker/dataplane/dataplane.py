"""Connects the announcer with gossip, layer 2 and the control plane.

When gossip reports the death of a member, these functions lead to the gratuitous ARP: `_on_gossip_event`,
`_update_members`, `_apply_members`, `Announcer.update_members`, `_perform`, `Layer2Driver.start_answering`
and `Layer2Driver.flush`.  If the node of the dead member may still work, `run_timers` first sends queries to
it (`_query_nodes`), and then calls `_apply_members` again.  One call of the announcer decides about a few
VIPs, and `run_timers` continues with the others.
"""

from __future__ import annotations

import contextlib
import gc
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from ipaddress import ip_address
from typing import Final

import msgspec
import trio

from crier.ops import logs
from crier.ops.wakeup import Wakeup
from memberlist import (
    Config,
    Conflict,
    Event,
    Lagged,
    Node,
    Silent,
    Suspected,
    UserMessage,
)
from speaker.dataplane import bfd, handover_messages, member_metadata
from speaker.dataplane.announcer import Announcer
from speaker.dataplane.away_nodes import AwayNodes, Peer, Target
from speaker.dataplane.desired_state_decoder import DecodedState, DesiredStateDecoder
from speaker.dataplane.effects import Effect
from speaker.dataplane.event_log import MEMBER_EVENTS
from speaker.dataplane.gossip import Gossip
from speaker.dataplane.handover_messages import BadHandoverMessage, HandoverDialogue, Records
from speaker.dataplane.l2.bpf import block
from speaker.dataplane.l2.driver import Layer2Driver
from speaker.dataplane.l2.ethernet import render_mac
from speaker.dataplane.l2.layer2 import pack
from speaker.dataplane.l2.links import Excluded, Link
from speaker.dataplane.l2.respond import Use
from speaker.dataplane.l2.sockets import AddressFilter
from speaker.dataplane.mac_table import MacTable, MemberMacs, find_macs
from speaker.dataplane.member_metadata import Ability, MemberMetadata
from speaker.dataplane.own_metadata import describe_away_nodes, describe_interfaces
from speaker.dataplane.performer import Performer
from speaker.dataplane.status_reports import StatusReports
from speaker.dataplane.unheard import ADVICE, UnheardOwner
from speaker.dataplane.vip_checks import VipChecks
from speaker.dataplane.vip_monitor import CheckResult, Finding, VipMonitor
from speaker.dataplane.vip_record import Record, group
from speaker.ipc.messages import (
    AskLan,
    ConnectionRules,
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
        metallb_election: bool = False,
        balances: bool = False,
        on_answering: Callable[[str, bool], None] | None = None,
    ) -> None:
        """`config` None disables gossip.

        `probe_time`, `self_check_interval`, `stand_in_time`: seconds, 0 disables them.
        `metallb_election`: let all speakers elect owners as MetalLB does.
        `balances`: True with `--balance`.
        `on_answering`: called with a VIP and True before this node answers for it, and with False after that.
        It must let the kernel accept the VIP on the interface `lo`.  None if kube-proxy does this.
        """
        self._node = node
        self._on_answering = on_answering
        self._balances = balances
        self._rules = ConnectionRules(ready=True, keeps=False, spreads=False)
        self._kube_proxy = Ability.LACKS_KUBE_PROXY
        self._working: AbstractSet[str] = frozenset()
        self._outdated: frozenset[str] = frozenset()
        self.announcer = Announcer(node, membership=config is not None, policy=policy, probe_time=probe_time)
        self._monitor: VipMonitor | None = None
        if self_check_interval:
            self._monitor = VipMonitor(node, self_check_interval, random.Random())
        self.l2 = Layer2Driver(
            excluded,
            on_used=self._on_vip_used,
            on_link_event=self._on_link_event,
            on_links_changed=self._on_links_changed,
            on_addresses=self._on_node_addresses,
            on_node_answered=lambda address, mac, name: self._away.answered(Target(address, mac), name),
        )
        self.checks: VipChecks | None = None
        self._unheard: UnheardOwner | None = None
        self._unheard_nodes: AbstractSet[tuple[str, int]] = frozenset()
        if self._monitor is not None:
            self._unheard = UnheardOwner(self.announcer, self._monitor)
            self.checks = VipChecks(self._monitor, self.announcer, self.l2, self._on_finding)
            self.checks.evaluated = self._on_queries_evaluated
            self.checks.answered = lambda: self.reports.outbox.mark("vip_changes")
        self.gossip = self._make_gossip(config) if config is not None else None
        self._handover_dialogue = HandoverDialogue(
            node, self, send=self._send_to_member, rng=random.SystemRandom()
        )
        self._away = AwayNodes(node, stand_in_time)
        self._performer = Performer(
            self.announcer,
            self.l2,
            self._away,
            self._handover_dialogue,
            keepers=self._list_keepers,
            report=self._report,
            on_answering=on_answering,
        )
        self.bfd = bfd.Sessions(
            changed=lambda: self.reports.outbox.mark("bfd"),
            happened=self._report,
            rng=random.SystemRandom(),
        )
        self._macs = MacTable(has_gossip=config is not None)
        self._members: Mapping[str, MemberMacs] = {}
        self._members_changed = False
        """True if `_update_members` must be called soon."""
        self._leaving: frozenset[str] = frozenset()
        """Nodes that leave the cluster.  They lose their VIPs as soon as their speaker does not run."""
        self._stopping = False
        """True if this speaker is about to stop and its node keeps its VIPs."""
        self._sent_nodes: AbstractSet[str] = frozenset()
        """The nodes without a speaker that the metadata names."""
        self._queried: frozenset[bytes] = frozenset()
        """IP addresses of other nodes for which this one sends queries."""
        self.reports = StatusReports(
            node,
            self.announcer,
            self.l2,
            self.gossip,
            self.bfd,
            monitor=self._monitor,
            macs=self._macs,
            away=self._away,
        )
        self._decoder = DesiredStateDecoder(node)
        self._decoded = DecodedState()
        self._next_generation = 0
        """The generation of the desired state that is being applied."""
        self._reported_decisions = 0
        self._reported_joined = config is None
        self._metadata = MemberMetadata()
        self._metallb_election = metallb_election
        self._ranks: tuple[tuple[int, int], ...] = ()
        self._minimum_members = 0
        self._wakeup = Wakeup()
        """Wakes up `run_timers`, because a deadline may have changed."""
        self._performed = Wakeup()
        """Wakes up `leave` after each decision of the announcer."""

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
            case KubeProxyState(works):
                self._kube_proxy = Ability.HAS_KUBE_PROXY if works else Ability.LACKS_KUBE_PROXY
                if self._update_metadata():
                    self._update_members()
            case ConnectionRules():
                self._rules = message
                self._update_metadata()
                if self.reports.knows_members and message.ready:
                    self._on_joined()

    async def _apply_desired_state(self, message: LazyDesiredState) -> None:
        bfd.check(message.bfd)
        state = DecodedState()
        for _ in self._decoder.decode(message, state):  # check all of it before any of it is applied
            await trio.lowlevel.checkpoint()
        self.bfd.set_peers(message.bfd)
        has_other_blocks = state.blocks != self._decoded.blocks
        self._decoded = state
        if has_other_blocks:
            self._set_filter()
        self.l2.lans = state.lans
        self.l2.set_vips(state.texts)
        self._update_metadata()
        changed = await self._apply_vips(state.entries, message.generation)
        if self.checks is not None:
            self.checks.check_claimed(message.claimed, trio.current_time())
        if changed >= _MANY:
            gc.freeze()  # a collection of 10,000 VIPs would stop the event loop for 50 ms
        if self.gossip is not None:
            self.gossip.open()
            if self._leaving != frozenset(message.leaving):
                self._leaving = frozenset(message.leaving)
                self._update_members()

    def set_ranks(self, ranks: Mapping[int, int]) -> None:
        """Send this node's ranks to the other members.  See `MemberMetadata.ranks`."""
        self._ranks = tuple(sorted(ranks.items()))
        self._update_metadata()

    def set_minimum_members(self, minimum: int) -> None:
        """Answer for no VIP while fewer members are reachable, this one included."""
        if self._minimum_members != minimum:
            self._minimum_members = minimum
            self._update_members()

    def _set_filter(self) -> None:
        """Let the kernel drop frames.

        It keeps only frames about VIPs, and about nodes to which this node sends queries.
        """
        blocks = {length: set(numbers) for length, numbers in self._decoded.blocks.items()}
        for address in self._away.addresses:
            blocks.setdefault(len(address), set()).add(block(address))
        self.l2.set_filter(AddressFilter.of(blocks))

    async def _apply_vips(self, entries: Mapping[str, tuple[Vip, ...]], generation: int) -> int:
        """Apply the changed VIPs, a few at a time.  Return the number of changed VIPs."""
        removed = [address for address in self.announcer.addresses() if address not in entries]
        changes: dict[str, tuple[Vip, ...]] = {}
        changed = 0
        for number, address in enumerate((*removed, *entries), 1):
            wanted = entries.get(address, ())
            if self.announcer.entries(address) != wanted:
                changes[address] = wanted
                changed += 1
            if number % _CHUNK == 0:
                self._perform(self.announcer.apply_changes(changes, trio.current_time(), more=True))
                changes = {}
                await trio.lowlevel.checkpoint()
        self._next_generation = generation
        self._perform(self.announcer.apply_changes(changes, trio.current_time()))
        while self.announcer.changing:
            await trio.lowlevel.checkpoint()
            self._perform(self.announcer.tick(trio.current_time()))
        return changed

    # ----------------------------------------------------------------------------------- from gossip

    def _on_gossip_open(self) -> None:
        self.announcer.open(trio.current_time())
        self._update_members()

    def _on_joined(self) -> None:
        self.reports.knows_members = True
        if self._rules.ready:
            self._perform(self.announcer.joined(trio.current_time()))
        else:
            self.announcer.wait(trio.current_time())
        self.reports.outbox.mark("members")

    def _on_gossip_event(self, event: Event) -> None:
        if isinstance(event, UserMessage):
            self._on_user_message(event.payload)
            return
        if isinstance(event, Silent):
            others = self._query_silent(event.node)
            for speaker in others & self.announcer.list_successors(event.node.name):
                self._handover_dialogue.report_silent(speaker, event.node.name)
            return
        if isinstance(event, Suspected):
            # This has time, and the next event in the packet may be that the member is unreachable.
            self._members_changed = True
            self._wakeup.set()
            return
        # Report the event before its consequences: the time between them is the time of a take-over.
        if isinstance(event, Conflict):
            self._report("name_conflict", event.node.name, "another member uses this name")
        elif not isinstance(event, Lagged) and (what := MEMBER_EVENTS.get(type(event))):
            self._report(what, event.node.name, f"{event.node.address}:{event.node.port}")
        self._update_members()

    def _on_user_message(self, payload: bytes) -> None:
        if self.announcer.answering:
            self.l2.answer_waiting()
        try:
            self._handover_dialogue.receive(payload, trio.current_time())
        except BadHandoverMessage as problem:
            log.debug("handover_message_unreadable", why=str(problem))

    def _query_silent(self, node: Node) -> AbstractSet[str]:
        """Send queries to a node whose speaker is silent.  Return the speakers that should do the same."""
        others = self._away.speaker_silent(Peer.of(node), trio.current_time())
        self._apply_members()
        return others

    def _update_members(self) -> None:
        """Pass the members that gossip knows to the announcer, which takes over the VIPs of dead members."""
        assert self.gossip is not None
        self._members_changed = False
        nodes = self.gossip.nodes()
        leaving = self._leaving | self._outdated
        self._away.update(map(Peer.of, nodes), leaving, trio.current_time())
        self._update_macs(nodes)
        self._apply_members()

    def _update_macs(self, nodes: Iterable[Node]) -> None:
        """Store which speaker uses which hardware address."""
        self._members = find_macs(nodes, self._node, self._members, self._away.nodes)
        self._macs.update(self._members.values())

    def _apply_members(self) -> None:
        """Let the announcer decide the owners again, with the members and nodes that work now."""
        assert self.gossip is not None
        nodes = self.gossip.nodes()
        metadata = {node.name: member_metadata.read(node.meta) for node in nodes}
        metadata[self._node] = self._metadata  # gossip gets it later
        unable = {name: frozenset(each.unable) for name, each in metadata.items()}
        unheard = self._unheard_nodes = {
            (name, one) for name, each in metadata.items() for one in each.unheard
        }
        if len(self._away.present) < self._minimum_members or self.gossip.lost_address:
            unable[self._node] = frozenset(self._decoded.restrictions)
        away = {name: macs.keys() for name, macs in self._away.nodes.items()}
        speakers = {
            node.name: member_metadata.find_abilities(node.meta)
            for node in nodes
            if member_metadata.is_crier(node.meta)
        }
        speakers[self._node] = Ability(self._metadata.abilities)
        now = trio.current_time()
        self.reports.outbox.mark("members")  # before the VIPs: the kernel's rules depend on it
        self._perform(self.announcer.update_members(self._away.present, now, unable, away, speakers, unheard))
        if self._away.addresses != self._queried:  # after the take-over, because it takes 0.3 ms
            self._queried = self._away.addresses
            self.l2.layer2.set_queried_nodes(self._queried)
            self._set_filter()
        if self._balances:
            self._find_outdated()

    def _find_outdated(self) -> None:
        """Let the nodes without a speaker lose their VIPs if another fails.  They still give it shares."""
        away, before = self._away.nodes.keys(), self._outdated
        working = self._away.present | away
        self._outdated = frozenset(away & before if self._working <= working else away)
        self._working = working
        if not self._outdated <= before:
            self._members_changed = True
            self._wakeup.set()

    def _query_nodes(self, now: float) -> None:
        """Send queries to the nodes whose speaker does not run, and apply the results."""
        present, away = self._away.present, self._away.nodes
        for target in self._away.tick(now):
            self.l2.query_node(*target)
        if (self._away.present, self._away.nodes) != (present, away):
            self._update_members()
            for name in self._away.nodes.keys() - away.keys():
                if self.checks is not None:
                    self.checks.check_stand_in(name, now)

    def _on_finding(self, finding: Finding, owner: str | None) -> None:
        self._report(finding.result.value, finding.address, finding.why, finding.mac)
        if finding.result is CheckResult.UNANSWERED:
            self._report_stand_in(owner)
        self.reports.outbox.mark("vips")

    def _on_queries_evaluated(self) -> None:
        """Tell the owners whose answers are missing, and give VIPs away if those of this node are."""
        assert self._monitor is not None
        assert self._unheard is not None
        for query in self._monitor.unanswered:
            if query.owner in self._away.present:
                self._handover_dialogue.report_unheard(query.owner, pack(query.address))
        if address := self._unheard.decide(self._away.present, self._unheard_nodes, trio.current_time()):
            self._report("unheard", address, ADVICE)
            self._update_metadata()
            self._update_members()

    def on_unheard(self, vip: bytes, speaker: str) -> None:
        """See `handover_messages.Unheard`."""
        address, now = self._decoded.texts.get(vip), trio.current_time()
        if address is None or self.checks is None or self._unheard is None:
            return
        if self.announcer.owns(address):
            for name in self._unheard.reported(address, speaker, self._away.present, now):
                self._handover_dialogue.report_unheard(name, vip)
        self.checks.ask([address], now)

    def _report_stand_in(self, owner: str | None) -> None:
        """Report to all speakers that no host answers for the VIPs of `owner`.

        Do nothing unless `owner` keeps its VIPs without its speaker.
        """
        if owner is not None and owner in self._away.nodes:
            for speaker in self._away.present - {self._node}:
                self._handover_dialogue.report_unanswered(speaker, owner)
            self.on_unanswered(owner)

    def on_unanswered(self, owner: str) -> None:
        """Let a node lose its VIPs, because another speaker gets no answer for them."""
        self._away.give_up(owner)
        if self.gossip is not None:
            self._apply_members()

    def on_silent(self, name: str) -> None:
        """Send queries to a node, because another speaker gets no answer from its speaker."""
        for node in self.gossip.nodes() if self.gossip is not None else ():
            if node.name == name:
                self._query_silent(node)

    def reconnecting(self, address: str) -> None:
        with contextlib.suppress(ValueError):
            self.l2.refresh_neighbour(pack(address), self._macs.macs(address))

    def inform_first(self, name: str) -> AbstractSet[str]:
        return self.announcer.list_successors(name)

    def get_state(self, *, join: bool) -> bytes:
        """Return the records of all VIPs.

        Speakers that run know them already, and a long list takes milliseconds to compress.
        """
        records = dict(self.announcer.records())
        if not join and len(records) > _MANY:
            return b""
        packed = {pack(address): record for address, record in records.items()}
        return handover_messages.encode(Records("", group(packed)))

    def merge_state(self, state: bytes) -> None:
        """Handle the records of another speaker."""
        self._on_user_message(state)

    def on_records(self, records: Iterable[tuple[bytes, Record]], speaker: str) -> None:
        """Handle records of another speaker.  See `Announcer.learn`."""
        texts = self._decoded.texts
        known = ((texts.get(address) or str(ip_address(address)), record) for address, record in records)
        self._perform(self.announcer.learn(known, trio.current_time(), speaker))

    def _send_to_member(self, name: str, payload: bytes) -> None:
        if self.gossip is not None:
            self.gossip.send(name, payload)

    def on_question(self, vips: Iterable[bytes], speaker: str, *, takes_over: bool) -> Sequence[bytes] | None:
        """Handle the question of another speaker.  See `Announcer.asked`."""
        now = trio.current_time()
        answered, effects = self.announcer.asked(self._to_texts(vips), speaker, now, takes_over=takes_over)
        self._perform(effects)
        return [pack(address) for address in answered] if answered is not None else None

    def on_reply(self, answered: Iterable[bytes], others: Iterable[bytes], speaker: str) -> None:
        """Handle the reply of another speaker.  See `Announcer.replied`."""
        now = trio.current_time()
        self._perform(self.announcer.replied(self._to_texts(answered), speaker, now, answers=True))
        self._perform(self.announcer.replied(self._to_texts(others), speaker, now, answers=False))

    def _to_texts(self, addresses: Iterable[bytes]) -> list[str]:
        """Return the VIPs as texts, without those that are not in the desired state."""
        return [self._decoded.texts[address] for address in addresses if address in self._decoded.texts]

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
        self._perform(self.announcer.heard(vip, sender, now, probing=use is Use.PROBED))

    def _on_node_addresses(self, addresses: Mapping[str, str]) -> None:
        if self._on_answering is not None:
            addresses = {address: name for address, name in addresses.items() if name != "lo"}
        elif self.gossip is not None:
            self.gossip.set_node_addresses(addresses)
            self._members_changed = True
        self.reports.node_addresses = addresses
        self._perform(self.announcer.node_addresses(addresses, trio.current_time()))
        self.reports.outbox.mark("addresses")

    def _on_links_changed(self) -> None:
        self._wakeup.set()  # an interface that has returned counts after a while
        if self._update_metadata():
            self._update_members()
        self.reports.update_links()
        self._perform(self.announcer.update_subnets(self.l2.subnets, trio.current_time()))

    def _update_metadata(self) -> bool:
        """Send this node's interfaces to the other members if they changed.  Return whether they changed."""
        if self.gossip is None:
            return False
        metadata = self._make_metadata()
        if metadata == self._metadata:
            return False
        self._metadata = self.reports.metadata = metadata
        self.gossip.set_metadata(member_metadata.encode(metadata))
        return True

    def _make_metadata(self) -> MemberMetadata:
        abilities = Ability.KEEPS_CONNECTIONS * self._rules.keeps | Ability.BALANCES * self._rules.spreads
        return msgspec.structs.replace(
            describe_interfaces(self.l2, self.reports.node_addresses, self._decoded),
            stopping=self._stopping,
            away_nodes=describe_away_nodes(self._node, self._away),
            ranks=self._ranks,
            follows_placement=not self._metallb_election,
            abilities=int(member_metadata.ABILITIES | abilities | self._kube_proxy),
            unheard=self._unheard.restrictions if self._unheard is not None else (),
        )

    def _report(self, what: str, subject: str, why: str, mac: str = "") -> None:
        self.reports.events.report(what, subject, why, mac)

    def _on_link_event(self, what: str, link: Link) -> None:
        self._report(what, link.name, f"hardware address {render_mac(link.mac)}")
        self.reports.outbox.mark("vips")

    # --------------------------------------------------------------------------------------- effects

    def _perform(self, effects: Sequence[Effect]) -> None:
        """Perform the effects that the announcer requests, and send the first frames at once."""
        self._wakeup.set()  # the announcer's next deadline may be earlier now
        self._performed.set()
        self._report_decisions()
        if not effects:
            return
        self._performer.perform(effects)
        self.reports.outbox.mark("vips")

    def _list_keepers(self) -> set[str]:
        nodes = self.gossip.nodes() if self.gossip is not None else ()
        return member_metadata.find_able(nodes, Ability.KEEPS_RECORDS) - {self._node}

    def _report_decisions(self) -> None:
        """Report new decisions to the control plane, and update the metadata if it must name other nodes."""
        generation = self.reports.generation if self.announcer.changing else self._next_generation
        if (generation, self.announcer.decided) != (self.reports.generation, self._reported_decisions):
            self.reports.generation, self._reported_decisions = generation, self.announcer.decided
            self.reports.outbox.mark("vips")
        if self.announcer.may_answer and not self._reported_joined:  # also if it has reached no other member
            self._reported_joined = True
            self.reports.outbox.mark("members")
        if self._sent_nodes != (nodes := self._away.nodes.keys()):
            self._sent_nodes = nodes
            self._update_metadata()

    # ----------------------------------------------------------------------------------------- tasks

    async def run_timers(self) -> None:
        """Call the announcer at each of its deadlines.  Never returns."""
        while True:
            links_at = self.l2.carrier.next_deadline(trio.current_time())
            deadline = min(self.announcer.next_deadline(), self._away.next_deadline(), links_at)
            await self._wakeup.wait(min(deadline, self.announcer.count_at))
            now = trio.current_time()
            if now >= self.announcer.count_at:
                self.announcer.count_frames(self.l2.count_frames(), now)
            if self._members_changed:
                self._update_members()
            if now >= self._away.next_deadline():
                self._query_nodes(now)
            if now >= links_at:
                self.l2.update_links()
            if now >= self.announcer.next_deadline():
                self._perform(self.announcer.tick(now))

    async def repeat_announcements(self, interval: float, rng: random.Random) -> None:
        """Announce all VIPs of this node every `interval` seconds, plus or minus 10 %.  Never returns."""
        while True:
            await trio.sleep(interval * rng.uniform(0.9, 1.1))
            for number, address in enumerate(tuple(self.announcer.addresses()), 1):
                if self.announcer.owns(address):
                    self.l2.announce(pack(address), 1)
                if number % _CHUNK == 0:
                    await trio.lowlevel.checkpoint()

    async def leave(self) -> None:
        """Let other speakers answer for all VIPs, and wait until they confirm it, or for a timeout.

        If the node is leaving too, other nodes take the VIPs over.  If only this speaker stops, the node
        keeps its traffic: the other speakers answer with this node's hardware address.  In that case this
        speaker does not leave gossip, so that the others treat it as after a crash.
        """
        staying = self._away.vips_can_stay and self._node not in self._leaving
        if staying:
            self._stopping = True
            self._update_metadata()
        self._perform(self.announcer.leave(trio.current_time(), staying=staying))
        async with trio.open_nursery() as nursery:
            if self.gossip is not None and not staying:
                nursery.start_soon(self.gossip.leave)
            while self.announcer.answering:
                await self._performed.wait()
