"""Counts the pings to the kernel of one node, and its replies.  Does no I/O.

The pings go to the node's address on each shared LAN, and to its gossip address, which may lie behind a
router.  A reply on a LAN shows that the node gets packets for VIPs there.  The gossip address is normally the
node's address in Kubernetes, so its reply shows that other nodes can reach the node's pods.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct, field

FIRST_PINGS: Final = 3
"""Number of pings before the first decision whether a node works."""
MAX_LOST_PINGS: Final = 6
"""Number of lost pings in a row after which a node that has replied before counts as dead.  If the LAN
loses 3 % of the frames, this happens to a working node once in eight days without its speaker.
"""
PORT_TEST_INTERVAL: Final = 0.5
ROUTED: Final = ""
"""Stands for the interface of a ping that follows the routing table."""


class PingReply(Enum):
    """How a node has replied: to ICMP, or to a SYN for its gossip port."""

    ECHO = auto()
    PORT_OPEN = auto()
    PORT_CLOSED = auto()


class PingTimes(Struct, frozen=True):
    """The timing of the pings to another node, in seconds.

    A node that has lost power counts as failed `FIRST_PINGS * first_interval` after the first ping.  A node
    that dies while it is away needs at most `interval + MAX_LOST_PINGS * retry_interval`.
    """

    first_interval: float = 0.008
    """Time between the first pings.  A kernel replies within a millisecond.  So the node has had enough time
    when gossip declares its speaker unreachable, which is at least 28 ms after the first ping.
    """
    retry_interval: float = 0.01
    """Time from a lost ping to the next ping."""
    interval: float = 0.03
    """Time between two pings to a node that replies."""


class Target(NamedTuple):
    """An IP address of another node, and the MAC address of the interface that has it."""

    address: bytes
    mac: bytes

    @property
    def is_link_local(self) -> bool:
        """True for an IPv6 link-local address."""
        return len(self.address) == 16 and self.address.startswith(b"\xfe\x80")


class Pinger(Struct):
    """The pings to one node, and its replies."""

    targets: tuple[Target, ...]
    gossip_address: bytes
    """Empty if gossip does not know the node."""
    due_at: float
    heard_at: float
    """The last time at which that address had just replied, or else the time of the first ping."""
    reached_at: float
    """The same for that address together with all LANs in `replies`."""
    last_gossip_reply: int = 0
    """Number of the last ping to which the gossip address has replied; 0 if it never has."""
    pings: int = 0
    """Number of pings that were sent to the node."""
    replies: dict[str, dict[bytes, int]] = field(default_factory=dict)
    """For each local interface, the MAC addresses that have replied there, and the number of the last ping to
    which each has replied.
    """
    has_stand_in: bool = False
    """True if this speaker stands in for the node's speaker."""
    port_reply: PingReply | None = None
    """The first reply to `take_port_test`.  A port that opens later belongs to a new speaker."""
    port_tested_at: float = -inf

    @classmethod
    def start(cls, targets: tuple[Target, ...], gossip_address: bytes, now: float) -> Pinger:
        return cls(targets, gossip_address, due_at=now, heard_at=now, reached_at=now)

    def handle_reply(self, target: Target, interface: str, reply: PingReply) -> None:
        """Note a reply on a local interface, if it comes from this node."""
        is_on_lan = target in self.targets
        if is_on_lan:
            self.replies.setdefault(interface, {})[target.mac] = self.pings
        if target.address == self.gossip_address or (is_on_lan and not self.gossip_address):
            self.last_gossip_reply = self.pings
            if reply is not PingReply.ECHO and self.port_tested_at > -inf:
                self.port_reply = self.port_reply or reply

    def take_port_test(self, now: float) -> bool:
        """Return whether the next ping should find out if the gossip port is open."""
        if is_due := self.port_reply is None and now >= self.port_tested_at + PORT_TEST_INTERVAL:
            self.port_tested_at = now
        return is_due

    def count_ping(self, now: float) -> None:
        """Note the result of the last ping, and that the next one leaves."""
        self.pings += 1
        if not self.unanswered_pings:
            self.heard_at = now
        if not self.incomplete_pings:
            self.reached_at = now

    @property
    def unanswered_pings(self) -> int:
        """Number of pings in a row to which the gossip address has not replied."""
        return self.pings - 1 - self.last_gossip_reply

    @property
    def incomplete_pings(self) -> int:
        """Number of pings in a row that the gossip address has missed, or a LAN that had replied before."""
        return max(self.unanswered_pings, self.lost_pings if self.replies else 0)

    @property
    def is_silent(self) -> bool:
        """True if the node has missed so many pings on some network that it may have failed there."""
        return self.incomplete_pings >= (MAX_LOST_PINGS if self.last_gossip_reply else FIRST_PINGS)

    @property
    def is_conclusive(self) -> bool:
        """True if the node has had enough time to reply to the first pings."""
        return self.pings > FIRST_PINGS

    @property
    def lost_pings(self) -> int:
        """Number of lost pings in a row, on the interface that has lost the most."""
        last_answered = min((max(by_mac.values()) for by_mac in self.replies.values()), default=0)
        # The newest ping does not count, because its reply may be on its way.
        return self.pings - 1 - last_answered

    @property
    def macs(self) -> Mapping[str, bytes]:
        """For each local interface, the node's MAC address that replies there.

        If the node has several interfaces in one subnet, its speaker lists the interface in use first.
        """
        macs = {}
        for interface, last_answered in self.replies.items():
            newest = max(last_answered.values())
            still_replying = {mac for mac, ping in last_answered.items() if ping > newest - MAX_LOST_PINGS}
            macs[interface] = next(target.mac for target in self.targets if target.mac in still_replying)
        return macs

    @property
    def is_alive(self) -> bool:
        return bool(self.replies) and self.lost_pings < MAX_LOST_PINGS
