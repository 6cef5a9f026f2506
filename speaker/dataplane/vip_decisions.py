"""Decides for one VIP whether this node answers for it, and changes its phase (`vip_phases`).

The record of a VIP says which node has it, and whose speaker answers (`vip_record`).  While both work, only
this speaker decides: it goes on, or lets another one answer (`handover`).  If they fail, the first candidate
that works takes the VIP over.  If it does not, the next one does.

Any host on the LAN can forge ARP and neighbour messages.  So a frame never makes a node stop answering.  It
only causes an announcement (`address_conflicts`) or a question to another speaker, and gossip decides.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from speaker.dataplane.address_conflicts import ConflictDefence
from speaker.dataplane.duplicate_address_detection import DuplicateAddressDetection
from speaker.dataplane.effects import (
    Announce,
    Effect,
    QueryVip,
    ReportEvent,
    StartAnswering,
    StopAnswering,
    TellRecord,
)
from speaker.dataplane.handover import HANDOVER_TIMEOUT, NO_TIMEOUT, RETURN_TIMEOUT, Handovers
from speaker.dataplane.l2.layer2 import pack
from speaker.dataplane.l2.links import Interfaces, is_selected
from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.dataplane.member_metadata import Ability
from speaker.dataplane.owner_election import SETTLED, WITNESSES, OwnerElection
from speaker.dataplane.record_repeats import RecordRepeats
from speaker.dataplane.vip import NEVER, Sender, VipState
from speaker.dataplane.vip_phases import Event, Phase
from speaker.dataplane.vip_record import NOBODY, Record
from speaker.ipc.messages import Vip
from speaker.settings import ConflictPolicy

NEXT_DELAY: Final = 0.5
"""Seconds after a failure in which the first candidate must answer.  Then it is the turn of the second one,
and so on.  They may know another order of the candidates."""
OFFER_TIME: Final = 0.01
"""Seconds from a question until this speaker begins to answer.  If it has just stood still, the next message
may say that the other speaker keeps the VIP."""
CONFLICT_INTERVAL: Final = 1.0
"""Shortest time in seconds between two messages to another speaker because of its announcements.  Any host
can forge these."""


class VipDecisions:
    """The methods append their effects to the parameter `effects`."""

    def __init__(self, me: str, *, membership: bool, policy: ConflictPolicy, probe_time: float) -> None:
        """See `Announcer` for the parameters."""
        self.me = me
        self.election = OwnerElection(me, membership=membership)
        self.conflicts = ConflictDefence(policy)
        self.detection = DuplicateAddressDetection(probe_time)
        self.handovers = Handovers()
        self._policy = policy
        self.may_answer = not membership
        """True if this node may answer for VIPs.  See `Announcer.may_answer`."""
        self.listens_until = float("inf") if membership else NEVER
        """The time until which the other speakers may still send records to this one, which has started."""
        self.node_addresses: Mapping[str, str] = {}
        """The addresses that this node has itself, with their interfaces."""
        self.subnets = Subnets()
        self.answering = 0
        """Number of VIPs for which this node answers."""
        self.decided = 0
        """Number of decisions until now.  It also grows if only the name of an owner changes."""
        self._repeats = RecordRepeats()

    # ------------------------------------------------------------------------------------------ owner

    def decide(self, vip: VipState, why: str, now: float, effects: list[Effect]) -> None:
        """Decide whether this node answers for the VIP, and which node should have it."""
        self.decided += 1
        self._decide(vip, why, now, effects)
        self._repeats.wait_for(vip.address, self._find_awaited(vip), now)

    def _find_awaited(self, vip: VipState) -> str:
        """Return the speaker that must answer for the VIP, or hand it over to this one; "" if none must."""
        election, record = self.election, vip.record or NOBODY
        if vip.phase is not Phase.IDLE or not self.may_answer:
            return ""
        if not vip.is_held:
            speaker = election.find_speaker(vip.entry) if election.is_witness(vip.entry) else ""
        else:
            speaker = record.speaker if election.find_place(vip) == self.me else ""
        return speaker if speaker != self.me and election.can(speaker, Ability.KEEPS_RECORDS) else ""

    def _decide(self, vip: VipState, why: str, now: float, effects: list[Effect]) -> None:
        election = self.election
        vip.entry = vip.entries[0]
        if len(vip.entries) > 1:  # Services share the VIP, but differ in their candidates
            vip.entry = next((each for each in vip.entries if election.find_speaker(each)), vip.entry)
        vip.is_held = self._is_held(vip, now)
        if vip.record is None and not self.may_answer:
            return  # the other speakers are not known yet, so the search would pass nearly all candidates
        if vip.phase.answering and not self._follow_record(vip, now, effects):
            return
        if vip.is_held and not vip.phase.answering:
            vip.owner = vip.record.node if vip.record is not None else None
            self._rest(vip, effects)
            if now < vip.told_at + NEXT_DELAY:
                self.handovers.due.set(vip.address, vip.told_at + NEXT_DELAY)
            return
        place = election.find_place(vip)
        vip.owner = place or None
        (self._continue if vip.phase.answering else self._seek)(vip, place, why, now, effects)

    def _is_held(self, vip: VipState, now: float) -> bool:
        """Return whether another speaker answers for the VIP."""
        speaker = vip.record.speaker if vip.record is not None else ""
        # After a partition, the speaker's record can come before gossip knows that the speaker is back.
        is_back = now < vip.told_at + NEXT_DELAY
        if speaker in ("", self.me) or not (is_back or self.election.can_answer(speaker, vip.entry)):
            return False
        # MetalLB's speakers stop without a question if their election names another node.
        return self.election.can(speaker, Ability.HANDS_OVER) or self.election.find_place(vip) == speaker

    def _follow_record(self, vip: VipState, now: float, effects: list[Effect]) -> bool:
        """Stop answering if the record names another speaker, and this one works.

        Return False if that is not clear yet.
        """
        speaker = vip.record.speaker if vip.record is not None else ""
        node = vip.stand_in_for or self.me
        if speaker == self.me:
            vip.lost_at = None
            if vip.record is not None and vip.record.node != node:  # from before this speaker's last start
                self._write(vip, node, self.me, now, effects)
            return True
        if not vip.is_held:
            # The other speaker has failed again, or gossip has not noticed its return yet.
            if not self._is_missed(vip, now, 1):
                return False
        elif not self._was_cut_off(vip, speaker, now):
            # That speaker must announce the VIP again, unless it has forgotten this record.
            if vip.phase is not Phase.HANDING_OVER:
                self._repeats.tell_all(vip.address, now, effects)
            self._stop(vip, "handed_over", f"{speaker} answers", effects)
            return True
        self._write(vip, node, self.me, now, effects)
        effects.append(Announce(vip.address, None))
        return True

    def _was_cut_off(self, vip: VipState, speaker: str, now: float) -> bool:
        """Return whether a partition separated the new speaker of the VIP from this one and most others.

        It may think the same of this one.  So this one insists only once.
        """
        insists = now < vip.written_at + SETTLED
        is_asked = self.election.leaving or speaker == vip.successor
        has_returned = self.election.has_returned(speaker, now)
        return has_returned and not (insists or is_asked) and self.election.had_majority(now)

    def _is_missed(self, vip: VipState, now: float, turns: int) -> bool:
        """Return whether the speaker in the record has not answered for so many times `NEXT_DELAY`.

        If it has not, decide again later.
        """
        vip.lost_at = now if vip.lost_at is None else vip.lost_at
        at = vip.lost_at + turns * NEXT_DELAY
        if now < at:
            self.handovers.due.set(vip.address, at)
        return now >= at

    def _continue(self, vip: VipState, place: str, why: str, now: float, effects: list[Effect]) -> None:
        """Go on answering, let another speaker answer, or stop.  `place`: the node that should have it."""
        election = self.election
        if vip.stand_in_for and not election.works(vip.stand_in_for, vip.entry) and self._may_begin(vip):
            vip.owner = self.me  # at once, because no node gets the packets now
            self._answer(vip, why, now, effects)
            place = election.find_place(vip)
        is_ours = place == self.me or place in election.peers.away_macs
        successor = election.find_speaker(vip.entry) if election.leaving else place
        # If no other speaker runs, one may just be starting.  It must learn that this node keeps the VIP.
        waits = election.leaving and election.staying
        if vip.address in self.node_addresses or not election.has_interface(vip.entries):
            self._withdraw(vip, why, now, effects)
        elif is_ours and not election.leaving:
            self._keep(vip, why, now, effects)
        elif election.membership and (successor or waits):
            self._hand_over(vip, successor, now, effects)
        else:
            self._withdraw(vip, why, now, effects)

    def _keep(self, vip: VipState, why: str, now: float, effects: list[Effect]) -> None:
        stand_in_for, before = self._find_away_node(vip), vip.interfaces
        vip.interfaces = self._select_own(vip)
        if vip.phase is Phase.HANDING_OVER or stand_in_for != vip.stand_in_for:
            self._answer(vip, why, now, effects)
            return
        if before != vip.interfaces:
            effects.append(StartAnswering(vip.address, vip.interfaces, stand_in_for))
        if vip.owner == vip.entry.candidates[0]:
            vip.wish = vip.owner

    def _hand_over(self, vip: VipState, successor: str, now: float, effects: list[Effect]) -> None:
        election = self.election
        needs_timeout = election.leaving and vip.ask_until == NO_TIMEOUT
        if vip.phase is Phase.HANDING_OVER and successor == vip.successor and not needs_timeout:
            self.handovers.go_on(vip)
            return
        timeout = RETURN_TIMEOUT if election.has_returned(successor, now) else HANDOVER_TIMEOUT
        if election.leaving:
            timeout = HANDOVER_TIMEOUT
        elif election.can(successor, Ability.HANDS_OVER):
            timeout = NO_TIMEOUT  # it may wait for the API server, and until then only this node can answer
        if election.staying and election.can(successor, Ability.KEEPS_RECORDS):
            successor = ""  # it knows that this speaker stops, and that the node keeps the VIP
        self.conflicts.stop(vip)
        if election.can(successor, Ability.KEEPS_RECORDS):  # it must write a higher one
            effects.append(TellRecord(vip.address, successor))
        self.handovers.start(vip, successor, timeout, now, effects)
        if successor and not election.can(successor, Ability.HANDS_OVER):
            effects.append(QueryVip(vip.address, vip.interfaces))

    def _seek(self, vip: VipState, place: str, why: str, now: float, effects: list[Effect]) -> None:
        """Answer for a VIP that no other speaker answers for, if it is this node's turn."""
        record, election = vip.record or NOBODY, self.election
        is_named = record.speaker == self.me  # before this speaker started again, or the VIP vanished
        speaker = place if election.can_answer(place, vip.entry) else election.find_speaker(vip.entry)
        if not self._may_begin(vip):
            self._rest(vip, effects)
            if is_named and self.may_answer and not election.leaving:
                self._release(vip, now, effects)
            return
        if is_named and record.node != self.me and election.can_answer(record.node, vip.entry):
            self._rest(vip, effects)
            self._write(vip, record.node, record.node, now, effects)  # it needs no stand-in any more
            return
        if speaker != self.me and not is_named:
            self._rest(vip, effects)
            if not self._is_overdue(vip, speaker, now, effects):
                return
        if speaker == place != self.me:  # the node whose turn it is does not answer
            vip.owner = self.me
        vip.interfaces = self._select_own(vip)
        if vip.phase is Phase.IDLE and vip.is_new:
            self.detection.start(vip, now, effects)
        elif vip.phase not in (Phase.PROBING, Phase.IN_USE) and not self._wait_for_others(vip, now, effects):
            self._begin(vip, why, now, effects)

    def _begin(self, vip: VipState, why: str, now: float, effects: list[Effect]) -> None:
        """Answer for the VIP, and hand it on at once if it belongs to another node.

        Without tiers, this is the first candidate, which may have returned just now.
        """
        self._answer(vip, why, now, effects)
        place = self.election.find_place(vip)
        if place != vip.owner:
            self._continue(vip, place, why, now, effects)

    def _may_begin(self, vip: VipState) -> bool:
        """Return whether this node may answer for the VIP if it is its turn."""
        return (
            self.may_answer
            and self.me in vip.entry.candidates
            and self.election.can_answer(self.me, vip.entry)
            and vip.address not in self.node_addresses
        )

    def _is_overdue(self, vip: VipState, speaker: str, now: float, effects: list[Effect]) -> bool:
        """Return whether this node must answer because `speaker`, whose turn it is, does not."""
        if vip.record is None or not speaker:  # without a record, that one may still send probes
            return False
        first = tuple(islice(self.election.list_speakers(vip.entry, without=speaker), WITNESSES))
        # Later speakers also wait for the turns of failed candidates, so they need not look at each one.
        turn = 1 + (first if self.me in first else vip.entry.candidates).index(self.me)
        if not self._is_missed(vip, now, turn):
            return False
        if not self.election.can(speaker, Ability.KEEPS_RECORDS):
            self._write(vip, speaker, speaker, now, effects)
            return False
        return True

    def _wait_for_others(self, vip: VipState, now: float, effects: list[Effect]) -> bool:
        """Return True if another speaker may answer, or the node in the record may work.  Then wait.

        Speakers send their records to one that starts.  Those that keep none must be asked.
        """
        election, listens = self.election, now < self.listens_until
        if vip.record is not None and (vip.record.node == self.me or not listens):
            return False
        others = set(election.list_speakers(vip.entry, without=self.me))
        keeping = {name for name in others if election.can(name, Ability.KEEPS_RECORDS)}
        older = {name for name in others - keeping if election.can(name, Ability.HANDS_OVER)}
        if vip.phase is Phase.WAITING:
            vip.others &= older
        elif older and vip.record is None:
            self.handovers.wait(vip, frozenset(older), now + HANDOVER_TIMEOUT, now, effects)
        elif keeping and listens:
            self.handovers.wait(vip, frozenset(), self.listens_until, now, effects)
        return bool(vip.others or (keeping and listens))

    def _find_away_node(self, vip: VipState) -> str:
        """Return the node that keeps the VIP although its speaker does not run, or "" if there is none."""
        interfaces = self.election.peers.away_macs.get(vip.owner or "", ())
        return vip.owner or "" if any(is_selected(name, vip.interfaces) for name in interfaces) else ""

    def _answer(self, vip: VipState, why: str, now: float, effects: list[Effect]) -> None:
        """Start to answer for the VIP."""
        stand_in_for = self._find_away_node(vip)
        # Layer 2 announces only new answers, and another node may have taken over.
        announces = vip.phase is Phase.HANDING_OVER and not stand_in_for and not vip.stand_in_for
        before = (vip.record or NOBODY).node
        if before not in ("", self.me) and not self.election.works(before, vip.entry):
            vip.taken_from = before
            self.election.provisional.add(vip.address, now)
        self.answering += not vip.phase.answering
        self._repeats.stop(vip.address)
        self.handovers.stop(vip)
        self.detection.stop(vip)
        vip.advance(Event.NODE_IS_KEPT if stand_in_for else Event.MAY_ANSWER)
        vip.stand_in_for, vip.owner = stand_in_for, stand_in_for or self.me
        effects.append(StartAnswering(vip.address, vip.interfaces, stand_in_for))
        self._write(vip, vip.owner, self.me, now, effects)
        if announces:
            effects.append(Announce(vip.address, None))
        if stand_in_for:
            why = f"the speaker of {stand_in_for} is away, and its node lives"
        vip.why = why
        effects.append(ReportEvent("stands_in" if stand_in_for else "took_over", vip.address, why))

    def _write(self, vip: VipState, node: str, speaker: str, now: float, effects: list[Effect]) -> None:
        """Replace the record, and tell it to the other speakers."""
        is_first = vip.record is None
        vip.replace(Record((vip.record or NOBODY).version + 1, node, speaker))
        if is_first:  # the first candidate has not failed, but starts later, and gets the VIP then
            vip.wish = node
        vip.lost_at = None
        if self.election.membership:
            vip.written_at = now
            self._repeats.tell_all(vip.address, now, effects)

    def _release(self, vip: VipState, now: float, effects: list[Effect]) -> None:
        """Write that this speaker does not answer, unless the kernel does, because it has the address.

        If this speaker was a stand-in, the other node keeps the VIP.
        """
        if vip.address not in self.node_addresses:
            node = (vip.record or NOBODY).node
            self._write(vip, node if node != self.me else "", "", now, effects)

    def _found_in_use(
        self, vip: VipState, sender: Sender, now: float, effects: list[Effect], *, probing: bool
    ) -> None:
        """Handle an answer to a probe: another speaker has the address already, or another host has it."""
        if not self._is_other_host(sender):
            self._answer(vip, "another speaker has it", now, effects)
            if sender.speaker is None:
                self.conflicts.record(vip, sender, now)
            return
        how = "also probes for it" if probing else "has it already"
        why = f"a host that is not a speaker, hardware address {sender.mac}, {how}"
        effects.append(ReportEvent("conflict", vip.address, why, sender.mac))
        if self._policy is ConflictPolicy.YIELD:
            self.detection.retry_later(vip, now)
            effects.append(StopAnswering(vip.address))
        else:
            self._answer(vip, "against another host", now, effects)

    def _is_other_host(self, sender: Sender) -> bool:
        """Return whether the sender that uses a new VIP is no speaker.

        Without gossip, all speakers agree on the owner of a new VIP, so no other one uses it.
        """
        return sender.is_other_host or (sender.speaker is None and not self.election.membership)

    def _withdraw(self, vip: VipState, why: str, now: float, effects: list[Effect]) -> None:
        """Stop answering although no other speaker does, and let the others know that."""
        self._stop(vip, "withdrew", why, effects)
        self._release(vip, now, effects)

    def _stop(self, vip: VipState, what: str, why: str, effects: list[Effect]) -> None:
        self.answering -= 1
        self._rest(vip, effects)
        effects.append(ReportEvent(what, vip.address, why))

    def _rest(self, vip: VipState, effects: list[Effect]) -> None:
        """Do nothing for the VIP until the next decision."""
        if vip.phase not in (Phase.IDLE, Phase.WAITING):
            effects.append(StopAnswering(vip.address))
        if vip.phase is not Phase.IDLE:
            vip.advance(Event.ENDS)
        vip.interfaces, vip.stand_in_for, vip.successor = None, "", ""
        vip.lost_at = None if vip.is_held else vip.lost_at
        for part in (self.handovers, self.detection, self.conflicts):
            part.stop(vip)

    def remove(self, vip: VipState, effects: list[Effect]) -> None:
        """Stop answering for a VIP that is no longer in the desired state."""
        self.decided += 1
        self._repeats.stop(vip.address)
        if vip.phase.answering:
            self._stop(vip, "withdrew", "removed from the desired state", effects)
        else:
            self._rest(vip, effects)

    def _select_own(self, vip: VipState) -> Interfaces:
        """Return the interfaces on which this node answers for the VIP."""
        return self.select_interfaces(
            [one for one in vip.entries if self.me in one.candidates] or vip.entries
        )

    def select_interfaces(self, entries: Iterable[Vip]) -> Interfaces:
        """Return the interfaces on which this node answers, or would answer, for a VIP with these entries."""
        entries = tuple(entries)
        allowed = [entry.interfaces for entry in entries]  # None: all interfaces
        names = None if None in allowed else frozenset(name for names in allowed for name in names or ())
        in_subnet = any(entry.in_subnet for entry in entries)
        lan = parse_subnets(next((entry.subnets for entry in entries if entry.subnets), ()))
        return self.subnets.select(pack(entries[0].address), names, in_subnet=in_subnet, lan=lan)

    # --------------------------------------------------------------------------------------- messages

    def heard(
        self, vip: VipState, sender: Sender, now: float, effects: list[Effect], *, probing: bool
    ) -> None:
        """Handle an ARP or neighbour message about the VIP.  See `Announcer.heard`."""
        if probing and not (vip.phase is Phase.PROBING and self._is_other_host(sender)):
            return
        if sender.is_other_host:
            vip.claimed_by, vip.claimed_at = sender.mac, now
        if vip.phase is Phase.PROBING:
            self._found_in_use(vip, sender, now, effects, probing=probing)
        elif vip.phase is Phase.HANDING_OVER and self._is_mute_successor(vip, sender):
            self.handovers.end_soon(vip, now)
        elif vip.phase.answering:
            if vip.phase is Phase.OWNED:
                self.conflicts.record(vip, sender, now)
            if sender.speaker and now >= vip.asked_at + CONFLICT_INTERVAL:
                self._contradict(vip, sender.speaker, now, effects)

    def _contradict(self, vip: VipState, speaker: str, now: float, effects: list[Effect]) -> None:
        """Send the record to a speaker that announces a VIP of this node."""
        if self.election.can(speaker, Ability.KEEPS_RECORDS):
            vip.asked_at = now
            effects.append(TellRecord(vip.address, speaker))
        elif self.election.can(speaker, Ability.HANDS_OVER) and vip.phase is not Phase.HANDING_OVER:
            self.handovers.contest(vip, speaker, now, effects)

    def _is_mute_successor(self, vip: VipState, sender: Sender) -> bool:
        """Return whether the next speaker has probably sent a frame, and never confirms by gossip."""
        is_successor = not sender.is_other_host and sender.speaker in (vip.successor, None)
        return is_successor and not self.election.can(vip.successor, Ability.HANDS_OVER)

    def asked(
        self, vip: VipState, speaker: str, now: float, effects: list[Effect], *, takes_over: bool
    ) -> bool:
        """Handle the question of another speaker.  Return whether this node answers for the VIP.

        `takes_over`: see `Announcer.asked`.
        """
        if vip.address in self.node_addresses:
            return True
        if vip.phase.answering and self.election.can(speaker, Ability.KEEPS_RECORDS):
            effects.append(TellRecord(vip.address, speaker))
        if vip.phase is Phase.HANDING_OVER:
            # If both want to stop, one of them must answer until a third one does.
            return vip.successor != speaker if takes_over else self.me < speaker
        if vip.phase.answering or takes_over or vip.phase is Phase.IN_USE or not self._may_begin(vip):
            return vip.phase.answering
        if self.me in (self.election.find_place(vip), self.election.find_speaker(vip.entry)):
            vip.offered_by, vip.offered = speaker, vip.record
            self.handovers.due.set(vip.address, now + OFFER_TIME)
        return False

    def _accept(self, vip: VipState, now: float, effects: list[Effect]) -> None:
        """Answer for a VIP that another speaker has offered, unless it has changed its mind."""
        speaker, vip.offered_by = vip.offered_by, ""
        if vip.record == vip.offered and self._may_begin(vip):
            vip.owner, vip.interfaces = self.me, self._select_own(vip)
            self._begin(vip, f"{speaker} hands it over", now, effects)
        else:
            self.decide(vip, f"{speaker} keeps it", now, effects)

    def replied(
        self, vip: VipState, speaker: str, now: float, effects: list[Effect], *, answers: bool
    ) -> None:
        """Handle the reply of another speaker that it answers for the VIP, or that it does not."""
        if speaker not in vip.asked or not vip.questions:  # it replies to a question that has no effect now
            return
        vip.others -= {speaker}
        if self.election.can(speaker, Ability.KEEPS_RECORDS):
            if not answers:  # it may have missed a record
                effects.append(TellRecord(vip.address, speaker))
        elif vip.phase is Phase.HANDING_OVER:
            if answers:
                self._end_handover(vip, speaker, f"{speaker} answers", now, effects)
        elif vip.phase is Phase.WAITING:
            if answers:
                vip.replace(Record(1, speaker, speaker))
                self.decide(vip, f"{speaker} answers", now, effects)
            elif not vip.others:
                self.decide(vip, "no other speaker has it", now, effects)
        elif answers and speaker < self.me:
            # Both consider themselves the owner, and `speaker` keeps no records.  The first by name remains.
            self._end_handover(vip, speaker, f"{speaker} answers, too", now, effects)

    def _end_handover(self, vip: VipState, speaker: str, why: str, now: float, effects: list[Effect]) -> None:
        """Stop answering, because another speaker does."""
        self._stop(vip, "handed_over", why, effects)
        if speaker and not self.election.leaving:
            self._write(vip, speaker, speaker, now, effects)
            vip.is_held, vip.owner = True, speaker

    # ----------------------------------------------------------------------------------------- timers

    def next_deadline(self) -> float:
        """Return the time at which to call `tick`: infinity if there is nothing to do."""
        return min(
            part.due.next() for part in (self.handovers, self.detection, self.conflicts, self._repeats)
        )

    def tick(self, vips: Mapping[str, VipState], now: float, effects: list[Effect], limit: int) -> None:
        """Send the questions and probes that are due, and end hand-overs after a timeout.

        `limit`: largest number of VIPs for each of these tasks.
        """
        for address in self.handovers.due.due(now, limit):
            vip = vips[address]
            if vip.offered_by:
                self._accept(vip, now, effects)
            elif vip.phase is Phase.IDLE or vip.lost_at is not None:
                self.decide(vip, f"{vip.owner} does not answer", now, effects)
            elif not self.handovers.ask(vip, now, effects):
                self._end_questions(vip, now, effects)
        for address in self.detection.due.due(now, limit):
            vip = vips[address]
            if vip.phase is Phase.IN_USE:
                self.detection.start(vip, now, effects)
            elif not self.detection.probe(vip, now, effects):
                self._answer(vip, "no other host has it", now, effects)
        for address in self.conflicts.due.due(now, limit):
            self.conflicts.react(vips[address], now, effects)
        self._repeats.tick(now, effects, limit)

    def _end_questions(self, vip: VipState, now: float, effects: list[Effect]) -> None:
        """Handle the timeout of the questions to other speakers."""
        if vip.phase is Phase.WAITING:
            others, vip.others = ", ".join(sorted(vip.others)), frozenset()
            why = f"no reply from {others}" if others else "no other speaker has it"
            self.decide(vip, why, now, effects)
        elif vip.phase is Phase.HANDING_OVER:
            why = f"{vip.successor or 'no other speaker'} did not confirm that it answers"
            self._end_handover(vip, vip.successor, why, now, effects)
        else:
            vip.others = frozenset()  # no other owner has replied
