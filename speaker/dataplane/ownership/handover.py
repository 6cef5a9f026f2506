"""The timeouts of a speaker's start, and of a *handover*, which moves a VIP without an outage.

For example, 192.0.2.10 must move from node-1 to node-2, its *successor*.  node-1 goes on responding to ARP,
and sends node-2 *ownership queries* by gossip: "do you respond for 192.0.2.10?"  node-2 takes that as an
offer, starts to respond, and says so in its record.  Only then does node-1 stop.

node-1 repeats its query with exponential backoff, and normally without a timeout.  If the API server fails
during the change, node-2 may not know for a long time that it should get the VIP.

There is a timeout if node-1's speaker is about to exit, or if node-2 runs MetalLB, which never confirms.
Gratuitous ARP from such a successor ends the handover earlier.  That frame may have come before gossip knew
of node-2, so node-1 also sends one ARP request.  A forged frame does little harm, because node-1 would have
stopped within `RETURN_TIMEOUT` anyway.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

HANDOVER_TIMEOUT: Final = 1.0
"""Longest time in seconds until the successor confirms, if the handover has a timeout."""
NO_TIMEOUT: Final = float("inf")

OFFER_DELAY: Final = 0.01
"""Seconds from an ownership query until the successor starts to respond.  If the successor has just hung for
a while, the query may be outdated, and the next message in its socket may say so.
"""

JOIN_TIMEOUT: Final = 3.0
"""Longest time in seconds that a starting speaker waits for a peer before it responds for VIPs."""

LARGE_JOIN_TIMEOUT: Final = 10.0
"""Replaces `JOIN_TIMEOUT` in a large cluster.  On a busy node, the list of 1,000 members can take seconds."""

RETURN_TIMEOUT: Final = JOIN_TIMEOUT + HANDOVER_TIMEOUT
"""Longest time in seconds to wait for a speaker that has just started.  Such a speaker is reachable by gossip
before it responds for VIPs.
"""

QUERY_INTERVAL: Final = 0.05
"""Seconds between the first two queries about a VIP.  The interval doubles up to `MAX_QUERY_INTERVAL`."""
MAX_QUERY_INTERVAL: Final = 1.0
MIN_QUERY_INTERVAL: Final = 0.02
"""Shortest time in seconds between two ownership queries about a VIP, even if many frames arrive."""


class PendingQueries(Struct):
    """The ownership queries about one VIP that wait for the successor's record."""

    until: float
    """When this speaker gives up."""
    sent: int = 0

    def note_sent(self, now: float) -> float:
        """Count a query that is sent now.  Return the time of the next query, or of the timeout."""
        self.sent += 1
        doublings = min(self.sent - 1, 9)  # the limit keeps the power from overflowing in a long handover
        interval = min(QUERY_INTERVAL * 2.0**doublings, MAX_QUERY_INTERVAL)
        return min(now + interval, self.until)
