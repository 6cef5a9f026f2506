"""Decides for which VIPs this speaker responds to ARP and NDP, and when it sends gratuitous ARP.

`Ownership` does no I/O: it receives the desired state, the gossip members, frames and the time, and returns
effects.  `decision` has the rules for one VIP.

A failover can affect 10,000 VIPs.  Each call decides about at most `BATCH_SIZE` of them.  The caller calls
`tick` for the remaining VIPs until `busy` is False, and can do other work between the calls.

A gossip message or a frame causes decisions only about the VIPs that it names.  Hundreds of messages are read
in a row, and the acks for the failure detector's pings wait meanwhile.

Terms:
- The *desired state* is the list of VIPs that the speaker's control plane process sends.  An *entry* is one
  `Vip` of the desired state; an address has several if Services with different candidates share it.
- A VIP's *candidates* are the nodes that may own it, best first.  A VIP's *witnesses* are its first ten
  candidates whose speaker runs.
- A VIP's *record* is a versioned value in gossip that names its *owner*, the node that gets the packets, and
  its *responder*, the speaker that replies to ARP for it.  The highest record wins.  A *released* record
  names neither.
- A node is *away* if it works while its speaker is down; a peer then *stands in* for it with proxy ARP.
- An *ownership query* asks a peer by gossip whether it responds for a VIP.
- An *effect* is an instruction for I/O that the caller performs.
- The *BPF program* of connection persistence keeps connections alive when a VIP moves.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from functools import cache
from itertools import filterfalse
from typing import Final

from speaker.dataplane.l2.links import Interfaces
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.ownership import machine
from speaker.dataplane.ownership.conflicts import NewAddresses
from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.effects import Effect, RepeatGratuitous, SendRecord
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.handover import JOIN_TIMEOUT
from speaker.dataplane.ownership.inputs import Inputs
from speaker.dataplane.ownership.record import NO_RECORD, Record, UnknownVipRecords
from speaker.dataplane.ownership.state import (
    Cause,
    ForeignFrame,
    Idle,
    Input,
    Owned,
    Probing,
    QueryReceived,
    ReplyReceived,
    Trigger,
    VipState,
)
from speaker.dataplane.ownership.timers import AT_ONCE, LONG_AGO, NEVER, WorkQueue
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.messages import Vip
from speaker.settings import ConflictPolicy

BATCH_SIZE: Final = 32
"""Largest number of VIPs that one call decides about.  With the frames to send, a batch takes about a
millisecond.
"""
SUCCESSOR_SAMPLE_SIZE: Final = 128
"""Largest number of VIPs whose next owners are determined in advance.  All of 10,000 would take 25 ms."""
BPF_READY_TIMEOUT: Final = 5.0
"""Longest time in seconds that a starting speaker waits for the BPF program of connection persistence."""
RECORD_SYNC_TIME: Final = 0.2
"""Seconds after the first contact with a peer in which a speaker waits for records.  If two speakers start at
the same time, they may know only each other, and not yet the owner of a VIP.
"""


class Ownership:
    """Runs the failover state machine of every VIP on this node.

    `membership`: False if gossip is disabled.  Then every candidate counts as reachable.  `probe_time`:
    seconds for all ARP probes of a new address; 0 disables them.
    """

    def __init__(
        self,
        me: str,
        *,
        membership: bool,
        policy: ConflictPolicy = ConflictPolicy.DEFEND,
        probe_time: float = 0.0,
    ) -> None:
        self.me = me
        self._vips: dict[str, VipState] = {}
        self._election = OwnerElection(me, membership=membership)
        self._new_addresses = NewAddresses(probe_time)
        self._context = Context(self._election, policy, self._new_addresses.interval)
        self._may_respond_at = NEVER if membership else AT_ONCE
        """When this starting speaker stops waiting for peers or for the BPF program."""
        self._join_timeout = JOIN_TIMEOUT
        self._waits_for_bpf_program = False
        self._has_desired_state = False
        """True after the first complete desired state has arrived."""
        self._unknown_vip_records = UnknownVipRecords()
        self._undecided: WorkQueue[Cause] = WorkQueue()
        """The VIPs that wait for a decision, each with the reason."""
        self._changes: WorkQueue[tuple[Vip, ...]] = WorkQueue()
        """The VIPs whose new entries are not applied yet; () removes a VIP."""
        self.unreported: set[str] = set()
        """The VIPs whose state may have changed.  The report to the control plane empties this set."""

    # ------------------------------------------------------------------------------------------ inputs

    def handle_gossip_start(self, now: float, timeout: float = JOIN_TIMEOUT) -> None:
        """Handle the start of gossip.  After `timeout` seconds, this speaker responds even without a peer."""
        if self._may_respond_at == NEVER:
            self._may_respond_at, self._join_timeout = now + timeout, timeout

    def wait_for_bpf_program(self, now: float) -> None:
        """Delay all responses until `handle_first_contact`, the failure of a peer, or `BPF_READY_TIMEOUT`."""
        if not self.may_respond:
            self._may_respond_at = now + BPF_READY_TIMEOUT
            self._waits_for_bpf_program = True

    def handle_first_contact(self, now: float) -> list[Effect]:
        """Handle the first contact with a peer.  From now on, the list of members is reliable."""
        return [] if self.may_respond else self._join(now, "this speaker has started")

    def _join(self, now: float, why: str) -> list[Effect]:
        self._context.may_respond = True
        self._context.listens_until = now + RECORD_SYNC_TIME
        return self._decide_all(now, why)

    def apply_changes(
        self, changes: Mapping[str, tuple[Vip, ...]], now: float, *, more: bool = False
    ) -> list[Effect]:
        """Apply changes of the desired state.

        `changes`: all entries of each changed address; () if it was removed.
        `more`: True if further changes of the same desired state follow.
        """
        for address, entries in changes.items():
            if self.entries(address) != entries:
                self._changes.put(address, entries)
            # The VIPs of the first desired state are probably in use already, so they do not count as new
            # addresses, which get ARP probes.
            if not self._has_desired_state:
                self._new_addresses.remember(address)
        self._has_desired_state = self._has_desired_state or not more
        return self._decide_batch(now)

    def update_members(self, peers: PeerView, now: float) -> list[Effect]:
        """Apply the newest state of the peers and their nodes.  If a node has failed, this starts the
        failover.
        """
        was_away = self.peers.away
        change = self._election.update(peers, now)
        if not change:
            return []
        if self._waits_for_bpf_program and change.lost:
            self._may_respond_at = now  # a VIP without a responder is worse than lost connections
        # Each peer in `returned` gets the records of this speaker's VIPs.  In a large cluster, omit the
        # speakers that were only restarted: they get all records when they join gossip, and one packet from
        # each owner would flood them.
        returned = frozenset(change.returned - was_away if peers.connectivity.is_large else change.returned)
        # `worse`: the nodes that may have lost their VIPs.  `unsettled`: the VIPs without a responder.
        if change.worse:
            concerned = self._context.unsettled | self._list_vips_of(change.worse)
        # Skip the VIPs that are queued already: after a partition, hundreds of members return while thousands
        # of VIPs wait.
        else:
            concerned = dict.fromkeys(
                filterfalse(self._undecided.keys().__contains__, self._context.unsettled)
            )
        # This node's own VIPs come last, because the other VIPs may have no responder.
        self._decide_later(concerned | self._context.responding, Cause(change.why, returned=returned))
        return self._decide_batch(now)

    def _list_vips_of(self, nodes: AbstractSet[str]) -> dict[str, None]:
        """Return the VIPs whose owner or responder is one of these nodes.  It takes 0.3 ms for 5,000 VIPs."""
        return {
            vip.address: None
            for vip in self._vips.values()
            if (record := vip.record) is not None and (record.node in nodes or record.speaker in nodes)
        }

    def handle_records(
        self, records: Iterable[tuple[str, Record]], now: float, speaker: str | None = None
    ) -> list[Effect]:
        """Handle records from peers.  `speaker`: the sender, if it should get a reply."""
        changed: list[str] = []
        effects: list[Effect] = []
        for address, record in records:
            if (vip := self._vips.get(address)) is None:
                effects += self._keep_for_unknown_vip(address, record, speaker, now)
            elif self._adopt(vip, record, speaker, now):
                changed.append(address)
            elif speaker is not None:
                effects += self._reply_to_old(vip, record, speaker, now)
        if changed:
            self._decide_later(changed, Cause("there is a new record"))
        for address in changed[:BATCH_SIZE]:
            self._decide_if_pending(address, now, effects)
        return effects

    def _keep_for_unknown_vip(
        self, address: str, record: Record, sender: str | None, now: float
    ) -> list[Effect]:
        """Keep the record of a VIP that is not in the desired state."""
        if record.speaker == self.me and sender is not None:
            # The sender waits for this speaker.  Without a release, no speaker would respond.
            self._unknown_vip_records.put(address, record.release(), now)
            return [SendRecord(address, sender)]
        self._unknown_vip_records.put(address, record, now)
        return []

    def _adopt(self, vip: VipState, record: Record, sender: str | None, now: float) -> bool:
        """Store a record and return True if it is higher than the known one, or shows that its responder is
        back.
        """
        # After a partition, a responder's record can arrive before gossip reaches the responder.  The
        # responder must not count as dead.
        shows_return = sender == record.speaker and not self.peers.is_reachable(record.speaker)
        # The same record may have come from a third speaker first, which showed no return.
        if record > (vip.record or NO_RECORD) or (shows_return and record == vip.record):
            vip.replace(record)
            vip.self_reported_at = now if shows_return else LONG_AGO
            return True
        return False

    def _reply_to_old(self, vip: VipState, record: Record, sender: str, now: float) -> list[Effect]:
        """Handle a record that is not higher than the known one."""
        # After a split brain, the loser sends its own record when it returns, and the winner's when it stops.
        # Without gratuitous ARP, the hosts near the loser would keep the loser's MAC address.
        interfaces = vip.phase.interfaces if isinstance(vip.phase, Owned) else None
        if record.speaker in (sender, self.me) and self._election.has_returned(sender, now, interfaces):
            self._context.schedule_gratuitous(vip, now)
        # The sender may still respond, because it has missed the newer record.
        is_outdated = record < (vip.record or NO_RECORD)
        return [SendRecord(vip.address, sender)] if is_outdated and self._corrects(vip, record) else []

    def _corrects(self, vip: VipState, old: Record) -> bool:
        """Return whether this speaker corrects an outdated record.  In a large cluster, only a few speakers
        do.

        A returning speaker broadcasts its records.  A reply from every peer would flood it.
        """
        is_named = self.me in (old.speaker, self.record(vip.address).speaker)
        return is_named or not self.peers.connectivity.is_large or self._election.is_witness(vip.entry)

    def update_node_addresses(self, addresses: Mapping[str, str], now: float) -> list[Effect]:
        """Apply the addresses that this node has itself, each with its interface.

        The kernel responds for these addresses, so `Ownership` does not.
        """
        before = self._context.node_addresses
        self._context.node_addresses = addresses
        for address in before.keys() ^ addresses.keys():
            if address in self._vips:
                interface = addresses.get(address)
                why = f"{interface} has the address" if interface else f"{before[address]} lost the address"
                self._decide_later([address], Cause(f"interface {why}"))
        return self._decide_batch(now)

    def update_subnets(self, subnets: Subnets, now: float) -> list[Effect]:
        """Apply the newest subnets of this node's interfaces, and choose the interfaces of its VIPs again."""
        if subnets == self._context.subnets:
            return []
        self._context.subnets = subnets
        unsettled = (self._vips[address] for address in self._context.unsettled)
        used = [vip.address for vip in unsettled if not isinstance(vip.phase, Idle)]
        self._decide_later((*used, *self._context.responding), Cause("subnets changed"))
        return self._decide_batch(now)

    def handle_frame(
        self, address: str, sender: Sender, now: float, *, probing: bool = False
    ) -> list[Effect]:
        """Handle an ARP or NDP message in which another sender uses a VIP, such as gratuitous ARP.

        `probing`: True if the frame is only an ARP probe (RFC 5227 section 2.1.1).
        """
        effects: list[Effect] = []
        if (vip := self._decide_if_pending(address, now, effects)) is not None:
            was_probing = isinstance(vip.phase, Probing)
            self._handle(vip, ForeignFrame(sender, probing), now, effects)
            if was_probing and self._election.membership and not (sender.speaker or sender.is_other_host):
                # The sender may be a speaker with an unknown MAC address, so the first call has ended the
                # probes without a report.  Handle the frame again in the new phase: as the owner, this node
                # reports the sender and defends the VIP.
                self._handle(vip, ForeignFrame(sender, probing), now, effects)
        return effects

    def handle_query(
        self, addresses: Iterable[str], speaker: str, now: float, *, takes_over: bool
    ) -> tuple[list[str] | None, list[Effect]]:
        """Handle a peer's ownership query.  Return the VIPs for which this speaker responds, and the effects.

        Return None instead of the VIPs if this speaker has just started, and may not know their owners.
        `takes_over`: False if the peer wants to stop responding, True if it wants to start.
        """
        if takes_over and now < self._context.listens_until:
            return None, []  # a wrong "no" would cause a split brain
        query = QueryReceived(speaker, takes_over)
        confirmed: list[str] = []
        effects: list[Effect] = []
        for address in addresses:
            if (vip := self._decide_if_pending(address, now, effects)) is not None:
                self._handle(vip, query, now, effects)
                if Inputs(self._context, now, effects).confirms(vip, query):
                    confirmed.append(address)
        return confirmed, effects

    def handle_reply(
        self, addresses: Iterable[str], speaker: str, now: float, *, responds: bool
    ) -> list[Effect]:
        """Handle a peer's ownership reply.  `responds`: whether the peer responds for these VIPs."""
        effects: list[Effect] = []
        for address in addresses:
            if (vip := self._decide_if_pending(address, now, effects)) is not None:
                self._handle(vip, ReplyReceived(speaker, responds), now, effects)
        return effects

    def handle_frame_count(self, frames: int, now: float) -> None:
        """Handle a reading of the number of frames that this node has received from the LAN."""
        election = self._election
        if now >= election.provisional.due_at:
            election.provisional.count(frames, now, has_majority=election.had_majority(now))
        if now >= election.lan_activity.due_at:
            election.lan_activity.count(frames, now)

    def prefer_successors(self, nodes: Mapping[str, str]) -> None:
        """Set the node to which `leave` hands each of these VIPs over, if that node can take it."""
        self._election.preferred_successors = nodes

    def leave(self, now: float, *, staying: bool = False) -> list[Effect]:
        """Hand all VIPs over to peers, and stop responding for the VIPs that no peer can take.

        `staying`: True if this node remains the owner, and peers only stand in for its speaker.
        """
        self._election.leave(staying=staying)
        return self._decide_all(now, "leaving")

    def tick(self, now: float) -> list[Effect]:
        """Do all work whose time has come.  Early and repeated calls change nothing."""
        if not self.may_respond and now >= self._may_respond_at:
            why = (
                "the rules that keep connections are not ready, and this speaker cannot wait longer"
                if self._waits_for_bpf_program
                else f"no other member was reached within {self._join_timeout:g} s"
            )
            return self._join(now, why)
        effects = self._decide_batch(now)
        for address, reason in self._context.timers.due(now, BATCH_SIZE):
            self._handle(self._vips[address], reason, now, effects)
        self._context.retransmitter.tick(now, effects, BATCH_SIZE)
        if not effects:  # this is less urgent
            again = self._context.repeat_gratuitous.due(now, BATCH_SIZE)
            effects += [RepeatGratuitous(address, None) for address in again if self.owns(address)]
        return effects

    def next_deadline(self) -> float:
        """Return the time at which to call `tick`: `NEVER` if there is nothing to do."""
        if self.busy:
            return AT_ONCE
        first = self._context.next_deadline()
        return first if self.may_respond else min(first, self._may_respond_at)

    # ----------------------------------------------------------------------------------------- queries

    @property
    def frame_count_due_at(self) -> float:
        """When to call `handle_frame_count`: infinity unless this node has just lost a peer."""
        return min(self._election.provisional.due_at, self._election.lan_activity.due_at)

    @property
    def peers(self) -> PeerView:
        """The state of the peers with which the last decisions were made."""
        return self._election.peers

    @property
    def may_respond(self) -> bool:
        """True once this speaker has reached a peer, or has waited for `JOIN_TIMEOUT`."""
        return self._context.may_respond

    @property
    def is_responding(self) -> bool:
        """True if this speaker responds for at least one VIP."""
        return bool(self._context.responding)

    @property
    def awaits_preferred_successor(self) -> bool:
        """True while this speaker still responds for a VIP that has a preferred successor.

        A stopping speaker must not leave gossip before: the first candidate would take the VIP over.
        """
        vips = map(self.vip, self._election.preferred_successors)
        return any(vip is not None and vip.is_responding for vip in vips)

    def record(self, address: str) -> Record:
        """Return the highest record of an address that this speaker knows."""
        vip = self._vips.get(address)
        return (vip.record if vip is not None else self._unknown_vip_records.get(address)) or NO_RECORD

    def records(self) -> Iterator[tuple[str, Record]]:
        """Yield the address and the record of each VIP that has one."""
        return ((vip.address, vip.record) for vip in self._vips.values() if vip.record is not None)

    @property
    def decided(self) -> int:
        """Number of decisions until now.  It also grows if only the name of an owner changes."""
        return self._context.decided

    @property
    def changing(self) -> bool:
        """True while a part of the desired state is not applied."""
        return bool(self._changes)

    @property
    def busy(self) -> bool:
        """True while `tick` must decide about further VIPs."""
        return bool(self._undecided or self._changes)

    def addresses(self) -> AbstractSet[str]:
        """Return all VIPs, including those that are about to be removed."""
        return self._vips.keys() | self._changes.keys() if self._changes else self._vips.keys()

    def entries(self, address: str) -> tuple[Vip, ...]:
        """Return the entries (`Vip`) of an address in the newest desired state."""
        waiting = self._changes.get(address)
        if waiting is not None:
            return waiting
        vip = self._vips.get(address)
        return vip.entries if vip is not None else ()

    def owns(self, address: str) -> bool:
        """Return whether this node owns the VIP, and this speaker responds for it."""
        vip = self._vips.get(address)
        return vip is not None and isinstance(vip.phase, Owned)

    def has_vips(self, node: str) -> bool:
        """Return whether a node is the owner of a VIP, as far as this speaker knows."""
        return any(vip.owner == node for vip in self._vips.values())

    def list_successors(self, node: str) -> AbstractSet[str]:
        """Return the nodes that would take over the VIPs of `node` if it failed.

        With more than `SUCCESSOR_SAMPLE_SIZE` VIPs, a node that would get only a few of them may be missing.
        """
        vips = [
            vip
            for vip in self._vips.values()
            if node == vip.owner or (vip.record is not None and node == vip.record.speaker)
        ]
        sample = vips[:: 1 + len(vips) // SUCCESSOR_SAMPLE_SIZE]
        successors = (self._election.find_speaker(vip.entry, without=node) for vip in sample)
        return {name for name in successors if name is not None}

    def pick_vip_per_owner(self, network_id: int, *, is_ipv6: bool | None = None) -> dict[str, str]:
        """Return one example VIP for each owner, by the owner's name, among the VIPs of one LAN.

        `network_id`: the hash that identifies the LAN.  `is_ipv6` None: VIPs of either IP version.
        """
        return {
            vip.owner: vip.address
            for vip in self._vips.values()
            if vip.owner and vip.entry.network_id == network_id and is_ipv6 in (None, ":" in vip.address)
        }

    def is_witness(self, address: str) -> bool:
        """Return whether this speaker is one of the few that check a VIP after an event."""
        vip = self._vips.get(address)
        return vip is None or self._election.is_witness(vip.entry)

    def select_interfaces(self, entries: Iterable[Vip]) -> Interfaces:
        """Return the interfaces on which this speaker responds, or would respond, for a VIP with these
        entries.
        """
        return self._context.select_interfaces(entries)

    def vip(self, address: str) -> VipState | None:
        """Return the state of a VIP.  The caller must not change it."""
        return self._vips.get(address)

    # -------------------------------------------------------------------------------- work, in batches

    def _decide_all(self, now: float, why: str) -> list[Effect]:
        self._decide_later(list(self._vips), Cause(why))
        return self._decide_batch(now)

    def _decide_later(self, addresses: Iterable[str], cause: Cause) -> None:
        """Queue these VIPs for `_decide_batch`."""
        if not self._undecided:
            self._undecided.put_all(addresses, cause)
            return
        # A VIP that is already queued gets the new cause, but keeps the returned peers of its old one.  The
        # cache lets most VIPs share one object.
        add = cache(lambda returned: replace(cause, returned=cause.returned | returned))
        for address in addresses:
            before = self._undecided.get(address)
            self._undecided.put(address, cause if before is None else add(before.returned))

    def _decide_batch(self, now: float) -> list[Effect]:
        """Decide about at most `BATCH_SIZE` VIPs.

        The VIPs that a change of the members affects come first, because they may have no responder now.
        """
        effects: list[Effect] = []
        left = BATCH_SIZE
        for address, cause in self._undecided.take(left):
            left -= 1
            self._advance(self._vips[address], cause, now, effects)
        for address, entries in self._changes.take(left):
            self._apply_entries(address, entries, now, effects)
        return effects

    def _decide_if_pending(self, address: str, now: float, effects: list[Effect]) -> VipState | None:
        """Decide about a VIP at once if it is still queued.  Return its state."""
        if (cause := self._undecided.pop(address)) is not None:
            self._advance(self._vips[address], cause, now, effects)
        if (entries := self._changes.pop(address)) is not None:
            self._apply_entries(address, entries, now, effects)
        return self._vips.get(address)

    def _advance(self, vip: VipState, cause: Cause, now: float, effects: list[Effect]) -> None:
        self.unreported.add(vip.address)
        machine.advance(self._context, vip, cause, now, effects)

    def _handle(self, vip: VipState, event: Input, now: float, effects: list[Effect]) -> None:
        self.unreported.add(vip.address)
        if (cause := Inputs(self._context, now, effects).handle(vip, event)) is not None:
            self._advance(vip, cause, now, effects)

    def _apply_entries(
        self, address: str, entries: tuple[Vip, ...], now: float, effects: list[Effect]
    ) -> None:
        vip = self._vips.get(address)
        if not entries:
            if vip is not None:
                self._remove(vip, now, effects)
            return
        # `remember` returns True if the address was never in the desired state, and needs ARP probes.
        is_new = vip is None and self._new_addresses.remember(address) and self.may_respond
        if vip is None:
            vip = self._vips[address] = VipState(address, entries, entries[0])
            if (record := self._unknown_vip_records.pop(address, now)) is not None and record != NO_RECORD:
                vip.replace(record)
        vip.entries = entries
        trigger = Trigger.NEW_ADDRESS if is_new else Trigger.CHANGE
        self._advance(vip, Cause("the eligible nodes changed", trigger), now, effects)

    def _remove(self, vip: VipState, now: float, effects: list[Effect]) -> None:
        self.unreported.add(vip.address)
        machine.remove(self._context, vip, now, effects)
        self._undecided.pop(vip.address)
        del self._vips[vip.address]
        if vip.record is not None:
            # If the VIP returns, a record that starts at 1 would lose against the records that peers still
            # have.
            self._unknown_vip_records.put(vip.address, vip.record.release(), now)
