"""The state of one VIP on one node."""

from __future__ import annotations

from dataclasses import dataclass

from speaker.dataplane.ownership.phases import IDLE, Answering, HandingOver, Phase, StandingIn
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.timers import NEVER
from speaker.ipc.messages import Vip


@dataclass(slots=True)
class VipState:
    """The facts about a VIP that hold in all phases, and its phase."""

    address: str
    entries: tuple[Vip, ...]
    """The VIP's entries in the desired state."""
    entry: Vip
    """The one of `entries` whose candidates count."""
    record: Record | None = None
    """The highest record that this speaker knows."""
    first_then: str = ""
    """The first candidate when the VIP came to its node.  If the API names another one, the VIP moves."""
    written_at: float = NEVER
    """The time at which this speaker last changed the record."""
    told_at: float = NEVER
    """The time at which the speaker in the record has sent it itself, before gossip reached this speaker."""
    is_held: bool = False
    """True if the record names another speaker, which works."""
    owner: str | None = None
    """The node that has the VIP, or will have it soon; None if no candidate works."""
    missed_since: float | None = None
    """The time since which this speaker misses the one that should answer."""
    taken_from: str = ""
    """The node that had the VIP before this one, if it had failed."""
    claimed_by: str = ""
    """Hardware address of the last other host that used the address."""
    claimed_at: float = NEVER
    phase: Phase = IDLE

    def replace(self, record: Record) -> None:
        """Replace the record."""
        if self.record is None or self.record.node != record.node:
            self.first_then = self.entry.candidates[0]
        self.record = record

    @property
    def answering(self) -> bool:
        return isinstance(self.phase, Answering)

    @property
    def stand_in_for(self) -> str:
        """The away node with whose MAC address this node answers; "" if there is none."""
        return self.phase.node if isinstance(self.phase, (StandingIn, HandingOver)) else ""
