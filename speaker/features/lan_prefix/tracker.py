"""Decides which IPv6 prefixes of one interface a router still advertises.  Does no I/O.

A router that reboots and gets a new prefix often does not withdraw the old one, and the node's old address
stays preferred for hours (RFC 8978).  But each router advertisement refreshes the lifetimes of the addresses
in its prefixes.  So when a further prefix appears, the tracker runs a *check*: it solicits advertisements,
and the prefixes that these do not refresh are *stale*.  A prefix of a second router passes the check.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv6Network
from typing import Final, TypeAlias

SOLICITATION_INTERVAL: Final = 4.0
"""Seconds to wait for advertisements after a solicitation (RTR_SOLICITATION_INTERVAL of RFC 4861)."""
SOLICITATIONS: Final = 2
"""Number of router solicitations in a check, because a packet can be lost."""
SAME_ADVERTISEMENT: Final = 1.0
"""Prefixes whose refreshes are at most this many seconds apart count as advertised together."""

RefreshTimes: TypeAlias = Mapping[IPv6Network, float]
"""The prefixes with a preferred address, and when the kernel last refreshed each, in seconds since boot."""


@dataclass(slots=True)
class _Check:
    before: RefreshTimes
    """The refresh times when the check began."""
    next_at: float
    solicitations: int = 0


class PrefixTracker:
    """Tracks the prefixes of one interface.  Call `update` about once a second."""

    def __init__(self) -> None:
        self.advertised: frozenset[IPv6Network] = frozenset()
        """The prefixes that are in use.  A further prefix is missing until its check has ended."""
        self._stale: RefreshTimes = {}
        """The prefixes that have failed the last check, with their refresh times at its end."""
        self._check: _Check | None = None

    def update(self, refreshed: RefreshTimes, now: float) -> bool:
        """Use the interface's present prefixes.  Return True if a router solicitation must be sent now."""
        # A single prefix needs no check, unless it is known to be stale.
        if len(refreshed) <= 1 and refreshed.keys().isdisjoint(self._stale):
            self.advertised, self._stale, self._check = frozenset(refreshed), {}, None
            return False
        self.advertised = self.advertised.intersection(refreshed)
        if self._check is None:
            not_advertised = refreshed.keys() - self.advertised
            # Start a check only for a new prefix, or for a stale one that has been refreshed again.
            if all(self._stale.get(prefix) == refreshed[prefix] for prefix in not_advertised):
                return False
            self._check = _Check(refreshed, now)
        return self._continue_check(self._check, refreshed, now)

    def _continue_check(self, check: _Check, refreshed: RefreshTimes, now: float) -> bool:
        """Return True if the next solicitation is due.  After the last one, end the check with its result."""
        if now < check.next_at:
            return False
        if check.solicitations < SOLICITATIONS:
            check.solicitations += 1
            check.next_at = now + SOLICITATION_INTERVAL
            return True
        advertised = {prefix for prefix, at in refreshed.items() if at != check.before.get(prefix)}
        if not advertised:  # no router has replied, so the last advertisement counts
            newest = max(refreshed.values())
            advertised = {prefix for prefix, at in refreshed.items() if newest - at <= SAME_ADVERTISEMENT}
        self.advertised, self._check = frozenset(advertised), None
        self._stale = {prefix: at for prefix, at in refreshed.items() if prefix not in advertised}
        return False
