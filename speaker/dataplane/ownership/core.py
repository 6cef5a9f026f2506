"""Decides for which VIPs this node answers, and which of them it announces.

It does no I/O: it receives the desired state, the members, frames and the time, and returns effects.
`decision` has the rules for one VIP.

A change can affect 10,000 VIPs.  Each call decides about at most `SLICE` of them.  The caller calls `tick`
for the remaining VIPs until `busy` is False, and can do other work between the calls.

A message or a frame decides only about the VIPs that it names.  Hundreds of them are read in a row, and the
answers to the watchers' pings wait meanwhile.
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
from speaker.dataplane.ownership.effects import Announce, Effect, TellRecord
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.handover import JOIN_TIMEOUT
from speaker.dataplane.ownership.inputs import Inputs
from speaker.dataplane.ownership.record import NOBODY, Record, SpareRecords
from speaker.dataplane.ownership.state import (
    Asked,
    Decide,
    Heard,
    Idle,
    Input,
    Owned,
    Probing,
    Replied,
    Trigger,
    VipState,
)
from speaker.dataplane.ownership.timers import AT_ONCE, LONG_AGO, NEVER, WorkQueue
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.messages import Vip
from speaker.settings import ConflictPolicy

SLICE: Final = 32
"""Largest number of VIPs that one call decides about.  With the frames to send, this takes about a
millisecond."""
SAMPLE: Final = 128
"""Largest number of VIPs whose next owners are determined in advance.  All of 10,000 would take 25 ms."""
LONGEST_WAIT: Final = 5.0
"""Longest time in seconds that a node waits for the rules that keep connections."""
LEARN_TIME: Final = 0.2
"""Seconds after the first contact with another member in which a speaker waits for records.  If two speakers
start at the same time, they may know only each other, and not yet the node that has a VIP."""


class Ownership:
    """Decides for each VIP whether this node answers for it.

    `membership`: False if gossip is disabled.  Then every candidate counts as reachable.
    `probe_time`: see `NewAddresses`.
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
        self._new = NewAddresses(probe_time)
        self._context = Context(self._election, policy, self._new.interval)
        self._may_answer_at = NEVER if membership else AT_ONCE
        self._waits = False
        """True after a call of `wait`."""
        self._complete = False
        """True after the first complete desired state has arrived."""
        self._spare = SpareRecords()
        self._undecided: WorkQueue[Decide] = WorkQueue()
        self._changes: WorkQueue[tuple[Vip, ...]] = WorkQueue()

    # ------------------------------------------------------------------------------------------ inputs

    def open(self, now: float) -> None:
        """Handle the start of gossip.  After `JOIN_TIMEOUT`, answer even if no other member was reached."""
        if self._may_answer_at == NEVER:
            self._may_answer_at = now + JOIN_TIMEOUT

    def wait(self, now: float) -> None:
        """Do not answer before the next call of `joined`, the failure of another node, or `LONGEST_WAIT`."""
        if not self.may_answer:
            self._may_answer_at = now + LONGEST_WAIT
            self._waits = True

    def joined(self, now: float) -> list[Effect]:
        """Handle the first contact with another member.  From now on, the list of members is reliable."""
        return [] if self.may_answer else self._join(now, "this speaker has started")

    def _join(self, now: float, why: str) -> list[Effect]:
        self._context.may_answer = True
        self._context.listens_until = now + LEARN_TIME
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
            if not self._complete:
                self._new.remember(address)
        self._complete = self._complete or not more
        return self._work(now)

    def update_members(self, peers: PeerView, now: float) -> list[Effect]:
        """Apply the newest state of the other speakers and their nodes."""
        was_away = self.peers.away
        change = self._election.update(peers, now)
        if not change:
            return []
        if self._waits and change.lost:
            self._may_answer_at = now  # a VIP without an answer is worse than connections that are not kept
        # A speaker that starts gets all records in its push/pull.  One packet of each owner would flood it.
        returned = frozenset(change.returned - was_away if peers.connectivity.is_large else change.returned)
        if change.worse:
            concerned = self._context.unsettled | self._list_held_by(change.worse)
        else:  # after a partition, hundreds of members return while thousands of VIPs wait already
            concerned = dict.fromkeys(
                filterfalse(self._undecided.keys().__contains__, self._context.unsettled)
            )
        # Its own VIPs come last, because perhaps no node answers for the others.
        self._decide_later(concerned | self._context.answered, Decide(change.why, returned=returned))
        return self._work(now)

    def _list_held_by(self, nodes: AbstractSet[str]) -> dict[str, None]:
        """Return the VIPs whose record names one of these nodes.  It takes 0.3 ms for 5,000 VIPs."""
        return {
            vip.address: None
            for vip in self._vips.values()
            if (record := vip.record) is not None and (record.node in nodes or record.speaker in nodes)
        }

    def learn(
        self, records: Iterable[tuple[str, Record]], now: float, speaker: str | None = None
    ) -> list[Effect]:
        """Handle records of other speakers.  `speaker`: the one that has sent them, if it needs a reply."""
        changed: list[str] = []
        effects: list[Effect] = []
        for address, record in records:
            if (vip := self._vips.get(address)) is None:
                effects += self._learn_spare(address, record, speaker, now)
            elif self._adopt(vip, record, speaker, now):
                changed.append(address)
            elif speaker is not None:
                effects += self._reply_to_old(vip, record, speaker, now)
        if changed:
            self._decide_later(changed, Decide("there is a new record"))
        for address in changed[:SLICE]:
            self._catch_up(address, now, effects)
        return effects

    def _learn_spare(self, address: str, record: Record, sender: str | None, now: float) -> list[Effect]:
        """Keep the record of a VIP that is not in the desired state."""
        if record.speaker == self.me and sender is not None:
            # The sender waits for this speaker.  Without a release, no node would answer.
            self._spare.put(address, record.release(), now)
            return [TellRecord(address, sender)]
        self._spare.put(address, record, now)
        return []

    def _adopt(self, vip: VipState, record: Record, sender: str | None, now: float) -> bool:
        """Store a record if it is news.  Return True then."""
        # After a partition, a speaker's record can come before gossip reaches it.  It must not count as dead.
        shows_return = sender == record.speaker and not self.peers.is_reachable(record.speaker)
        # The same record may have come from a third speaker first, which showed no return.
        if record > (vip.record or NOBODY) or (shows_return and record == vip.record):
            vip.replace(record)
            vip.told_at = now if shows_return else LONG_AGO
            return True
        return False

    def _reply_to_old(self, vip: VipState, record: Record, sender: str, now: float) -> list[Effect]:
        """Handle a record that is no news."""
        # A second owner sends its own record when it returns, and that of the first when it stops.  Without
        # an announcement, the hosts near it would keep its MAC address.
        interfaces = vip.phase.interfaces if isinstance(vip.phase, Owned) else None
        if record.speaker in (sender, self.me) and self._election.has_returned(sender, now, interfaces):
            self._context.announce_later(vip, now)
        # The sender may still answer, because it has missed the newer record.
        is_outdated = record < (vip.record or NOBODY)
        return [TellRecord(vip.address, sender)] if is_outdated and self._corrects(vip, record) else []

    def _corrects(self, vip: VipState, old: Record) -> bool:
        """Return whether this speaker replies to an old record.  In a large cluster, only a few do.

        A speaker that returns sends its records to all.  A reply of each one would flood it.
        """
        is_named = self.me in (old.speaker, self.record(vip.address).speaker)
        return is_named or not self.peers.connectivity.is_large or self._election.is_witness(vip.entry)

    def node_addresses(self, addresses: Mapping[str, str], now: float) -> list[Effect]:
        """Apply the addresses that this node has itself.  `addresses`: the interface of each address.

        The kernel answers for these addresses, so `Ownership` does not.
        """
        before = self._context.node_addresses
        self._context.node_addresses = addresses
        for address in before.keys() ^ addresses.keys():
            if address in self._vips:
                interface = addresses.get(address)
                why = f"{interface} has the address" if interface else f"{before[address]} lost the address"
                self._decide_later([address], Decide(f"interface {why}"))
        return self._work(now)

    def update_subnets(self, subnets: Subnets, now: float) -> list[Effect]:
        """Apply the newest subnets of this node's interfaces, and choose the interfaces of its VIPs again."""
        if subnets == self._context.subnets:
            return []
        self._context.subnets = subnets
        unsettled = (self._vips[address] for address in self._context.unsettled)
        used = [vip.address for vip in unsettled if not isinstance(vip.phase, Idle)]
        self._decide_later((*used, *self._context.answered), Decide("subnets changed"))
        return self._work(now)

    def heard(self, address: str, sender: Sender, now: float, *, probing: bool = False) -> list[Effect]:
        """Handle an ARP or neighbor message in which another sender announces or uses a VIP.

        `probing`: True if the sender only asks whether another host has the address (RFC 5227 section 2.1.1).
        """
        effects: list[Effect] = []
        if (vip := self._catch_up(address, now, effects)) is not None:
            was_probing = isinstance(vip.phase, Probing)
            self._handle(vip, Heard(sender, probing), now, effects)
            if was_probing and self._election.membership and not (sender.speaker or sender.is_other_host):
                # If the unknown sender has ended the probes, the owner must report it and defend the VIP.
                self._handle(vip, Heard(sender, probing), now, effects)
        return effects

    def asked(
        self, addresses: Iterable[str], speaker: str, now: float, *, takes_over: bool
    ) -> tuple[list[str] | None, list[Effect]]:
        """Handle the question of another speaker.  Return the VIPs for which this node answers, and effects.

        Return None instead of the VIPs if this speaker has just started and may not know who has them.
        `takes_over`: False if the other speaker wants to stop answering, True if it wants to begin.
        """
        if takes_over and now < self._context.listens_until:
            return None, []  # a wrong "no" would make the other speaker a second owner
        question = Asked(speaker, takes_over)
        answered: list[str] = []
        effects: list[Effect] = []
        for address in addresses:
            if (vip := self._catch_up(address, now, effects)) is not None:
                self._handle(vip, question, now, effects)
                if Inputs(self._context, now, effects).confirms(vip, question):
                    answered.append(address)
        return answered, effects

    def replied(self, addresses: Iterable[str], speaker: str, now: float, *, answers: bool) -> list[Effect]:
        """Handle the reply of another speaker that it answers for these VIPs, or that it does not."""
        effects: list[Effect] = []
        for address in addresses:
            if (vip := self._catch_up(address, now, effects)) is not None:
                self._handle(vip, Replied(speaker, answers), now, effects)
        return effects

    def count_frames(self, frames: int, now: float) -> None:
        """Handle a reading of the number of frames that this node has received from the LAN."""
        election = self._election
        if now >= election.provisional.due_at:
            election.provisional.count(frames, now, has_majority=election.had_majority(now))
        if now >= election.lan_activity.due_at:
            election.lan_activity.count(frames, now)

    def leave(self, now: float, *, staying: bool = False) -> list[Effect]:
        """Hand all VIPs over to other nodes, and stop answering for those that no other node can take.

        `staying`: True if this node keeps its VIPs, and other speakers only answer for them.
        """
        self._election.leave(staying=staying)
        return self._decide_all(now, "leaving")

    def tick(self, now: float) -> list[Effect]:
        """Do all work whose time has come.  Early and repeated calls change nothing."""
        if not self.may_answer and now >= self._may_answer_at:
            why = (
                "the rules that keep connections are not ready, and this speaker cannot wait longer"
                if self._waits
                else f"no other member was reached within {JOIN_TIMEOUT:g} s"
            )
            return self._join(now, why)
        effects = self._work(now)
        for address, reason in self._context.timers.due(now, SLICE):
            self._handle(self._vips[address], reason, now, effects)
        self._context.repeats.tick(now, effects, SLICE)
        if not effects:  # this is less urgent
            again = self._context.announce_again.due(now, SLICE)
            effects += [Announce(address, None) for address in again if self.owns(address)]
        return effects

    def next_deadline(self) -> float:
        """Return the time at which to call `tick`: `NEVER` if there is nothing to do."""
        if self.busy:
            return AT_ONCE
        first = self._context.next_deadline()
        return first if self.may_answer else min(first, self._may_answer_at)

    # ----------------------------------------------------------------------------------------- queries

    @property
    def count_at(self) -> float:
        """The time at which to call `count_frames`: infinity unless this node has just lost another one."""
        return min(self._election.provisional.due_at, self._election.lan_activity.due_at)

    @property
    def peers(self) -> PeerView:
        """The state of the other speakers with which the last decisions were made."""
        return self._election.peers

    @property
    def may_answer(self) -> bool:
        """True if this node may answer for VIPs.

        It may answer after it has reached another member, or after `JOIN_TIMEOUT`.
        """
        return self._context.may_answer

    @property
    def answering(self) -> bool:
        """True if this node answers for at least one VIP."""
        return bool(self._context.answered)

    def record(self, address: str) -> Record:
        """Return the highest record of an address that this speaker knows."""
        vip = self._vips.get(address)
        return (vip.record if vip is not None else self._spare.get(address)) or NOBODY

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
        """Return whether this node owns the VIP and answers for it."""
        vip = self._vips.get(address)
        return vip is not None and isinstance(vip.phase, Owned)

    def has_vips(self, node: str) -> bool:
        """Return whether a node is the owner of a VIP, as far as this speaker knows."""
        return any(vip.owner == node for vip in self._vips.values())

    def list_successors(self, node: str) -> AbstractSet[str]:
        """Return the nodes that would take over VIPs of this node if it failed.

        With more than `SAMPLE` VIPs, a node that would get only a few of them may be missing.
        """
        vips = [
            vip
            for vip in self._vips.values()
            if node == vip.owner or (vip.record is not None and node == vip.record.speaker)
        ]
        sample = vips[:: 1 + len(vips) // SAMPLE]
        successors = (self._election.find_speaker(vip.entry, without=node) for vip in sample)
        return {name for name in successors if name is not None}

    def list_examples(self, restriction: int, *, is_ipv6: bool | None = None) -> dict[str, str]:
        """Return one VIP of each node that has some in a network.  `is_ipv6` None: of either IP version."""
        return {
            vip.owner: vip.address
            for vip in self._vips.values()
            if vip.owner and vip.entry.restriction == restriction and is_ipv6 in (None, ":" in vip.address)
        }

    def is_witness(self, address: str) -> bool:
        """Return whether this speaker is one of the few that check a VIP after an event."""
        vip = self._vips.get(address)
        return vip is None or self._election.is_witness(vip.entry)

    def select_interfaces(self, entries: Iterable[Vip]) -> Interfaces:
        """Return the interfaces on which this node answers, or would answer, for a VIP with these entries."""
        return self._context.select_interfaces(entries)

    def vip(self, address: str) -> VipState | None:
        """Return the state of a VIP.  The caller must not change it."""
        return self._vips.get(address)

    # ---------------------------------------------------------------------------------- work, in slices

    def _decide_all(self, now: float, why: str) -> list[Effect]:
        self._decide_later(list(self._vips), Decide(why))
        return self._work(now)

    def _decide_later(self, addresses: Iterable[str], cause: Decide) -> None:
        """Let `_work` decide about these VIPs."""
        if not self._undecided:
            self._undecided.put_all(addresses, cause)
            return
        add = cache(lambda returned: replace(cause, returned=cause.returned | returned))  # most share one
        for address in addresses:
            before = self._undecided.get(address)
            self._undecided.put(address, cause if before is None else add(before.returned))

    def _work(self, now: float) -> list[Effect]:
        """Decide about at most `SLICE` VIPs.

        VIPs that a change of the members affects come first, because perhaps no node answers for them now.
        """
        effects: list[Effect] = []
        left = SLICE
        for address, cause in self._undecided.take(left):
            left -= 1
            machine.advance(self._context, self._vips[address], cause, now, effects)
        for address, entries in self._changes.take(left):
            self._apply_entries(address, entries, now, effects)
        return effects

    def _catch_up(self, address: str, now: float, effects: list[Effect]) -> VipState | None:
        """Decide about this VIP at once if it still waits for a decision.  Return its state."""
        if (cause := self._undecided.pop(address)) is not None:
            machine.advance(self._context, self._vips[address], cause, now, effects)
        if (entries := self._changes.pop(address)) is not None:
            self._apply_entries(address, entries, now, effects)
        return self._vips.get(address)

    def _handle(self, vip: VipState, event: Input, now: float, effects: list[Effect]) -> None:
        if (cause := Inputs(self._context, now, effects).handle(vip, event)) is not None:
            machine.advance(self._context, vip, cause, now, effects)

    def _apply_entries(
        self, address: str, entries: tuple[Vip, ...], now: float, effects: list[Effect]
    ) -> None:
        vip = self._vips.get(address)
        if not entries:
            if vip is not None:
                self._remove(vip, now, effects)
            return
        is_new = vip is None and self._new.remember(address) and self.may_answer
        if vip is None:
            vip = self._vips[address] = VipState(address, entries, entries[0])
            if (record := self._spare.pop(address, now)) is not None and record != NOBODY:
                vip.replace(record)
        vip.entries = entries
        trigger = Trigger.NEW_ADDRESS if is_new else Trigger.CHANGE
        machine.advance(self._context, vip, Decide("the eligible nodes changed", trigger), now, effects)

    def _remove(self, vip: VipState, now: float, effects: list[Effect]) -> None:
        machine.remove(self._context, vip, now, effects)
        self._undecided.pop(vip.address)
        del self._vips[vip.address]
        if vip.record is not None:
            # If the VIP returns, a record that starts at 1 would lose against those that others still have.
            self._spare.put(vip.address, vip.record.release(), now)
