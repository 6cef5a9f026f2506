"""Asks the LAN whether another host has a new VIP, before this node answers for it.

The rules are those of RFC 5227 section 2.1.1 and RFC 4862 section 5.4, but with less time.  RFC 5227 takes 4
to 9 seconds, because a switch port may still be blocked by the spanning tree, and wireless hosts may sleep.
Here the interfaces have been up for a long time, hosts on a LAN answer within milliseconds, and the user
waits for the new Service.  So the same three probes are sent within 600 ms (`--probe-time`).

The node sends probes only for addresses that appear after the first desired state.  A take-over, a hand-over
or a restart never waits for probes.
"""

from __future__ import annotations

from typing import Final

PROBES: Final = 3
"""Number of probes for an address (PROBE_NUM in RFC 5227)."""
RETRY_INTERVAL: Final = 10.0
"""Seconds until the next probes for an address that another host has."""
MAX_KNOWN: Final = 65536
"""Largest number of addresses that are remembered.  The node answers for further addresses without probes."""

_GROUP: Final = 64
_GROUP_INTERVAL: Final = 0.02
"""Seconds between the first probes of two groups of addresses that appeared at the same time."""


class NewAddresses:
    """Knows which addresses need probes."""

    def __init__(self, duration: float) -> None:
        """`duration`: seconds for all probes of an address; 0 disables them."""
        self.interval = duration / PROBES
        self._known: set[str] = set()

    def remember(self, address: str) -> bool:
        """Record an address of the desired state.  Return whether it is new and needs probes."""
        if address in self._known or len(self._known) >= MAX_KNOWN:
            return False
        self._known.add(address)
        return self.interval > 0


def find_delay(probing: int) -> float:
    """Return the seconds until the first probe for an address, while so many others are being probed."""
    return probing // _GROUP * _GROUP_INTERVAL
