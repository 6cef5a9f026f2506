"""Decides which controller is the leader, with a Kubernetes Lease.  Does no I/O.

The Lease object names the leader, which renews it regularly.  Another candidate takes the Lease if it has
not changed for the lease duration.  Each candidate measures durations with its own clock and never compares
them with the times that the Lease contains.

There are never two leaders that write:

- The leader stops `RENEW_DEADLINE` seconds after it *sent* its last successful renewal.  Other candidates
  wait `LEASE_DURATION`, which is longer, after they *read* that renewal, which is later.  The difference is
  enough for clocks of different speed and for writes that are under way.
- A candidate writes the Lease only to the version that it has read.  If several try, one succeeds.
- A request that is under way while the process is suspended may arrive too late.  It applies only to the
  version of the Service that it is based on, and the next leader keeps the addresses that it finds.

The algorithm and the durations are those of client-go's `leaderelection`, so the controller keeps its Lease
on a busy machine as long as those of Kubernetes do.  There are two differences: the deadline counts from the
request and not from the response, and a deleted Lease is created again only after its duration.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from math import inf
from typing import Final, TypeAlias

from crier.kube.model.lease import Lease

LEASE_DURATION: Final = 15.0
"""Seconds without a change after which another candidate takes the Lease."""
RENEW_DEADLINE: Final = 10.0
"""Seconds after the last successful renewal was sent until the leader stops."""
RENEW_INTERVAL: Final = 2.0
"""Seconds from one renewal to the next."""
RETRY_PERIOD: Final = 0.5
"""Seconds between two reads by a candidate that does not lead.  It finds a free Lease after this time."""
RETRY_AS_LEADER: Final = 0.25
"""Seconds until the leader repeats a failed request."""
MAX_CLOCK_STEP: Final = 1.0
"""Longest time in seconds between two reads that counts as waiting for the Lease to expire.  So a jump of the
clock does not expire the Lease."""
MIN_WAIT: Final = 0.01
"""Shortest time in seconds between two reads."""
MAX_LEASE_DURATION: Final = 60.0
"""Longest duration in seconds that a candidate accepts from the Lease, because any client can edit it."""


@dataclass(frozen=True, slots=True)
class ReadLease:
    """Asks the caller to read the Lease, and to call `handle_read` or `handle_failure` with the result."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteLease:
    """Asks the caller to write the Lease, and then to call `handle_written`, `handle_conflict` or
    `handle_failure`."""

    resource_version: str
    """The version to replace; "" creates the Lease."""
    holder: str
    """Identity of the leader; "" releases the Lease."""
    transitions: int
    acquired: str
    """The acquire time of the Lease; "" for the time of this write."""


@dataclass(frozen=True, slots=True)
class StartLeading:
    """This candidate has become the leader.  It may write while `may_write` returns True."""


@dataclass(frozen=True, slots=True)
class StopLeading:
    """This candidate is no longer the leader.  It never leads again, and returns no more effects."""

    reason: str


LeaseEffect: TypeAlias = ReadLease | WriteLease | StartLeading | StopLeading


class LeaseCandidate:
    """The state of one candidate.  It requests one read or write at a time, and waits for the result."""

    def __init__(self, identity: str, *, rng: random.Random, now: float) -> None:
        """Start as a follower.  `identity` must be unique: two processes with one would both lead."""
        self.identity = identity
        self.leading = False
        self.valid_until = now
        """Time at which the leader must stop.  Only used while `leading` is True."""
        self._rng = rng
        self._ended = False
        """True after this candidate has lost or released the Lease.  It then does nothing any more."""
        self._stale = True
        """True if the Lease may have changed since it was read.  Then it is read before the next write."""
        self._request_under_way = False
        self._requested_at = now
        self._next_at = now
        self._lease: Lease | None = None
        self._wait_left = 0.0
        """Seconds until this candidate takes the Lease, if the Lease does not change before."""
        self._read_at = now

    @property
    def holder(self) -> str:
        """The leader's identity according to the last read; "" if there is none."""
        return self._lease.holder if self._lease is not None else ""

    def may_write(self, now: float) -> bool:
        return self.leading and now < self.valid_until

    def next_deadline(self) -> float:
        """Return the time at which `tick` must be called."""
        if self._ended:
            return inf
        at = inf if self._request_under_way else self._next_at
        return min(at, self.valid_until) if self.leading else at

    # --------------------------------------------------------------------------- inputs

    def tick(self, now: float) -> list[LeaseEffect]:
        """Return the effects that are due, for example a ReadLease.

        Early and repeated calls change nothing.
        """
        if self._ended:
            return []
        if self.leading and now >= self.valid_until:
            return self._stop("the Lease could not be renewed in time")
        if self._request_under_way or now < self._next_at:
            return []
        if self.leading and self._lease is not None and not self._stale:
            return self._request(self._renewal(self._lease), now)
        return self._request(ReadLease(), now)

    def handle_read(self, lease: Lease | None, now: float) -> list[LeaseEffect]:
        """Handle the result of a ReadLease.  `lease`: None if the Lease does not exist."""
        if not self._end_request():
            return []
        self._stale = False
        if self.leading:
            return self._check_own_lease(lease, now)
        self._wait_left -= min(max(now - self._read_at, 0.0), MAX_CLOCK_STEP)
        self._read_at = now
        if lease is None:
            self._lease = None
            if self._wait_left > 0:
                return self._wait(now)  # it was deleted, and its holder may not know yet
            return self._request(self._creation(), now)
        if self._lease is None or self._lease.resource_version != lease.resource_version:
            self._wait_left = min(max(float(lease.duration), LEASE_DURATION), MAX_LEASE_DURATION)
        self._lease = lease
        if lease.holder in ("", self.identity) or self._wait_left <= 0:
            return self._request(self._renewal(lease), now)
        return self._wait(now)

    def handle_written(self, lease: Lease, now: float) -> list[LeaseEffect]:
        """Handle the success of a WriteLease.  `lease`: the Lease after the write."""
        if not self._end_request():
            return []
        self._lease, self._stale = lease, False
        self._next_at = self._requested_at + RENEW_INTERVAL
        valid_until = self._requested_at + RENEW_DEADLINE
        if now >= valid_until:  # the response came too late
            self._next_at = now
            return self.tick(now)
        self.valid_until = valid_until
        if self.leading:
            return []
        self.leading = True
        return [StartLeading()]

    def handle_conflict(self, now: float) -> list[LeaseEffect]:
        """Handle a WriteLease that had no effect, because the Lease has another version."""
        if self._end_request():
            self._stale = True
            self._next_at = now + RETRY_AS_LEADER * self._rng.random()
        return []

    def handle_failure(self, now: float) -> list[LeaseEffect]:
        """Handle a request without a valid response.  If a write took effect, a repeat of it conflicts."""
        if self._end_request():
            period = RETRY_AS_LEADER if self.leading else RETRY_PERIOD
            self._next_at = now + period * (0.5 + self._rng.random())
        return []

    def release(self) -> WriteLease | None:
        """Return the write that frees the Lease, or None if this candidate does not lead.

        Call it only when no request and none of the leader's writes is under way.
        """
        was_leading, self.leading, self._ended = self.leading, False, True
        if not was_leading or self._lease is None:
            return None
        return WriteLease(
            resource_version=self._lease.resource_version,
            holder="",
            transitions=self._lease.transitions,
            acquired=self._lease.acquired,
        )

    # -------------------------------------------------------------------------- helpers

    def _check_own_lease(self, lease: Lease | None, now: float) -> list[LeaseEffect]:
        if lease is None:
            return self._request(self._creation(), now)
        self._lease = lease
        if lease.holder != self.identity:
            return self._stop(f"{lease.holder} has the Lease" if lease.holder else "the Lease was released")
        return self._request(self._renewal(lease), now)

    def _creation(self) -> WriteLease:
        return WriteLease(resource_version="", holder=self.identity, transitions=0, acquired="")

    def _renewal(self, lease: Lease) -> WriteLease:
        """Return the write that renews the Lease, or that takes it from another holder."""
        ours = lease.holder == self.identity
        return WriteLease(
            resource_version=lease.resource_version,
            holder=self.identity,
            transitions=lease.transitions if ours else lease.transitions + 1,
            acquired=lease.acquired if ours else "",
        )

    def _request(self, effect: ReadLease | WriteLease, now: float) -> list[LeaseEffect]:
        self._request_under_way = True
        self._requested_at = now
        return [effect]

    def _end_request(self) -> bool:
        """Record that the request has ended.  Return False if the election is over."""
        self._request_under_way = False
        return not self._ended

    def _wait(self, now: float) -> list[LeaseEffect]:
        # A random part, so that candidates do not read at the same time.
        pause = RETRY_PERIOD * (0.5 + self._rng.random())
        self._next_at = now + min(pause, max(self._wait_left, MIN_WAIT))
        return []

    def _stop(self, reason: str) -> list[LeaseEffect]:
        self.leading, self._ended = False, True
        return [StopLeading(reason)]
