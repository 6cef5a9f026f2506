"""The state of one VIP in the announcer, and the sender of a message about a VIP."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from speaker.dataplane.l2.links import Interfaces
from speaker.dataplane.vip_phases import TRANSITIONS, Event, Phase
from speaker.dataplane.vip_record import Record
from speaker.ipc.messages import Vip

NEVER: Final = -float("inf")


@dataclass(frozen=True, slots=True)
class Sender:
    """The sender of an ARP or neighbour message about a VIP.  Any host can forge these messages."""

    mac: str = ""
    speaker: str | None = None
    """Name of the speaker that uses this hardware address; None if it is not known."""
    certain: bool = True
    """False if the sender may be a speaker without known hardware address, such as one of MetalLB's."""

    @property
    def is_other_host(self) -> bool:
        """True if the sender is certainly not a speaker."""
        return self.speaker is None and self.certain

    @property
    def name(self) -> str:
        return self.speaker or self.mac


@dataclass(slots=True)
class VipState:
    """The state of one VIP in the announcer."""

    address: str
    entries: tuple[Vip, ...]
    """The VIP's entries in the desired state."""
    entry: Vip
    """The one of `entries` whose candidates count."""
    record: Record | None = None
    """The highest record that this speaker knows."""
    wish: str = ""
    """The first candidate when the VIP came to its node.  If the API names another one, the VIP moves."""
    written_at: float = NEVER
    """The time at which this speaker last changed the record."""
    told_at: float = NEVER
    """The time at which the speaker in the record has sent it itself, before gossip reached this speaker."""
    is_held: bool = False
    """True if the record names another speaker, which works."""
    owner: str | None = None
    """The node that has the VIP, or will have it soon; None if no candidate works."""
    phase: Phase = Phase.IDLE
    interfaces: Interfaces = None
    """The interfaces on which this node answers or sends probes.  Not used while idle."""
    stand_in_for: str = ""
    """The node with whose hardware address this node answers; "" if it uses its own address."""
    why: str = ""
    """Why this node has begun to answer for the VIP."""
    taken_from: str = ""
    """The node that had the VIP before this one, if it had failed."""
    is_new: bool = False
    """True if probably no speaker has announced the address yet.  Then this node probes it before it
    answers."""
    probes_left: int = 0
    successor: str = ""
    """During a hand-over: the speaker that must answer."""
    offered_by: str = ""
    """The speaker that has asked this one to answer."""
    offered: Record | None = None
    """The record at that time."""
    others: frozenset[str] = frozenset()
    """Other speakers without a record that may answer for the VIP."""
    ask_until: float = NEVER
    """The time at which this node stops asking other speakers.  Then it ends a hand-over without a
    confirmation, or answers for a VIP for which it has waited."""
    asked_at: float = NEVER
    """The time of the last question or record that was sent to one speaker."""
    questions: int = 0
    """Number of these questions since the last event."""
    lost_at: float | None = None
    """The time since which this speaker misses the one that should answer."""
    defended_at: float = NEVER
    """The time at which this node last announced the VIP because of another sender."""
    conflicting_sender: Sender = Sender()
    """Sender of a conflicting message to which this node has not reacted yet."""
    claimed_by: str = ""
    """Hardware address of the last other host that used the address."""
    claimed_at: float = NEVER

    def advance(self, event: Event) -> None:
        """Change the phase.  Raises KeyError if the event is impossible in the present phase."""
        self.phase = TRANSITIONS[self.phase][event]

    def replace(self, record: Record) -> None:
        """Replace the record."""
        if self.record is None or self.record.node != record.node:
            self.wish = self.entry.candidates[0]
        self.record = record

    @property
    def asked(self) -> frozenset[str]:
        """The speakers that this node asks whether they answer for the VIP."""
        is_asked = self.phase is Phase.HANDING_OVER and self.successor
        return self.others | {self.successor} if is_asked else self.others
