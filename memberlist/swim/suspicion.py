"""The timer of one suspicion, which `MemberTable` starts for a silent member (Lifeguard, section V).

The suspect is declared dead unless it *refutes* the suspicion in time, by announcing that it is alive.  In a
LAN cluster of ten, it gets 24 s if only one member suspects it, and 4 s once two others have confirmed that.
"""

from __future__ import annotations

from typing import Final

from memberlist.swim import timing

MAX_NOTICES: Final = 2
"""Number of suspect messages that go to the suspect itself.  There are two, because one may get lost."""


class Suspicion:
    """The time that one suspect has left.  It is declared dead at `due_at`.

    The suspect itself may not know that it is suspected.  So it gets a message `notice` seconds before the
    end.
    """

    __slots__ = (
        *("_longest", "_notice", "_notices", "_notified_at", "_senders", "_shortest", "_wanted"),
        *("confirmed", "due_at", "started_at"),
    )

    def __init__(
        self,
        sender: str,
        *,
        wanted: int,
        shortest: float,
        longest: float,
        now: float,
        notice: float = 0.0,
    ) -> None:
        """Start the timer for `sender`'s suspicion.  `wanted` confirmations shorten it to `shortest`."""
        self.started_at = now
        self.confirmed = 0
        self._notice = notice
        """Seconds before `due_at` at which the suspect gets its first message; 0 sends none."""
        self._notices, self._notified_at = 0, now
        self._wanted, self._shortest, self._longest = wanted, shortest, longest
        self._senders = {sender}
        """The members that have reported the suspicion, each of which counts once."""
        # If no other member can confirm the suspicion, there is nothing to wait for.
        self.due_at = now + (longest if wanted > 0 else shortest)

    def confirm(self, sender: str, now: float) -> bool:
        """Count a confirmation of the suspicion.

        Return False if `sender` has confirmed before, or if there are enough confirmations.
        """
        if self.confirmed >= self._wanted or sender in self._senders:
            return False
        self._senders.add(sender)
        self.confirmed += 1
        elapsed = now - self.started_at
        # The whole time falls from `longest` to `shortest` with the logarithm of the confirmations.
        left = timing.remaining_suspicion(
            self.confirmed, self._wanted, elapsed, self._shortest, self._longest
        )
        self.due_at = now + max(0.0, left)
        return True

    def next_deadline(self) -> float:
        """Return when the suspect gets the next message or, after the last one, is declared dead."""
        if self._notices == 0:
            return self.due_at - self._notice
        # The suspect gets an equal share of `notice` to reply to each message.
        reply_due_at = self._notified_at + self._notice / MAX_NOTICES
        return reply_due_at if self._notices < MAX_NOTICES else max(self.due_at, reply_due_at)

    def notify(self, now: float) -> bool:
        """Return True if the suspect must get a message now, False if it must be declared dead."""
        if not self._notice or self._notices == MAX_NOTICES:
            return False
        self._notified_at = now
        self._notices += 1
        return True

    def delay(self, seconds: float) -> None:
        """Extend the deadlines by the time in which this process did not run."""
        self.started_at += seconds
        self.due_at += seconds
        self._notified_at += seconds
