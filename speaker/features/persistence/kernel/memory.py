"""Chooses the sizes of the BPF tables in which connection persistence tracks flows.

Their entries count as the pod's memory.  With sizes that fit its limit, no flood can get the speaker killed.

TCP and SCTP flows share one kind of table, and UDP flows (*streams*) have another.  Even an empty table takes
memory, so each kind starts with a small first table, and gets a second one when the first is half full.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

_MIB: Final = 1 << 20
ENTRY: Final = 128 + 16
"""Bytes for a flow: 128 for its entry, and 16 for its bucket in the hash table."""
RESERVED_FOR_SPEAKER: Final = 128 * _MIB
"""The speaker's two processes get at least this much of the limit, and at least half of it."""
MIN_SCALE: Final = 1 / 64
"""The tables never shrink below this fraction of their full size."""
_LIMIT_FILES: Final = (Path("/sys/fs/cgroup/memory.max"), Path("/sys/fs/cgroup/memory/memory.limit_in_bytes"))
"""Where a container sees its limit, with version 2 and with version 1 of cgroups."""


class Sizes(NamedTuple):
    """The largest number of entries of each table."""

    connections: int = 1 << 17
    """TCP and SCTP flows in the first table."""
    overflow: int = (1 << 20) - (1 << 17)
    """The same in the second table, which is added when needed."""
    streams: int = 1 << 18
    """UDP flows, in the first and the second table together."""
    clients: int = 1 << 17
    """Clients with session affinity."""

    @property
    def first_streams(self) -> int:
        """The size of the first table for UDP flows."""
        return min(self.streams, 1 << 16)


def choose_sizes(limit: int | None) -> Sizes:
    """Return the sizes for a memory limit in bytes.  From 433 MiB on, they are the full ones."""
    full = Sizes()
    if limit is None:
        return full
    room = min(limit // 2, limit - RESERVED_FOR_SPEAKER)
    scale = min(1.0, max(MIN_SCALE, room / (ENTRY * sum(full))))
    return Sizes(*(int(size * scale) for size in full))


def count_flows_beside_predecessor(limit: int | None) -> int | None:
    """Return how many flows a new speaker may load while the old tables exist; None without a limit.

    A container that restarts stays in its pod.  The previous speaker's BPF program works until the new one
    replaces it, and its tables, which may be full, still count against the pod's limit.
    """
    if limit is None:
        return None
    of_predecessor = sum(choose_sizes(limit))
    # Under a small limit, the old tables leave no room.  Allow an eighth of their size anyway, so that some
    # connections survive.  That borrows from `RESERVED_FOR_SPEAKER`, which a speaker that has just started
    # does not use up.
    return max(of_predecessor // 8, (limit - RESERVED_FOR_SPEAKER) // ENTRY - of_predecessor)


def read_limit() -> int | None:
    """Return the container's memory limit in bytes; None if it has none."""
    for file in _LIMIT_FILES:
        with suppress(OSError, ValueError):  # "max" is no number
            return int(file.read_bytes())
    return None
