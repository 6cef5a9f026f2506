"""Recovers from a forged message that gives the local member an incarnation which it cannot exceed.

An *incarnation* is the version number of a member's state.  A member refutes a suspect or dead message with a
higher one.  So one forged message with the highest number would make it dead for ever.  This library ignores
such a message, but its earlier versions and hashicorp/memberlist accept it.  They then ignore all lower
incarnations, with one exception: a member that has left may return with another address and any incarnation.
So the local member

1. leaves with the forged incarnation, and waits until its peers no longer gossip this message,
2. returns with another port and a low incarnation,
3. leaves with this low incarnation,
4. returns with its own port and the next incarnation.

Members that have ignored the forged message ignore step 1 likewise, and steps 2 and 3 as outdated.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from memberlist.swim.timing import LONG_AGO, NEVER
from memberlist.wire.messages import Alive, Dead

ECHO_TIME: Final = 2.0
"""Seconds for which other members may repeat the first message.  They send each message a few times."""
STEP_TIME: Final = 0.3
"""Seconds between the next steps."""
REPEAT_AFTER: Final = 0.1
"""Seconds after which each message is repeated, because a packet may get lost."""
MIN_RESET_INTERVAL: Final = 10.0
"""Shortest time in seconds between two resets.  A hostile member cannot cause more."""


def detour_port(port: int) -> int:
    """Return the port with which a member returns in step 2.  Any other port would do."""
    return port ^ 1


class IncarnationReset:
    """The schedule of a running reset.  `tick` returns the messages to send to all members."""

    def __init__(self) -> None:
        self._steps: list[tuple[float, Alive | Dead | None]] = []
        """The time and the message of each remaining step, in order.  None is step 4."""
        self._may_start_at = LONG_AGO

    def start(self, forged: int, me: Alive, now: float) -> None:
        """Begin to replace the incarnation `forged` by that of `me`, unless a reset began shortly before."""
        if now < self._may_start_at:
            return
        self._may_start_at = now + MIN_RESET_INTERVAL
        low = max(me.incarnation - 1, 0)
        moved = replace(me, incarnation=low, port=detour_port(me.port))
        returns_at = now + ECHO_TIME
        first_sends: list[tuple[float, Alive | Dead]] = [
            # A dead message from the member itself means that it leaves.
            (now, Dead(forged, me.node, me.node)),
            (returns_at, moved),
            (returns_at + STEP_TIME, Dead(low, me.node, me.node)),
        ]
        self._steps = [(at + delay, message) for at, message in first_sends for delay in (0.0, REPEAT_AFTER)]
        self._steps.append((returns_at + 2 * STEP_TIME, None))

    def next_deadline(self) -> float:
        return self._steps[0][0] if self._steps else NEVER

    def tick(self, now: float) -> list[Alive | Dead | None]:
        """Return the messages that are due.  After None, this member announces itself as usual."""
        due = [message for at, message in self._steps if at <= now]
        del self._steps[: len(due)]
        return due
