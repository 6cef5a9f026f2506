"""The records of one run of the chaos test (the nemesis).  `hunt.py` collects them, `checker.py` reads them.

All times are measured, in seconds of CLOCK_MONOTONIC.  Each flow has a port of its own at the client, so
`port` identifies the flow.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from lab.nemesis.events import Event
from lab.nemesis.network import Network

BUSY_SHARE: Final = 0.9
"""Share of the processor time from which all cores count as busy."""


class EventRun(NamedTuple):
    """A planned event with its real times: from before its first step until after its last."""

    begin: float
    end: float
    event: Event


class SpeakerStart(NamedTuple):
    """The start of a speaker."""

    at: float
    node: str
    is_old: bool
    """True for the speaker of the last release."""


class Restart(NamedTuple):
    """The period from an event that restarts programs until the node's speaker keeps connections again."""

    begin: float
    end: float
    event: Event


class Reboot(NamedTuple):
    """The times of the steps of a planned reboot."""

    node: str
    begin: float
    """Before the VIPs are put on the node, so that the reboot has something to move."""
    cordoned: float
    evicted: float
    """From now on, the node's pods are terminating, and still serve."""
    exited: float
    """From now on, they refuse connections."""
    stopped: float
    """The speaker gets SIGTERM."""
    off: float
    on: float
    booted: float
    """The node's programs run."""
    uncordoned: float
    """Its speaker works, and it gets new pods."""
    busy: float
    """The share of the machine's processor time that was used from the cordon until the power-off."""


class FlowStart(NamedTuple):
    """The opening of a TCP connection or UDP flow."""

    at: float
    port: int
    protocol: str
    """`TCP` or `UDP`."""
    vip: str
    node: str = ""
    """The node of the pod that has opened the flow.  Empty if the client has opened it."""


class WrongSource(NamedTuple):
    """A flow that a pod has opened, and that has arrived from another address than the VIP."""

    at: float
    port: int
    source: str


class PodChange(NamedTuple):
    """The first reply of a flow, or a reply from another pod than before."""

    at: float
    port: int
    pod: str
    """The node of the pod."""
    before: float
    """When the client sent the last request to which the former pod has replied; 0 without a former pod."""


class LostDatagram(NamedTuple):
    """A datagram without a reply.  `at` is when it was sent."""

    at: float
    port: int
    number: int


class BrokenConnection(NamedTuple):
    """The end of a connection that the client has not closed itself, such as a reset."""

    at: float
    port: int
    reason: str


class Heartbeat(NamedTuple):
    """A reply to one of the datagrams that the client regularly sends to each node's own address."""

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
    """The names of the hosts with the frame's source and destination MAC addresses."""
    to_vip: bool
    ttl: int
    size: int
    """Bytes of the IP packet."""
    flags: str = ""
    """`S` for SYN, `F` for FIN, `R` for RST, and `D` if the TCP segment has data."""
    number: int = 0
    """TCP's sequence number, or the number in a client's datagram."""
    acknowledged: int = 0
    duplicate: int = 0
    """The sequence number of a segment that the sender has received twice (D-SACK, RFC 2883); 0 for none."""

    @property
    def is_request(self) -> bool:
        """True for a client's packet on its way to the first node, the VIP's owner."""
        return self.to_vip and _is_node(self.receiver) and not _is_node(self.sender)

    @property
    def is_hop(self) -> bool:
        """True for a client's packet on its way from one node to another."""
        return self.to_vip and _is_node(self.receiver) and _is_node(self.sender)


def _is_node(host: str) -> bool:
    return host.startswith("node-")


class VipState(NamedTuple):
    """The state of a VIP after a round of faults: as soon as all VIPs have recovered, or at the timeout."""

    at: float
    vip: str
    owners: tuple[str, ...]
    """The nodes that respond to ARP or NDP for the VIP, or with BGP the router's next hops."""
    serves: bool
    """True if a new connection and a new UDP flow have got replies, also those that pods open from
    the VIP.
    """


class UnexpectedExit(NamedTuple):
    """The exit of a program that no event has stopped."""

    at: float
    program: str
    last_lines: str


class DownReport(NamedTuple):
    """A speaker's report for pod failover that another node is down."""

    at: float
    reporter: str
    node: str


class SessionChange(NamedTuple):
    """The beginning or the end of a node's BGP session, as its speaker has logged it."""

    at: float
    node: str
    is_up: bool


class ForcedMove(NamedTuple):
    """A speaker's decision that a VIP leaves a node, because test SYNs fail through that node."""

    at: float
    vip: str
    node: str


class SynResult(NamedTuple):
    """A speaker's finding that test SYNs to a VIP fail through a node, or pass again."""

    at: float
    vip: str
    node: str
    has_passed: bool
    blames_node: bool = False
    """True if the failure makes the node doubtful for other VIPs, too."""


class CpuLoad(NamedTuple):
    """The share of the machine's processor time (`busy`) that was used in a round of this many `events`."""

    events: int
    busy: float


@dataclass(slots=True)
class History:
    """Everything that was recorded for one seed."""

    seed: int
    network: Network
    begin: float = 0.0
    end: float = 0.0
    any_pod: set[str] = field(default_factory=set)
    """The VIPs whose flows can have their pod on any node."""
    event_runs: list[EventRun] = field(default_factory=list)
    speaker_starts: list[SpeakerStart] = field(default_factory=list)
    restarts: list[Restart] = field(default_factory=list)
    reboots: list[Reboot] = field(default_factory=list)
    services: dict[str, str] = field(default_factory=dict)
    """The name of each VIP's Service."""
    flow_starts: list[FlowStart] = field(default_factory=list)
    wrong_sources: list[WrongSource] = field(default_factory=list)
    pod_changes: list[PodChange] = field(default_factory=list)
    lost_datagrams: list[LostDatagram] = field(default_factory=list)
    broken_connections: list[BrokenConnection] = field(default_factory=list)
    heartbeats: list[Heartbeat] = field(default_factory=list)
    frames: list[Frame] = field(default_factory=list)
    vip_states: list[VipState] = field(default_factory=list)
    unexpected_exits: list[UnexpectedExit] = field(default_factory=list)
    down_reports: list[DownReport] = field(default_factory=list)
    session_changes: list[SessionChange] = field(default_factory=list)
    forced_moves: list[ForcedMove] = field(default_factory=list)
    syn_results: list[SynResult] = field(default_factory=list)
    loads: list[CpuLoad] = field(default_factory=list)

    def group_requests(self) -> dict[str, list[Frame]]:
        """Return for each VIP the client's packets to its owners, in their order."""
        vips = {start.port: start.vip for start in self.flow_starts}
        requests: dict[str, list[Frame]] = {}
        for frame in sorted(self.frames):
            if frame.is_request and frame.port in vips:
                requests.setdefault(vips[frame.port], []).append(frame)
        return requests
