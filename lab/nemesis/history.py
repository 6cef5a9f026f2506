"""The facts of a run.  All times are measured, in seconds of CLOCK_MONOTONIC.

Each flow has a port of its own at the client, so that number names it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from lab.nemesis.events import Event
from lab.nemesis.network import Network


class Act(NamedTuple):
    """An event as it has happened: from before its first step until after its last."""

    begin: float
    end: float
    event: Event


class Start(NamedTuple):
    """The start of a speaker."""

    at: float
    node: str
    is_old: bool
    """True for the speaker of the last release."""


class Restart(NamedTuple):
    """From the beginning of an event that restarts programs, until the node's speaker keeps connections."""

    begin: float
    end: float
    event: Event


class Opened(NamedTuple):
    at: float
    port: int
    protocol: str
    """`TCP` or `UDP`."""
    vip: str
    node: str = ""
    """The node of the pod that has opened the flow.  Empty if the client has opened it."""


class Stranger(NamedTuple):
    """A flow of a pod that has come from another address than the VIP."""

    at: float
    port: int
    source: str


class Served(NamedTuple):
    """The first answer of a flow, or one from another pod than before."""

    at: float
    port: int
    pod: str
    """The node of the pod."""
    before: float
    """The time at which the client sent the last request that the former pod has answered; 0 without one."""


class Lost(NamedTuple):
    """A datagram without an answer."""

    at: float
    port: int
    number: int


class Ended(NamedTuple):
    """The end of a connection that the client has not closed."""

    at: float
    port: int
    reason: str


class Heard(NamedTuple):
    """An answer of a node's pod to a question that went to the node's own address."""

    at: float
    node: str
    version: int
    """The IP version."""


class Frame(NamedTuple):
    """A frame of a flow, as it has entered the switch."""

    at: float
    port: int
    sender: str
    receiver: str
    """The hosts that have its MAC addresses."""
    to_vip: bool
    ttl: int
    size: int
    """Bytes of the IP packet."""
    flags: str = ""
    """TCP's flags, of `SFR`, and `D` if the segment has data."""
    number: int = 0
    """TCP's sequence number, or the number in a client's datagram."""
    acknowledged: int = 0

    @property
    def is_request(self) -> bool:
        """True for a client's packet on its way to the owner."""
        return self.to_vip and _is_node(self.receiver) and not _is_node(self.sender)

    @property
    def is_hop(self) -> bool:
        """True for a client's packet on its way from one node to another."""
        return self.to_vip and _is_node(self.receiver) and _is_node(self.sender)


def _is_node(host: str) -> bool:
    return host.startswith("node-")


class Rest(NamedTuple):
    """The state of a VIP after a round, as soon as it is good, or when the patience is over."""

    at: float
    vip: str
    owners: tuple[str, ...]
    """The nodes that answer for it, or with BGP the router's next hops."""
    serves: bool
    """True if a new connection and a new UDP flow have got answers, also those of each pod that sends."""


class Death(NamedTuple):
    """The end of a program that no event has ended."""

    at: float
    program: str
    last_lines: str


class Load(NamedTuple):
    """The share of the machine's processor time that was used in a round."""

    events: int
    busy: float


@dataclass(slots=True)
class History:
    seed: int
    network: Network
    begin: float = 0.0
    end: float = 0.0
    any_pod: set[str] = field(default_factory=set)
    """The VIPs whose flows can have their pod on any node."""
    acts: list[Act] = field(default_factory=list)
    starts: list[Start] = field(default_factory=list)
    restarts: list[Restart] = field(default_factory=list)
    opened: list[Opened] = field(default_factory=list)
    strangers: list[Stranger] = field(default_factory=list)
    served: list[Served] = field(default_factory=list)
    lost: list[Lost] = field(default_factory=list)
    ended: list[Ended] = field(default_factory=list)
    heard: list[Heard] = field(default_factory=list)
    frames: list[Frame] = field(default_factory=list)
    rests: list[Rest] = field(default_factory=list)
    deaths: list[Death] = field(default_factory=list)
    loads: list[Load] = field(default_factory=list)
