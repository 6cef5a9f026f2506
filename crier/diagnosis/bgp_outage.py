"""Computes for how long a router sends traffic to a dead node.  `doctor`, `why` and a benchmark use it.

The first of three mechanisms ends that outage: failover by gossip, BFD, or the hold time.  Graceful restart
prolongs only the last.  If the node boots before the hold time ends, its kernel resets the old connection.
The router takes that for a restart of the speaker, and keeps the routes for `RESTART_TIME` more (RFC 4724).
"""

from __future__ import annotations

import math
from typing import Final, Literal, NamedTuple

from crier.kube.model.bgppeer import RESTART_TIME

GOSSIP_TIME: Final = 1.0
"""Seconds within which the other nodes notice a death, and the router uses their lower MED."""
ROUTER_TIME: Final = 0.1
"""Seconds from the end of a session until the router has changed its routes.  FRR takes 0.06."""


class Outage(NamedTuple):
    """The longest time for which a dead node gets traffic."""

    seconds: float
    ended_by: Literal["gossip", "bfd", "hold time", "graceful restart"]

    @property
    def is_fast(self) -> bool:
        return self.ended_by in ("gossip", "bfd")

    def __str__(self) -> str:
        if self.seconds == math.inf:
            return "for ever"
        reasons = {
            "gossip": " (failover by gossip), if the router compares the MED",
            "bfd": " (BFD)",
            "hold time": ", the hold time",
            "graceful restart": f", the hold time plus {RESTART_TIME} s of graceful restart if it boots",
        }
        digits = 2 if self.is_fast else 0  # BGP's timers have whole seconds
        return f"for up to {round(self.seconds, digits):g} s{reasons[self.ended_by]}"


def find_outage(
    *, hold_time: int, graceful_restart: bool, bfd_time: float | None, gossip_delay: float | None
) -> Outage:
    """Return the outage at one BGPPeer.  All times are in seconds.

    Args:
        hold_time: 0 if the session never expires.
        bfd_time: the router's detection time; None unless BFD is up.
        gossip_delay: for how long the other nodes wait before they lower their MED: 0 with connection
            persistence, and otherwise the hiccup time.  None without failover by gossip.
    """
    outages = [Outage((hold_time or math.inf) + ROUTER_TIME, "hold time")]
    if graceful_restart:
        outages = [Outage(outages[0].seconds + RESTART_TIME, "graceful restart")]
    if bfd_time is not None:
        outages.append(Outage(bfd_time + ROUTER_TIME, "bfd"))
    if gossip_delay is not None:
        outages.append(Outage(gossip_delay + GOSSIP_TIME, "gossip"))
    return min(outages)
