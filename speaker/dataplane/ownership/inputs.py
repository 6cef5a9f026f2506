"""Handles the frames, questions, replies and timers of one VIP.

They never change its phase.  They cause a message or a frame, or return a reason to decide (`decision`).
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.ownership.actions import Actions
from speaker.dataplane.ownership.conflicts import DEFEND_DELAY, DEFEND_INTERVAL, defend
from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.effects import Effect, ReportEvent
from speaker.dataplane.ownership.handover import OFFER_TIME, Questions
from speaker.dataplane.ownership.older_replies import OlderReplies
from speaker.dataplane.ownership.state import (
    Answering,
    Asked,
    Decide,
    Defence,
    HandingOver,
    Heard,
    Input,
    InUse,
    NextProbe,
    NextQuestion,
    Offer,
    Overdue,
    Owned,
    Probing,
    Replied,
    Trigger,
    VipState,
    Waiting,
)
from speaker.dataplane.ownership.without_records import is_older
from speaker.dataplane.peers.sender import Sender
from speaker.settings import ConflictPolicy

CONFLICT_INTERVAL: Final = 1.0
"""Shortest time in seconds between two messages to another speaker because of its announcements.  Any host
can forge these."""


class Inputs:
    """The reactions to one input, which arrives at the time `now`.  They append to `effects`."""

    def __init__(self, context: Context, now: float, effects: list[Effect]) -> None:
        self._context, self._now, self._effects = context, now, effects
        self._election, self._timers = context.election, context.timers
        self._do = Actions(context, now, effects)
        self._older = OlderReplies(context, self._do, now)

    def handle(self, vip: VipState, event: Input) -> Decide | None:
        """React to an input.  Return a reason to decide, if there is one."""
        match event:
            case Heard():
                return self._heard(vip, event)
            case Asked():
                self._asked(vip, event)
            case Replied():
                return self._replied(vip, event)
            case Overdue():
                return Decide(f"{vip.owner} does not answer")
            case Offer(speaker, record) if record == vip.record:
                return Decide(f"{speaker} hands it over", Trigger.OFFER)
            case Offer(speaker):  # the question is out of date, and to begin would make two nodes answer
                return Decide(f"{speaker} keeps it")
            case NextQuestion():
                return self._ask_again(vip)
            case NextProbe():
                return self._probe_again(vip)
            case Defence(sender) if isinstance(vip.phase, Owned):
                vip.phase.defended_at = self._now
                self._effects.extend(defend(vip.address, sender, self._context.policy))
        return None

    def confirms(self, vip: VipState, question: Asked) -> bool:
        """Return whether this node tells another speaker that it answers for the VIP."""
        if vip.address in self._context.node_addresses:
            return True
        if isinstance(vip.phase, HandingOver):  # if both want to stop, one must answer until a third one does
            speaker = question.speaker
            return vip.phase.successor != speaker if question.takes_over else self._election.me < speaker
        return vip.answering

    # ------------------------------------------------------------------------------------------- frames

    def _heard(self, vip: VipState, frame: Heard) -> Decide | None:
        sender, phase = frame.sender, vip.phase
        if sender.is_other_host and (isinstance(phase, Probing) or not frame.probing):
            vip.claimed_by, vip.claimed_at = sender.mac, self._now
        if isinstance(phase, Probing):
            return self._heard_while_probing(vip, frame)
        if frame.probing or not isinstance(phase, Answering):
            return None
        if isinstance(phase, Owned):
            self._plan_defence(vip, phase, sender)
        if not (isinstance(phase, HandingOver) and self._older.is_successor(vip, phase, sender)):
            self._question_announcer(vip, phase, sender.speaker)
        return None

    def _heard_while_probing(self, vip: VipState, frame: Heard) -> Decide | None:
        sender = frame.sender
        # Without gossip, all speakers agree on the owner of a new VIP, so no other one uses it.
        if not (sender.is_other_host or (sender.speaker is None and not self._election.membership)):
            # A speaker is no address conflict.  The records decide which of both goes on.
            return None if frame.probing else Decide("another speaker has it", Trigger.PROBES_ENDED)
        how = "also probes for it" if frame.probing else "has it already"
        why = f"a host that is not a speaker, MAC address {sender.mac}, {how}"
        is_untried = self._context.is_untried(vip)
        self._effects.append(ReportEvent("taken" if is_untried else "conflict", vip.address, why, sender.mac))
        if is_untried or self._context.policy is ConflictPolicy.YIELD:
            return Decide(why, Trigger.ADDRESS_IN_USE)
        why = "another host has the address, but the conflict policy is not yield"
        return Decide(why, Trigger.PROBES_ENDED)

    def _plan_defence(self, vip: VipState, phase: Owned, sender: Sender) -> None:
        if not self._timers.has(vip.address, Defence):
            # Two hosts that defend at once would flood the LAN (RFC 5227 section 2.4).
            at = max(self._now + DEFEND_DELAY, phase.defended_at + DEFEND_INTERVAL)
            self._timers.set(vip.address, at, Defence(sender))
        elif sender.is_other_host:  # a speaker's frame must not hide a real conflict from the report
            self._timers.replace(vip.address, Defence(sender))

    def _question_announcer(self, vip: VipState, phase: Answering, speaker: str | None) -> None:
        """Settle by gossip which of two speakers answers.  The frame may be forged, so it stops neither."""
        if speaker is None or self._now < phase.replied_at + CONFLICT_INTERVAL:
            return
        if is_older(self._election, speaker):
            self._older.ask_announcer(vip, phase, speaker)
        else:
            phase.replied_at = self._now
            self._do.tell(vip, speaker)

    def _probe_again(self, vip: VipState) -> Decide | None:
        if not isinstance(vip.phase, Probing):
            return Decide("the other host may have gone", Trigger.NEW_ADDRESS)
        if not vip.phase.left:
            return Decide("no other host has it", Trigger.PROBES_ENDED)
        self._do.probe(vip, vip.phase)
        return None

    # ---------------------------------------------------------------------------------------- questions

    def _asked(self, vip: VipState, question: Asked) -> None:
        election = self._election
        if vip.answering:
            if not is_older(election, question.speaker):
                self._do.tell(vip, question.speaker)  # it has missed the record, and would never stop asking
            return
        if question.takes_over or isinstance(vip.phase, InUse) or not self._context.may_begin(vip):
            return
        # Both must agree.  If they know different candidates, the VIP would move back and forth.
        if election.me in (election.find_desired_node(vip), election.find_speaker(vip.entry)):
            self._timers.set(vip.address, self._now + OFFER_TIME, Offer(question.speaker, vip.record))

    def _replied(self, vip: VipState, reply: Replied) -> Decide | None:
        questions = _find_questions(vip)
        if questions is None or reply.speaker not in questions.speakers:
            return None  # it replies to a question that has no effect now
        if is_older(self._election, reply.speaker):
            return self._older.handle(vip, questions, reply)
        if not reply.answers:  # it may have missed a record
            self._do.tell(vip, reply.speaker)
        return None

    def _ask_again(self, vip: VipState) -> Decide | None:
        phase, questions = vip.phase, _find_questions(vip)
        if questions is not None and self._now < questions.until:
            self._do.ask(vip, questions)
        elif isinstance(phase, Waiting):
            # A speaker that never replies must not leave the VIP without an answer.
            silent, phase.questions.speakers = ", ".join(sorted(phase.questions.speakers)), frozenset()
            return Decide(f"no reply from {silent}" if silent else "no other speaker has it")
        elif isinstance(phase, HandingOver):
            who = f"{phase.successor} did not confirm" if phase.successor else "no other speaker confirmed"
            return self._older.leave_to(vip, phase.successor, f"{who} that it answers")
        elif isinstance(phase, Answering):
            phase.questions = None
        return None


def _find_questions(vip: VipState) -> Questions | None:
    return vip.phase.questions if isinstance(vip.phase, (Waiting, Answering)) else None
