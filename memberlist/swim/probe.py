"""The state of one probe: a ping to a member and, without a reply, indirect pings (SWIM, section 3.1)."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True, kw_only=True)
class Probe:
    """One probe of one member.  `Prober` sends the messages."""

    target: str
    incarnation: int
    """The version number of the target's state when the probe began.  A suspicion names this version."""
    seq_no: int
    """Sequence number of the direct ping, the indirect pings and the TCP ping.  Any reply is a success."""
    started_at: float
    indirect_at: float
    """Time at which other members are asked to ping the target."""
    deadline_at: float
    """Time at which the probe has failed if there was no reply."""
    indirect: bool = False
    """True after other members were asked to ping the target."""
    nacks_wanted: int = 0
    """Number of members that were asked to ping and that support nacks."""
    nacks: int = 0
    """Number of received nacks.  A member sends one if it cannot reach the target either."""
    stream_contact: bool = False
    """True if the TCP ping got a reply."""

    def next_deadline(self) -> float:
        return self.deadline_at if self.indirect else self.indirect_at

    def delay(self, seconds: float) -> None:
        """Extend the deadlines by the time in which this process did not run."""
        self.indirect_at += seconds
        self.deadline_at += seconds

    def health_penalty(self) -> int:
        """Return the number that a failed probe adds to the local health score (0 is healthy).

        Each member that was asked to ping sends a nack if it cannot reach the target.  If nacks are missing,
        the local network has probably failed.  If no member supports nacks, the result is 1.
        """
        return max(0, self.nacks_wanted - self.nacks) if self.nacks_wanted else 1
