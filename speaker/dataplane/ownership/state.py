"""The state of a VIP on one node, its phases, and the inputs that they handle.

Entering a phase makes a new object and stops all timers of the VIP.  So no phase finds values of another.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, TypeAlias

from speaker.dataplane.l2.links import Interfaces
from speaker.dataplane.ownership.handover import Questions
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.timers import LONG_AGO
from speaker.dataplane.peers.sender import Sender
from speaker.ipc.messages import Vip


@dataclass(frozen=True, slots=True)
class Idle:
    """This node does not answer."""


IDLE: Final = Idle()


@dataclass(slots=True)
class Waiting:
    """No record says who has the VIP.  This node waits for one, and asks the speakers that keep none."""

    questions: Questions


@dataclass(slots=True)
class Probing:
    """The VIP is new.  This node asks whether another host has the address."""

    interfaces: Interfaces
    left: int
    """Number of probes that are still to be sent."""


@dataclass(slots=True)
class InUse:
    """Another host has the address.  This node probes again later."""


@dataclass(slots=True, kw_only=True)
class Answering:
    """The common part of the three phases in which this node answers for the VIP."""

    interfaces: Interfaces
    why: str
    """Why this node has begun to answer."""
    questions: Questions | None = None
    """The questions to another speaker whether it answers, too."""
    replied_at: float = LONG_AGO
    """The time of the last message to another speaker because of its announcements."""


@dataclass(slots=True, kw_only=True)
class Owned(Answering):
    """This node has the VIP and answers."""

    defended_at: float = LONG_AGO
    """The time at which this node last announced the VIP because of another sender."""


@dataclass(slots=True, kw_only=True)
class StandingIn(Answering):
    """The speaker of the VIP's node is away.  This node answers with that node's MAC address."""

    node: str


@dataclass(slots=True, kw_only=True)
class HandingOver(Answering):
    """Another speaker must answer.  This one goes on until that one does."""

    node: str | None
    """The away node with whose MAC address this one answers; None for its own."""
    successor: str | None = None
    """The speaker that must answer; None if it needs no question, or if none runs yet."""


Phase: TypeAlias = Idle | Waiting | Probing | InUse | Owned | StandingIn | HandingOver


class Trigger(Enum):
    """The kind of event that causes a decision."""

    CHANGE = auto()
    """The members, the candidates or the record have changed, or a time is over."""
    NEW_ADDRESS = auto()
    """Probably no speaker has announced the address yet."""
    PROBES_ENDED = auto()
    """The probes have found no host to which this node must leave the address."""
    ADDRESS_IN_USE = auto()
    """They have found one."""
    OFFER = auto()
    """The speaker that answers asks this one to begin."""
    LET_GO = auto()
    """This speaker cannot wait for the next record: it must end, or the next speaker writes none."""


@dataclass(frozen=True, slots=True)
class Decide:
    """A reason to decide about a VIP."""

    why: str
    trigger: Trigger = Trigger.CHANGE
    returned: frozenset[str] = frozenset()
    """The speakers that have become reachable.  They may not know the record."""


@dataclass(frozen=True, slots=True)
class Heard:
    """Another sender has announced or used the VIP in an ARP or neighbor message."""

    sender: Sender
    probing: bool
    """True if the sender only asks whether another host has the address (RFC 5227 section 2.1.1)."""


@dataclass(frozen=True, slots=True)
class Asked:
    """Another speaker asks whether this one answers."""

    speaker: str
    takes_over: bool
    """False if the other speaker wants to stop answering, True if it wants to begin."""


@dataclass(frozen=True, slots=True)
class Replied:
    """Another speaker says whether it answers."""

    speaker: str
    answers: bool


@dataclass(frozen=True, slots=True)
class Overdue:
    """Timer: the speaker that should answer has had enough time."""


@dataclass(frozen=True, slots=True)
class Offer:
    """Timer: another speaker has asked this one to answer, and has had time to change its mind."""

    speaker: str
    record: Record | None
    """The record at the time of the question."""


@dataclass(frozen=True, slots=True)
class NextQuestion:
    """Timer: ask the other speakers again, or give up."""


@dataclass(frozen=True, slots=True)
class NextProbe:
    """Timer: send the next probe, or begin to answer after the last one."""


@dataclass(frozen=True, slots=True)
class Defence:
    """Timer: react to the announcement of another sender."""

    sender: Sender


Timer: TypeAlias = Offer | Overdue | NextQuestion | NextProbe | Defence
Input: TypeAlias = Heard | Asked | Replied | Timer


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
    first_candidate_at_takeover: str | None = None
    """The first candidate when the VIP came to its node.  If the API names another one, the VIP moves."""
    written_at: float = LONG_AGO
    """The time at which this speaker last changed the record."""
    insisted_at: float = LONG_AGO
    """The time at which it last wrote a record above that of another speaker, to go on answering."""
    told_at: float = LONG_AGO
    """The time at which the speaker in the record has sent it itself, before gossip reached this speaker."""
    owner: str | None = None
    """The node that has the VIP, or will have it soon; None if no candidate works.  `machine` sets it."""
    missed_since: float | None = None
    """The time since which this speaker misses the one that should answer."""
    taken_from: str | None = None
    """The node that had the VIP before this one, if it had failed."""
    claimed_by: str = ""
    """MAC address of the last other host that used the address."""
    claimed_at: float = LONG_AGO
    phase: Phase = IDLE

    def replace(self, record: Record) -> None:
        """Replace the record."""
        if self.record is None or self.record.node != record.node:
            self.first_candidate_at_takeover = self.entry.candidates[0]
        self.record = record

    @property
    def answering(self) -> bool:
        return isinstance(self.phase, Answering)

    @property
    def stand_in_for(self) -> str | None:
        """The away node with whose MAC address this node answers; None if there is none."""
        return self.phase.node if isinstance(self.phase, (StandingIn, HandingOver)) else None
