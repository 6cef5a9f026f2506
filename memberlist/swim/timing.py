"""The formulas of SWIM and Lifeguard for timeouts and repetitions.

They round like hashicorp/memberlist, so that both behave alike in a mixed cluster.

`members` is the size of the cluster, and `mult` the configured multiplier.  A *suspect* is a silent member,
which is declared dead unless it *refutes* that in time.  A *push/pull* is an exchange of whole member lists
over TCP.
"""

from __future__ import annotations

import math
from typing import Final

NEVER: Final = math.inf
"""The deadline of something that is not planned.  It is later than any time."""
LONG_AGO: Final = -math.inf
"""The time of something that has not happened yet.  It is earlier than any time."""
PUSH_PULL_SCALE_THRESHOLD: Final = 32
"""Number of members up to which the configured push/pull interval applies.  It is longer with more
members."""


def suspicion_timeout(members: int, *, mult: int, probe_interval: float) -> float:
    """Return the shortest time in seconds that a suspect has to refute.

    It grows with the logarithm of the cluster's size, like the time that gossip takes.
    """
    scale = max(1.0, math.log10(max(1, members)))
    return mult * (math.floor(scale * 1000) / 1000) * probe_interval


def confirmations_wanted(members: int, *, mult: int) -> int:
    """Return how many members must confirm a suspicion until its shortest time applies (Lifeguard's k).

    The limit `members - 3` leaves one member to spare.  hashicorp/memberlist lacks it: in a cluster of four,
    all living members must confirm, and one lost message delays the result by 20 s.
    """
    return max(0, min(mult - 2, members - 3))


def remaining_suspicion(
    confirmed: int, wanted: int, elapsed: float, shortest: float, longest: float
) -> float:
    """Return the seconds that a suspect has left to refute.  The result is negative if the time is over.

    The whole time is `longest` without confirmations and `shortest` after `wanted` confirmations.  Between
    them it falls with the logarithm of their number (Lifeguard, section V).
    """
    share = math.log(confirmed + 1) / math.log(wanted + 1) if wanted > 0 else 1.0
    total = longest - share * (longest - shortest)
    return max(math.floor(1000 * total) / 1000, shortest) - elapsed


def retransmit_limit(members: int, *, mult: int) -> int:
    """Return how often each member sends one broadcast (SWIM's lambda log n)."""
    return mult * math.ceil(math.log10(members + 1))


def push_pull_interval(interval: float, members: int) -> float:
    """Return the seconds between two push/pulls.

    They are longer in a large cluster, because each push/pull sends the whole member list.
    """
    if members <= PUSH_PULL_SCALE_THRESHOLD:
        return interval
    return interval * (math.ceil(math.log2(members) - math.log2(PUSH_PULL_SCALE_THRESHOLD)) + 1)
