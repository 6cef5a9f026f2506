"""The rules for speakers that keep no records: those of MetalLB, and older ones of Crier.

This speaker writes the records for them.  Older speakers of Crier answer questions.  MetalLB's do not, so
only their frames and timeouts show what they do.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.ownership.actions import Actions
from speaker.dataplane.ownership.effects import QueryVip
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.handover import (
    HANDOVER_TIMEOUT,
    MIN_ASK_INTERVAL,
    NO_TIMEOUT,
    RETURN_TIMEOUT,
    Questions,
)
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.state import Answering, HandingOver, NextQuestion, Replied, VipState, Waiting
from speaker.dataplane.peers.metadata import Ability
from speaker.dataplane.peers.sender import Sender

YIELD_TIME: Final = 2.0
"""Seconds in which an older speaker stops for an owner that comes first by name.  It asks after a second."""


class LastQuestions(Questions):
    """The questions to an older speaker that should have stopped.  If it answers, this one stops."""


def is_older(election: OwnerElection, speaker: str) -> bool:
    """Return whether a speaker keeps no records."""
    return not election.can(speaker, Ability.KEEPS_RECORDS)


class WithoutRecords:
    def __init__(self, actions: Actions) -> None:
        self._do = actions
        self._election = actions.election

    def has(self, speaker: str) -> bool:
        return is_older(self._election, speaker)

    def _answers_questions(self, speaker: str) -> bool:
        return self._election.can(speaker, Ability.HANDS_OVER)

    def has_stopped(self, vip: VipState, speaker: str) -> bool:
        """Return whether a speaker is MetalLB's, and has stopped because its election names another node."""
        return not self._answers_questions(speaker) and self._election.find_place(vip) != speaker

    def wait_for_replies(self, vip: VipState) -> bool:
        """Ask them whether they answer for a VIP without a record.  Return True while a reply is missing."""
        election = self._election
        running = election.list_speakers(vip.entry, without=election.me)
        older = frozenset(name for name in running if self.has(name) and self._answers_questions(name))
        if isinstance(vip.phase, Waiting):
            vip.phase.questions.speakers &= older  # one that has failed would delay the take-over
        elif older and vip.record is None:
            self._do.wait(vip, older, self._do.now + HANDOVER_TIMEOUT)
        return isinstance(vip.phase, Waiting) and bool(vip.phase.questions.speakers)

    def hand_over(self, vip: VipState, phase: Answering, successor: str) -> None:
        """Start a hand-over, with a timeout if the successor never confirms it."""
        election = self._election
        confirms = self._answers_questions(successor)
        if election.leaving:
            timeout = HANDOVER_TIMEOUT  # the process must end before the kubelet kills it
        elif confirms:
            timeout = NO_TIMEOUT  # no node would answer if this one stopped first
        elif election.has_returned(successor, self._do.now):
            timeout = RETURN_TIMEOUT  # it is reachable before it answers for VIPs
        else:
            timeout = HANDOVER_TIMEOUT  # it never confirms, so both would go on answering
        self._do.hand_over(vip, phase, successor, timeout)
        if not confirms:
            self._do.effects.append(QueryVip(vip.address, phase.interfaces))

    def is_successor(self, vip: VipState, phase: HandingOver, sender: Sender) -> bool:
        """Return whether a successor that never confirms has probably sent a frame.  Then stop soon."""
        is_it = not sender.is_other_host and sender.speaker in (phase.successor, None)
        confirms = phase.successor is not None and self._answers_questions(phase.successor)
        # Any host can forge the frame.  So it counts only if there is no better evidence.
        if not is_it or confirms or phase.questions is None:
            return False
        phase.questions.until = min(phase.questions.until, self._do.now + MIN_ASK_INTERVAL)
        self._do.timers.set(vip.address, phase.questions.until, NextQuestion())
        return True

    def ask_announcer(self, vip: VipState, phase: Answering, speaker: str) -> None:
        """Ask a speaker that has announced a VIP of this node whether it answers for it."""
        if isinstance(phase, HandingOver) or isinstance(phase.questions, LastQuestions):
            return
        if self._answers_questions(speaker):
            phase.replied_at = self._do.now
            phase.questions = Questions(frozenset({speaker}), self._do.now + HANDOVER_TIMEOUT / 2)
            self._do.ask(vip, phase.questions)

    def handle_reply(self, vip: VipState, questions: Questions, reply: Replied) -> str | None:
        """Handle the reply to a question.  Return a reason to decide again, if there is one."""
        speaker = reply.speaker
        if isinstance(vip.phase, HandingOver):
            if reply.answers:
                self.leave_to(vip, speaker, f"{speaker} answers")
            return None
        if isinstance(questions, LastQuestions) and not questions.sent:
            return None  # it replies to one of the earlier questions
        questions.speakers -= {speaker}
        if isinstance(vip.phase, Waiting):
            if reply.answers:
                vip.replace(Record(1, speaker, speaker))
                return f"{speaker} answers"
            return None if questions.speakers else "no other speaker has it"
        if reply.answers and isinstance(vip.phase, Answering):
            self._meet_second_owner(vip, vip.phase, speaker)
        return None

    def _meet_second_owner(self, vip: VipState, phase: Answering, speaker: str) -> None:
        """Let the first of two owners by name remain, unless the other one does not stop."""
        if speaker < self._election.me or isinstance(phase.questions, LastQuestions):
            self.leave_to(vip, speaker, f"{speaker} answers, too")
            return
        # It never stops for a node from which it has taken VIPs over.  Then both would go on answering.
        ask_at = self._do.now + YIELD_TIME
        phase.questions = LastQuestions(frozenset({speaker}), ask_at + HANDOVER_TIMEOUT / 2)
        self._do.timers.set(vip.address, ask_at, NextQuestion())

    def leave_to(self, vip: VipState, speaker: str | None, why: str) -> None:
        """Stop answering, and write the record for the speaker that answers now."""
        self._do.stop(vip, "handed_over", why)
        if speaker and not self._election.leaving:
            self._do.write(vip, speaker, speaker)
            vip.is_held, vip.owner = True, speaker
