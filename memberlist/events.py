"""The events that a member reports, and `Node`, the public description of a member.

Two detectors report.  SWIM makes a silent member a *suspect*, and declares it dead after seconds.  The
optional *fast failure detector* calls it *unreachable* within about 0.2 s.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from memberlist.wire.messages import State


@dataclass(frozen=True, slots=True)
class Node:
    """The description of one member.  It does not change later."""

    name: str
    address: str
    """IP address as text."""
    port: int
    state: State
    """Alive, suspect, dead or left, as SWIM defines them."""
    reachable: bool
    """False if the fast failure detector cannot reach the member, or if it is dead or has left."""
    incarnation: int
    """The version number of the member's state.  The member raises it to refute a suspicion, or for new
    metadata.
    """
    meta: bytes | None
    """The metadata that the member's application announces; None if it has none."""
    changed_at: float
    """Time of the last change of `state`, in seconds on the event loop's clock."""


@dataclass(frozen=True, slots=True)
class Joined:
    """The member is new, or it was dead or had left and has returned."""

    node: Node


@dataclass(frozen=True, slots=True)
class Updated:
    """The member's metadata or address has changed."""

    node: Node


@dataclass(frozen=True, slots=True)
class Suspected:
    """SWIM suspects that the member is dead.  It is still a member and can refute the suspicion."""

    node: Node
    by: str
    """Name of the member that suspects it."""


@dataclass(frozen=True, slots=True)
class Refuted:
    """The suspect has proved to be alive."""

    node: Node


@dataclass(frozen=True, slots=True)
class Died:
    """The member did not refute a suspicion in time."""

    node: Node


@dataclass(frozen=True, slots=True)
class Left:
    """The member has announced that it leaves."""

    node: Node


@dataclass(frozen=True, slots=True)
class Silent:
    """The member does not reply to the local member's pings in time.  `Unreachable` may follow soon."""

    node: Node


@dataclass(frozen=True, slots=True)
class Unreachable:
    """The fast failure detector cannot reach the member.  SWIM declares it dead only seconds later."""

    node: Node


@dataclass(frozen=True, slots=True)
class Reachable:
    """The member was unreachable and replies again.  If it had died, `Joined` is reported instead."""

    node: Node


@dataclass(frozen=True, slots=True)
class Conflict:
    """Two living members use the same name.  The newer one is ignored.

    The name can also be that of this member.
    """

    node: Node
    """The member that keeps the name."""
    other_address: str
    """Address of the member that is ignored."""
    other_port: int


@dataclass(frozen=True, slots=True)
class UserMessage:
    """The application of another member has sent these bytes."""

    payload: bytes


@dataclass(frozen=True, slots=True)
class Lagged:
    """The reader of `Member.events` was too slow, and some events were dropped."""

    count: int
    """Number of dropped events."""


MemberEvent: TypeAlias = (
    Joined | Updated | Suspected | Refuted | Died | Left | Silent | Unreachable | Reachable | Conflict
)
Event: TypeAlias = MemberEvent | UserMessage | Lagged
