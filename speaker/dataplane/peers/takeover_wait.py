"""Decides whether a silent node loses its VIPs at once, or only after the hiccup time.  Does no I/O.

Nodes hiccup far more often than they die.  So during the first `--hiccup-time` of a node's silence, Crier
does only what it can undo.  A takeover normally is such a step, because connection persistence brings all
flows back to a node that returns.  The takeover waits in three cases:

1. It would reset connections, because persistence does not work between this node and the silent one.  A
   user who has changed `--failover-time` has chosen how long to wait instead.
2. This speaker has just lost the majority, so the fault is probably on its own side.
3. The node has VIPs, and had two hiccups lately.  Each may have moved a VIP there and back, and an EVPN
   fabric freezes an address at its fifth move in 180 s (RFC 7432 section 15.1).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from speaker.ipc.connectivity import Connectivity, Side

RECOVERY_TIME: Final = 0.2
"""Seconds that a node gets after the longest hiccup, for its queued frames and for ARP."""
LAST_TEST_TIME: Final = 0.25
"""Seconds for which the node must then still be silent."""
MAX_FALSE_ALARMS: Final = 2
FALSE_ALARM_LIFETIME: Final = 180.0


def _for_no_node(_: str) -> bool:
    return False


class TakeoverWait:
    """Knows how long a silence may be a hiccup, and for which nodes a takeover must wait that long."""

    def __init__(
        self,
        hiccup_time: float = 0.0,
        *,
        would_reset: Callable[[str], bool] = _for_no_node,
        has_vips: Callable[[str], bool] = _for_no_node,
    ) -> None:
        """Take `--hiccup-time` in seconds.  `would_reset` says whether the first case applies to a node."""
        self.is_enabled = hiccup_time > 0
        self.seconds = hiccup_time + min(hiccup_time, RECOVERY_TIME) + LAST_TEST_TIME
        """The silence after which a node is down."""
        self._would_reset, self._has_vips = would_reset, has_vips
        self._takeovers: dict[str, float] = {}
        """For each node that was given up without a wait, the time."""
        self._false_alarms: dict[str, list[float]] = {}
        """The times of the last such takeovers after which each node was back soon."""

    def handle_silence(self, node: str, side: Connectivity, now: float) -> bool:
        """Return whether to wait for a node.  `side` counts the nodes that worked until a moment ago."""
        # Of two nodes, neither can tell whose fault it is.
        has_lost_majority = side.known > 2 and side.side is not Side.MAJORITY
        if has_lost_majority or self._would_reset(node):
            return True
        if len(self._list_false_alarms(node, now)) >= MAX_FALSE_ALARMS and self._has_vips(node):
            return True
        # This counts for any node, because a faster peer may have taken its VIPs a moment ago.
        self._takeovers[node] = now
        return False

    def handle_return(self, node: str, now: float) -> None:
        taken_at = self._takeovers.pop(node, None)
        if taken_at is not None and now < taken_at + self.seconds:
            self._false_alarms[node] = [*self._list_false_alarms(node, now), now]

    def forget(self, node: str) -> None:
        self._takeovers.pop(node, None)
        self._false_alarms.pop(node, None)

    def _list_false_alarms(self, node: str, now: float) -> list[float]:
        return [at for at in self._false_alarms.get(node, ()) if now < at + FALSE_ALARM_LIFETIME]
