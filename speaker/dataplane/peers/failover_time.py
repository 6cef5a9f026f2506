"""Decides which failover time applies to each other node.  Does no I/O.

Gossip derives all timeouts of its failure detector from the result (`memberlist/failover_time.py`).

1. Each speaker publishes its `--failover-time`.  Between two speakers the longer time applies.  So if only a
   node with long pauses is set to 1 s, all its watchers give it 1 s.
2. A time below the default causes more false alarms.  So it applies only while every running speaker has
   connection persistence: then a needless failover ends no connection, whichever node takes the VIP.
3. A short time also costs CPU.  So it applies only to nodes that own VIPs.

*Connection persistence* is the BPF feature that keeps connections alive when a VIP moves.  A node's
*watchers* are the peers that ping it, and *vote* on whether it is dead.  A node is *away* if it works while
its speaker is down: pings to its kernel show that, and a *stand-in* does proxy ARP for it.
"""

from __future__ import annotations

from collections.abc import Callable

from memberlist import Node
from memberlist.failover_time import DEFAULT_FAILOVER_TIME, MAX_FAILOVER_TIME, MIN_FAILOVER_TIME, HostTiming
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.pinger import PingTimes
from speaker.dataplane.peers.view import PeerView


class FailoverTimes:
    """Combines this speaker's `--failover-time` with the settings and abilities of its peers."""

    def __init__(self, setting: float, has_vips: Callable[[str], bool]) -> None:
        """Start with `setting` in seconds.  `has_vips` says whether the named node owns a VIP."""
        self.setting = setting
        self.in_use = max(setting, DEFAULT_FAILOVER_TIME)
        """The setting, or the default while a shorter setting is not safe."""
        self._has_vips = has_vips

    @property
    def setting_for_gossip(self) -> int:
        """The setting for the gossip metadata, in milliseconds; 0 stands for the default."""
        return 0 if self.setting == DEFAULT_FAILOVER_TIME else round(1000 * self.setting)

    @property
    def is_short(self) -> bool:
        """True if a time below the default is in use."""
        return self.in_use < DEFAULT_FAILOVER_TIME

    def update(self, view: PeerView) -> None:
        """Find out whether a short setting is safe."""
        if self.setting >= DEFAULT_FAILOVER_TIME:
            return
        is_safe = view.with_persistence >= (view.reachable or frozenset())
        self.in_use = self.setting if is_safe else DEFAULT_FAILOVER_TIME

    def for_member(self, member: Node) -> float | None:
        """Return the failover time for another member in seconds, or None for the default of gossip."""
        seconds = max(self.in_use, _read_setting(member))
        # Rule 3.
        if seconds < DEFAULT_FAILOVER_TIME and not self._has_vips(member.name):
            return None
        return None if seconds == DEFAULT_FAILOVER_TIME else seconds

    def derive_ping_times(self) -> PingTimes:
        """Return the timing of the pings to a node whose speaker is silent.

        The first pings start when the node counts as silent, and must end before the votes are counted.  They
        never take longer than by default, because the stand-in of a crashed speaker waits for them.  The
        later pings detect the failure of an away node, and are never faster than by default.
        """
        default = PingTimes()
        stretch = max(1.0, self.in_use / DEFAULT_FAILOVER_TIME)
        return PingTimes(
            # `HostTiming` has the intervals of gossip's own pings of a host, for this failover time.
            first_interval=min(HostTiming.derive(self.in_use).retry_interval, default.first_interval),
            retry_interval=stretch * default.retry_interval,
            interval=stretch * default.interval,
        )


def _read_setting(member: Node) -> float:
    """Return the `--failover-time` of a member.  MetalLB publishes none."""
    # 0 in the metadata means the default.
    seconds = member_metadata.decode_or_default(member.meta).failover_ms / 1000 or DEFAULT_FAILOVER_TIME
    return min(max(seconds, MIN_FAILOVER_TIME), MAX_FAILOVER_TIME)
