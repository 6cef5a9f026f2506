"""Turns the replies and frames of speakers without records into records (`without_records`)."""

from __future__ import annotations

from typing import Final

from speaker.dataplane.ownership.actions import Actions
from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.handover import HANDOVER_TIMEOUT, MIN_ASK_INTERVAL, Questions
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.state import (
    Answering,
    Decide,
    HandingOver,
    NextQuestion,
    Replied,
    Trigger,
    VipState,
    Waiting,
)
from speaker.dataplane.ownership.without_records import is_mute
from speaker.dataplane.peers.sender import Sender

YIELD_TIME: Final = 2.0
"""Seconds in which an older speaker stops for an owner that comes first by name.  It asks after a second."""


class LastQuestions(Questions):
    """The questions to an older speaker that should have stopped.  If it answers, this one stops."""


class OlderReplies:
    def __init__(self, context: Context, actions: Actions, now: float) -> None:
        self._election, self._timers, self._do, self._now = context.election, context.timers, actions, now

    def is_successor(self, vip: VipState, phase: HandingOver, sender: Sender) -> bool:
        """Return whether a successor that never confirms has probably sent a frame.  Then stop soon."""
        is_it = not sender.is_other_host and sender.speaker in (phase.successor, None)
        confirms = phase.successor is not None and not is_mute(self._election, phase.successor)
        # Any host can forge the frame.  So it counts only if there is no better evidence.
        if not is_it or confirms or phase.questions is None:
            return False
        phase.questions.until = min(phase.questions.until, self._now + MIN_ASK_INTERVAL)
        self._timers.set(vip.address, phase.questions.until, NextQuestion())
        return True

    def ask_announcer(self, vip: VipState, phase: Answering, speaker: str) -> None:
        """Ask a speaker that has announced a VIP of this node whether it answers for it."""
        if isinstance(phase, HandingOver) or isinstance(phase.questions, LastQuestions):
            return
        if not is_mute(self._election, speaker):
            phase.replied_at = self._now
            phase.questions = Questions(frozenset({speaker}), self._now + HANDOVER_TIMEOUT / 2)
            self._do.ask(vip, phase.questions)

    def handle(self, vip: VipState, questions: Questions, reply: Replied) -> Decide | None:
        """Handle the reply to a question.  Return a reason to decide again, if there is one."""
        speaker = reply.speaker
        if isinstance(vip.phase, HandingOver):
            return self.leave_to(vip, speaker, f"{speaker} answers") if reply.answers else None
        if isinstance(questions, LastQuestions) and not questions.sent:
            return None  # it replies to one of the earlier questions
        questions.speakers -= {speaker}
        if isinstance(vip.phase, Waiting):
            if reply.answers:
                vip.replace(Record(1, speaker, speaker))
                return Decide(f"{speaker} answers")
            return None if questions.speakers else Decide("no other speaker has it")
        if reply.answers and isinstance(vip.phase, Answering):
            return self._meet_second_owner(vip, vip.phase, speaker)
        return None

    def _meet_second_owner(self, vip: VipState, phase: Answering, speaker: str) -> Decide | None:
        """Let the first of two owners by name remain, unless the other one does not stop."""
        if speaker < self._election.me or isinstance(phase.questions, LastQuestions):
            return self.leave_to(vip, speaker, f"{speaker} answers, too")
        # It never stops for a node from which it has taken VIPs over.  Then both would go on answering.
        ask_at = self._now + YIELD_TIME
        phase.questions = LastQuestions(frozenset({speaker}), ask_at + HANDOVER_TIMEOUT / 2)
        self._timers.set(vip.address, ask_at, NextQuestion())
        return None

    def leave_to(self, vip: VipState, speaker: str | None, why: str) -> Decide:
        """Write the record for the speaker that answers now.  Return the reason to stop."""
        if speaker and not self._election.leaving:
            self._do.write(vip, speaker, speaker)
        return Decide(why, Trigger.LET_GO)
