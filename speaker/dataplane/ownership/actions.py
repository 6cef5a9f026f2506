"""The actions that `table` names.  They change the phase and the record, and request effects."""

from __future__ import annotations

from typing import NamedTuple

from speaker.dataplane.ownership import without_records
from speaker.dataplane.ownership.conflicts import PROBES, RETRY_INTERVAL, find_delay
from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.decision import Decision, Result
from speaker.dataplane.ownership.effects import (
    Announce,
    AskPredecessor,
    AskSuccessor,
    Effect,
    QueryVip,
    ReportEvent,
    SendProbe,
    StartAnswering,
    StopAnnouncing,
    StopAnswering,
    TellRecord,
)
from speaker.dataplane.ownership.facts import Facts
from speaker.dataplane.ownership.handover import HANDOVER_TIMEOUT, NO_TIMEOUT, Questions
from speaker.dataplane.ownership.record import NOBODY, Record
from speaker.dataplane.ownership.state import (
    IDLE,
    Answering,
    HandingOver,
    Idle,
    InUse,
    NextProbe,
    NextQuestion,
    Overdue,
    Owned,
    Phase,
    Probing,
    StandingIn,
    VipState,
    Waiting,
)
from speaker.dataplane.ownership.timers import NEVER


class Step(NamedTuple):
    """One decision about a VIP, and what it was made from."""

    vip: VipState
    before: Phase
    facts: Facts
    decision: Decision


class Actions:
    """The actions for one input, which arrives at the time `now`.  They append to `effects`."""

    def __init__(self, context: Context, now: float, effects: list[Effect]) -> None:
        self._context, self._now, self._effects = context, now, effects
        self._election, self._timers = context.election, context.timers
        self._me = context.election.me

    def enter_phase(self, kind: type[Phase], step: Step) -> None:
        """Enter a new phase, and stop the VIP's timers."""
        self._enter(step.vip, self._make_phase(kind, step))

    def remove(self, vip: VipState) -> None:
        """End all work for a VIP that is no longer in the desired state."""
        if not isinstance(vip.phase, (Idle, Waiting)):
            self._effects.append(StopAnswering(vip.address))
        if vip.answering:
            self._effects.append(ReportEvent("withdrew", vip.address, "removed from the desired state"))
        self._enter(vip, IDLE)

    def _make_phase(self, kind: type[Phase], step: Step) -> Phase:
        vip, before, _, decision = step
        if kind is Idle:
            return IDLE
        if kind is Waiting:
            return Waiting(Questions(decision.asks, decision.until))
        if kind is HandingOver:
            assert isinstance(before, Answering)
            return HandingOver(interfaces=before.interfaces, why=before.why, node=vip.stand_in_for)
        interfaces = self._context.select_own(vip)
        if kind is Probing:
            return Probing(interfaces, PROBES)
        if kind is InUse:
            return InUse()
        if kind is StandingIn:
            assert decision.owner is not None
            return StandingIn(interfaces=interfaces, why=decision.why, node=decision.owner)
        return Owned(interfaces=interfaces, why=decision.why)

    def _enter(self, vip: VipState, phase: Phase) -> None:
        self._timers.drop(vip.address)
        vip.phase = phase

    # ------------------------------------------------------------------------------------------ the LAN

    def start_answering(self, step: Step) -> None:
        vip = step.vip
        assert isinstance(vip.phase, Answering)
        self._context.repeats.stop(vip.address)
        self._effects.append(StartAnswering(vip.address, vip.phase.interfaces, vip.stand_in_for))

    def stop_answering(self, step: Step) -> None:
        """End the answers or the probes, if there were any."""
        if not isinstance(step.before, (Idle, Waiting)):
            self._effects.append(StopAnswering(step.vip.address))

    def update_interfaces(self, step: Step) -> None:
        vip, phase = step.vip, step.vip.phase
        assert isinstance(phase, (Probing, Answering))
        before, phase.interfaces = phase.interfaces, self._context.select_own(vip)
        if vip.answering and phase.interfaces != before:
            self._effects.append(StartAnswering(vip.address, phase.interfaces, vip.stand_in_for))

    def announce_again(self, step: Step) -> None:
        """Announce a VIP for which this node has answered with its own MAC address before.

        Layer 2 announces only new answers, and another node may have announced the VIP meanwhile.
        """
        if isinstance(step.before, HandingOver) and step.before.node is None:
            self._effects.append(Announce(step.vip.address, None))

    def start_probes(self, step: Step) -> None:
        """Send the first probe, or send it soon if there are many new addresses."""
        vip = step.vip
        assert isinstance(vip.phase, Probing)
        if delay := find_delay(self._timers.count(NextProbe)):
            self._timers.set(vip.address, self._now + delay, NextProbe())
        else:
            self.probe(vip, vip.phase)

    def probe(self, vip: VipState, phase: Probing) -> None:
        phase.left -= 1
        self._timers.set(vip.address, self._now + self._context.probe_interval, NextProbe())
        self._effects.append(SendProbe(vip.address, phase.interfaces))

    def probe_later(self, step: Step) -> None:
        self._timers.set(step.vip.address, self._now + RETRY_INTERVAL, NextProbe())

    # ---------------------------------------------------------------------------------------- questions

    def ask_predecessors(self, step: Step) -> None:
        assert isinstance(step.vip.phase, Waiting)
        self.ask(step.vip, step.vip.phase.questions)

    def drop_questions(self, step: Step) -> None:
        """Wait only for the replies that the decision still needs."""
        assert isinstance(step.vip.phase, Waiting)
        step.vip.phase.questions.speakers &= step.decision.asks

    def ask_successor(self, step: Step) -> None:
        """Ask the successor to answer, unless this speaker does so already."""
        vip, phase, leaving = step.vip, step.vip.phase, self._election.leaving
        assert isinstance(phase, HandingOver)
        successor = next(iter(step.decision.asks), None)
        # A speaker that must stop now needs a timeout, also for a hand-over that began earlier.
        is_asking = phase.questions is not None and not (leaving and phase.questions.until == NEVER)
        if is_asking and phase.successor == successor:
            return
        # The successor may wait for the API server.  But the kubelet kills a process that does not end.
        timeout = HANDOVER_TIMEOUT if leaving else NO_TIMEOUT
        is_mute = successor is not None and without_records.is_mute(self._election, successor)
        if successor is not None and is_mute:
            timeout = min(timeout, without_records.find_timeout(self._election, successor, self._now))
        elif successor is not None and not without_records.is_older(self._election, successor):
            self.tell(vip, successor)  # it must write a higher record
        phase.successor, phase.questions = successor, Questions(step.decision.asks, self._now + timeout)
        self._effects.append(StopAnnouncing(vip.address))  # or the clients would come back
        self.ask(vip, phase.questions)
        if is_mute:
            self._effects.append(QueryVip(vip.address, phase.interfaces))

    def ask(self, vip: VipState, questions: Questions) -> None:
        """Ask other speakers whether they answer for the VIP, and set the timer for the next question."""
        self._timers.set(vip.address, questions.count(self._now), NextQuestion())
        ask = AskSuccessor if isinstance(vip.phase, HandingOver) else AskPredecessor
        self._effects.extend(ask(vip.address, speaker) for speaker in sorted(questions.speakers))

    # ------------------------------------------------------------------------------ notes for later decisions

    def decide_later(self, step: Step) -> None:
        if step.decision.until < NEVER:
            self._timers.set(step.vip.address, step.decision.until, Overdue())

    def note_take_over(self, step: Step) -> None:
        """Remember from which node this one takes the VIP without a hand-over."""
        vip, node = step.vip, step.facts.record.node
        assert isinstance(vip.phase, Answering)
        if node not in ("", self._me) and not self._election.reaches(node, vip.entry, vip.phase.interfaces):
            vip.taken_from = node
            self._election.note_take_over(vip.address, node, vip.phase.interfaces, self._now)

    def note_place(self, step: Step) -> None:
        """Remember that the API names the owner.  If it names the former node again, the VIP moves."""
        if step.vip.owner == step.vip.entry.candidates[0]:
            step.vip.first_candidate_at_takeover = step.vip.owner

    # ------------------------------------------------------------------------------------------ records

    def write_record(self, step: Step) -> None:
        """Write that this speaker answers."""
        self.write(step.vip, step.vip.stand_in_for or self._me, self._me, was_alone=_is_lone_owner(step))

    def outbid_record(self, step: Step) -> None:
        """Write a higher record than the rival's, and win back the hosts that have heard the rival."""
        self.write_record(step)
        if step.facts.record.speaker != self._me:
            step.vip.insisted_at = self._now
            self._effects.append(Announce(step.vip.address, None))

    def mark_record(self, step: Step) -> None:
        """Note in the record that this speaker is alone.  It may have lost the last other one only now."""
        if _is_lone_owner(step):
            step.vip.replace(Record(step.facts.record.version, self._me, self._me, was_alone=True))

    def release_record(self, step: Step) -> None:
        """Write that this speaker does not answer, unless the kernel does, because it has the address.

        If this speaker was a stand-in, the other node keeps the VIP.
        """
        if step.vip.address not in self._context.node_addresses:
            node = step.facts.record.node
            self.write(step.vip, node if node != self._me else "", "")

    def appoint_owner(self, step: Step) -> None:
        assert step.decision.owner is not None
        self.write(step.vip, step.decision.owner, step.decision.owner)

    def spread_record(self, step: Step) -> None:
        """Send the record to all.  Its speaker must announce the VIP again, or may have forgotten it."""
        self._context.repeats.tell_all(step.vip.address, self._now, self._effects)

    def write(self, vip: VipState, node: str, speaker: str, *, was_alone: bool = False) -> None:
        """Replace the record, and tell it to the other speakers."""
        is_first = vip.record is None
        vip.replace(Record((vip.record or NOBODY).version + 1, node, speaker, was_alone))
        if is_first:  # the first candidate has not failed, but starts later, and gets the VIP then
            vip.first_candidate_at_takeover = node
        if self._election.membership:
            vip.written_at = self._now
            self._context.repeats.tell_all(vip.address, self._now, self._effects)

    def tell(self, vip: VipState, speaker: str) -> None:
        self._effects.append(TellRecord(vip.address, speaker))

    # ------------------------------------------------------------------------------------------- events

    def report_start(self, step: Step) -> None:
        what = "stands_in" if step.decision.result is Result.STAND_IN else "took_over"
        self._effects.append(ReportEvent(what, step.vip.address, step.decision.why))

    def report_stop(self, step: Step) -> None:
        what = "handed_over" if step.decision.result is Result.FOLLOW else "withdrew"
        self._effects.append(ReportEvent(what, step.vip.address, step.decision.why))


def _is_lone_owner(step: Step) -> bool:
    return step.facts.is_alone and step.vip.stand_in_for is None
