"""Hands VIPs over to another speaker without an interruption, while the present one still runs.

The present speaker asks the next one by gossip, and answers until that one confirms that it does.  It asks at
once, and then less and less often.  The next one may not agree for long: if the API server fails during a
change, only some speakers know the new order of the candidates.

There is a timeout if the next speaker never confirms, or if the present one is about to stop.  MetalLB's
speakers and the oldest ones of Crier never confirm (`member_metadata.Ability`).  If such a speaker announces
the VIP, the hand-over ends before the timeout.  It may have done so before gossip knew it, so this node also
asks the LAN once.  A forged frame has the same effect, but then the next speaker is only late, and this one
would have stopped within `RETURN_TIMEOUT` anyway.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.effects import AskPredecessor, AskSuccessor, Effect, StopAnnouncing
from speaker.dataplane.timers import TimerQueue
from speaker.dataplane.vip import VipState
from speaker.dataplane.vip_phases import Event, Phase

HANDOVER_TIMEOUT: Final = 1.0
"""Longest time in seconds until the next speaker confirms, if the hand-over has a timeout."""
NO_TIMEOUT: Final = float("inf")

JOIN_TIMEOUT: Final = 3.0
"""Longest time in seconds that a new speaker process waits for another member before it answers for VIPs."""

RETURN_TIMEOUT: Final = JOIN_TIMEOUT + HANDOVER_TIMEOUT
"""Longest time in seconds to wait for a speaker that has just started.  Such a speaker is reachable by gossip
before it answers for VIPs."""

ASK_INTERVAL: Final = 0.05
"""Seconds between the first two questions about a VIP.  This time doubles up to `MAX_ASK_INTERVAL`."""
MAX_ASK_INTERVAL: Final = 1.0
MIN_ASK_INTERVAL: Final = 0.02
"""Shortest time in seconds between two questions about a VIP, even if many frames arrive."""


class Handovers:
    """Asks the other speakers of all hand-overs that are under way."""

    def __init__(self) -> None:
        self.due = TimerQueue()
        """For each VIP, the time of the next question or of the timeout."""

    def start(self, vip: VipState, successor: str, timeout: float, now: float, effects: list[Effect]) -> None:
        """Let another speaker answer for the VIP.  Until it confirms, answer for up to `timeout` seconds."""
        vip.advance(Event.MOVES)
        vip.successor = successor
        effects.append(StopAnnouncing(vip.address))
        self._ask_until(vip, now + timeout, now, effects)

    def wait(
        self, vip: VipState, others: frozenset[str], end: float, now: float, effects: list[Effect]
    ) -> None:
        """Ask these speakers whether they answer for the VIP, and wait for their answers until `end`."""
        vip.advance(Event.HAS_NO_RECORD)
        vip.others = others
        self._ask_until(vip, end, now, effects)

    def contest(self, vip: VipState, speaker: str, now: float, effects: list[Effect]) -> None:
        """Ask a speaker that keeps no records whether it answers for a VIP of this node, too."""
        vip.others = frozenset({speaker})
        self._ask_until(vip, now + HANDOVER_TIMEOUT / 2, now, effects)

    def _ask_until(self, vip: VipState, end: float, now: float, effects: list[Effect]) -> None:
        vip.ask_until, vip.questions, vip.offered_by = end, 0, ""
        self.ask(vip, now, effects)

    def ask(self, vip: VipState, now: float, effects: list[Effect]) -> bool:
        """Ask the other speakers whether they answer for the VIP.  Return False after the timeout."""
        if now >= vip.ask_until:
            return False
        vip.asked_at, vip.questions = now, vip.questions + 1
        self.go_on(vip)
        ask = AskSuccessor if vip.phase is Phase.HANDING_OVER else AskPredecessor
        effects += [ask(vip.address, speaker) for speaker in sorted(vip.asked)]
        return True

    def go_on(self, vip: VipState) -> None:
        """Set the time of the next question.  Meanwhile, another timer may have replaced it."""
        interval = min(ASK_INTERVAL * 2 ** min(vip.questions - 1, 9), MAX_ASK_INTERVAL)
        self.due.set(vip.address, min(vip.asked_at + interval, vip.ask_until))

    def end_soon(self, vip: VipState, now: float) -> None:
        """End the hand-over, because the next speaker announces the VIP and never confirms anything."""
        vip.ask_until = min(vip.ask_until, now + MIN_ASK_INTERVAL)
        self.due.set(vip.address, vip.ask_until)

    def stop(self, vip: VipState) -> None:
        """Ask no more questions about the VIP, and forget an offer, which uses the same timer."""
        vip.others, vip.offered_by = frozenset(), ""
        self.due.drop(vip.address)
