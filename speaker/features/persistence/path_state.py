"""The state of the layer 2 path to one peer, and the rule for when a silent peer counts as dead.

The BPF program of connection persistence forwards packets to the peer that has their flow.  `paths.py` tests
each path with frames that the peer returns, and with SYNs for a Service.  Suppose that node-2 loses power:

    0 s      Gossip has node-2's MAC addresses.  One of them returns a test frame, so the path is *up*.
    60 s     Gossip loses node-2, or two tests get no reply.  The path is *silent*.  Packets of
             node-2's connections are dropped and not reset, because node-2 may only have a hiccup.
    65 s     The node counts as dead.  So is the path, which is forgotten, and the clients get resets.
             If node-2 had announced its shutdown, that would happen after `SHUTDOWN_WAIT`.
"""

from __future__ import annotations

import math
from typing import Final

from msgspec import Struct, field

from crier.documents.port_clients import Port

RETRY_INTERVAL: Final = 0.2
"""Seconds until a test is repeated if it gets no reply."""
SHUTDOWN_RETRY_INTERVAL: Final = 0.1
"""Replaces `RETRY_INTERVAL` for a node that has announced its shutdown."""
SHUTDOWN_WAIT: Final = 0.4
"""Replaces `--connection-wait` for such a node, which is then dead 0.6 to 0.8 s after it has lost power.  A
client retransmits after 0.2, 0.6, 1.4 and 3 s, so it gets its reset at most 0.8 s later.
"""
MIN_SHUTDOWN_MISSES: Final = 6
"""Number of tests in a row that such a node must miss, so that a few lost frames reset no connection."""
OWN_OUTAGE_TIME: Final = 1.0
"""Seconds without any frame after which an interface, or its switch, counts as down rather than quiet."""


class Schedule(Struct):
    """When a repeated test is due, and how many in a row had no reply."""

    due: float = -math.inf
    unanswered: int = 0
    sent_at: float = -math.inf


class PathState(Struct):
    """The state of the path from one interface to one peer."""

    mac: bytes = b""
    """The peer's MAC address; b"" before the first reply, and after the peer's death."""
    silent_since: float | None = None
    tested_at: float = -math.inf
    """The time of the last test frame.  Unlike `frame_test`, news from gossip does not reset it."""
    frames_at_silence: int = 0
    """The number of frames that the interface had received when the path fell silent; 0 if it is unknown."""
    frames_at_last_test: int = 0
    """The number of frames that the interface had received at the last test."""
    shuts_down: bool = False
    """True from the node's announcement of its shutdown until it works again, even if gossip forgets it."""
    had_own_outage: bool = False
    """True if this node or the switch seemed to be down at some time since the path fell silent."""
    listening: frozenset[bytes] = frozenset()
    """All MAC addresses of the node that have replied.  It may have several interfaces on one LAN."""
    confirms: bool = False
    """True if the peer's program is new enough to confirm that it has the flow of a forwarded datagram."""
    serves: bool = False
    """True if the peer accepts test SYNs."""
    port_index: int = 0
    """Chooses the port for the test SYN.  It grows with each miss, so the next SYN tries another port.
    Otherwise one broken Service would exclude the peer from all new connections.
    """
    suspect_port: Port | None = None
    """The port for the next test SYN, because the peer's clients fail there."""
    frame_test: Schedule = field(default_factory=Schedule)
    syn_test: Schedule = field(default_factory=Schedule)

    @property
    def is_up(self) -> bool:
        return bool(self.mac) and self.silent_since is None

    @property
    def expects_power_off(self) -> bool:
        """True if a silence means that the node is off.  After a fault of the switch it does not: the node's
        port may come back later than that of this node.
        """
        return self.shuts_down and not self.had_own_outage

    @property
    def retry_interval(self) -> float:
        return SHUTDOWN_RETRY_INTERVAL if self.expects_power_off else RETRY_INTERVAL

    def is_dead(self, wait: float) -> bool:
        """Return whether the path has been silent for too long.  `wait`: `--connection-wait`."""
        if self.silent_since is None or not self.frame_test.unanswered:
            return False
        if self.expects_power_off and self.frame_test.unanswered >= MIN_SHUTDOWN_MISSES:
            wait = min(wait, SHUTDOWN_WAIT)
        # Measure up to the last unanswered test, not up to the present: if this process was paused, the peer
        # had no test to reply to.
        return self.frame_test.sent_at + self.retry_interval >= self.silent_since + wait

    def restart_silence(self, now: float) -> None:
        """Forget how long the path has been silent, because this node's own network was down."""
        if self.silent_since is not None:
            self.silent_since, self.had_own_outage = now, True

    def note_test(self, now: float) -> None:
        """Note a test frame.  If it is late, the delay is no silence: the peer may have worked meanwhile."""
        if self.silent_since is not None:
            due = max(self.tested_at, self.silent_since) + self.retry_interval
            self.silent_since += max(0.0, now - due)
        self.tested_at = now

    def discount_own_outage(self, received: int, now: float, *, are_all_silent: bool) -> None:
        """Move `silent_since` forward by the time in which this node or the switch may have been down.

        The data plane's roll call is about the network of gossip, and this interface may be on another.
        The sign of a local fault there is that it receives no frames at all.  `received`: its counter of
        received frames.  `are_all_silent`: all paths on that interface are silent.
        """
        assert self.silent_since is not None
        is_quiet_for_long = (
            received == self.frames_at_silence
            and self.frame_test.unanswered * self.retry_interval >= OWN_OUTAGE_TIME
        )
        self.had_own_outage |= are_all_silent or is_quiet_for_long
        # No frame at all has arrived since the path fell silent, so the silence starts anew.
        if received == self.frames_at_silence:
            self.silent_since = now
        elif are_all_silent and received == self.frames_at_last_test:  # skip the last interval
            self.silent_since = min(now, self.silent_since + RETRY_INTERVAL)
        self.frames_at_silence = self.frames_at_silence or received
        self.frames_at_last_test = received
