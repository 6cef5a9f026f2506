"""The pings of the fast failure detector that wait for an ack, by sequence number.

In that detector, each member pings a few *watched* members often, to notice a crash within 0.2 s.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

MAX_UNANSWERED: Final = 64
"""Limit for the pings that are remembered for one member and purpose."""


class Purpose(Enum):
    """Why a ping was sent."""

    WATCH = auto()
    """Tests a watched member over UDP, directly or through another member."""
    STREAM = auto()
    """Tests a watched member over TCP."""
    NETWORK_TEST = auto()
    """Tests the local network: an ack from any healthy member shows that it works."""
    LOST = auto()
    """Tests a member that counts as unreachable only because the local member was cut off."""


class Pending(NamedTuple):
    purpose: Purpose
    member: str
    sent_at: float
    was_delayed: bool = False
    """True if `delay` has moved `sent_at`.  The ack then does not show the round-trip time."""


class PendingPings:
    """The table of pings that wait for an ack, with a limit for each member."""

    def __init__(self) -> None:
        self._pings: dict[int, Pending] = {}
        """By sequence number."""
        self._numbers: dict[Purpose, dict[str, dict[int, None]]] = {purpose: {} for purpose in Purpose}
        """An index: the sequence numbers for each purpose and member, the oldest first."""

    def __len__(self) -> int:
        return len(self._pings)

    def add(self, seq_no: int, purpose: Purpose, member: str, now: float) -> None:
        self._pings[seq_no] = Pending(purpose, member, now)
        numbers = self._numbers[purpose].setdefault(member, {})
        numbers[seq_no] = None
        if len(numbers) > MAX_UNANSWERED:
            self.remove(next(iter(numbers)))

    def get(self, seq_no: int) -> Pending | None:
        return self._pings.get(seq_no)

    def has(self, purpose: Purpose, member: str) -> bool:
        return member in self._numbers[purpose]

    def list_send_times(self, purpose: Purpose, member: str | None = None) -> Iterator[tuple[int, float]]:
        """Yield sequence number and send time of the pings with this purpose, to `member` or to all."""
        members = self._numbers[purpose]
        for numbers in members.values() if member is None else (members.get(member, {}),):
            for seq_no in numbers:
                yield seq_no, self._pings[seq_no].sent_at

    def remove(self, seq_no: int) -> None:
        purpose, member, *_ = self._pings.pop(seq_no)
        members = self._numbers[purpose]
        del members[member][seq_no]
        if not members[member]:
            del members[member]

    def forget(self, purpose: Purpose, member: str | None = None, *, until: float = float("inf")) -> None:
        """Remove the pings that `list_send_times` yields, except for those that were sent after `until`."""
        for seq_no in [number for number, at in self.list_send_times(purpose, member) if at <= until]:
            self.remove(seq_no)

    def delay(self, seconds: float, now: float) -> None:
        """Move the pings forward by the time in which this process did not run, but at most to `now`."""
        for purpose in (Purpose.WATCH, Purpose.NETWORK_TEST):  # only their send times are used
            for seq_no, sent_at in self.list_send_times(purpose):
                if (moved := min(sent_at + seconds, now)) > sent_at:
                    self._pings[seq_no] = self._pings[seq_no]._replace(sent_at=moved, was_delayed=True)
