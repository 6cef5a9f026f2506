"""The counters of a member, for monitoring.

SWIM *probes* one member at a time.  The optional *fast failure detector* pings a few *watched* members much
more often.  A *pause* is a silence from which a member has recovered.  A *broadcast* is a message that waits
to be gossiped.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class Statistics:
    """The result of `Member.statistics`.  Counters start at 0 when the member starts."""

    members: int
    """Number of members that are alive or suspect, including the local one."""
    health: int
    """This member's health score (Lifeguard): 0 is healthy.  It grows if its probes fail or it is accused."""
    queued: int
    """Number of messages in the broadcast queue."""
    probes: int
    """Number of SWIM's probes.  Pings of the fast failure detector do not count."""
    probes_failed: int
    """Number of probes without any reply, neither over UDP, through other members, nor over TCP."""
    rtts: Mapping[str, float]
    """Smoothed round-trip time of each probed member, in seconds."""
    watched: Mapping[str, bool]
    """For each member that the local fast failure detector pings: True if it suspects the member."""
    failure_timeouts: Mapping[str, float]
    """Seconds of silence after which each watched member is suspected.  They grow after a pause."""
    times_for_pauses: Mapping[str, float] = field(default_factory=dict)
    """The part of `failure_timeouts` that each member gets because it has paused before, in seconds."""
    isolated: bool
    """True if this member receives no packets from any other member."""
    late_max: float
    """Longest delay with which this process has handled a deadline, in seconds."""
    late_count: int
    """Number of deadlines that this process has handled more than 25 ms too late."""
    packets_received: int
    """Datagrams that could be decoded."""
    packets_dropped: int
    """Datagrams with a wrong key, a wrong label or invalid bytes."""
    packets_sent: int
    packets_unsent: int
    """Datagrams that the kernel did not send, because there was no route or its buffer was full."""
    messages: Mapping[str, int]
    """Messages received in datagrams, by type: "Ping", "Ack", "Alive", ..."""
