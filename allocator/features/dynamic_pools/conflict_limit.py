"""Limits how many addresses of a DHCP server are declined because a host has replied to their ARP probe.

A server withholds each declined address, Kea for a day.  A router with proxy ARP replies to every probe, so
without a limit one Service would empty the server's range.  RFC 5227 section 2.1.1 allows one new address a
minute after ten conflicts.  That alone would empty a /24 within hours.  So after ten conflicts, a further
reply from a MAC address that has replied before counts as proxy ARP, and the Service keeps its address.
`dhcp_leases.py` asks before each decline.  Does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Final

from allocator.addresses.trials import MAX_RETRIES
from crier.kube.model.dynamic_pools import Conflict

MAX_CONFLICTS: Final = 10
RATE_LIMIT_INTERVAL: Final = 60.0
"""This constant and the previous one are those of RFC 5227 section 1.1."""
CONFLICT_LIFETIME: Final = 86400.0
"""Seconds for which a conflict counts."""


class ConflictLimit:
    """The recent conflicts of all pools.  A pool with `MAX_RETRIES` (32) declines no further address."""

    def __init__(self, stored: Iterable[Conflict]) -> None:
        self.conflicts = tuple(stored)

    def expire(self, now: float) -> None:
        self.conflicts = tuple(each for each in self.conflicts if abs(now - each.at) < CONFLICT_LIFETIME)

    def add(self, pool: str, mac: str, now: float) -> None:
        self.conflicts += (Conflict(pool, mac, int(now)),)

    def find_earliest_decline(self, pool: str, mac: str) -> float:
        """Return the Unix time from which an address of the host `mac` may be declined, or infinity."""
        earlier = [each for each in self.conflicts if each.pool == pool]
        if len(earlier) < MAX_CONFLICTS:
            return -inf
        if len(earlier) >= MAX_RETRIES or any(each.mac == mac for each in earlier):
            return inf
        return earlier[-1].at + RATE_LIMIT_INTERVAL
