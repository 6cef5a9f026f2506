"""Chooses the sizes of the BPF tables in which connection persistence tracks flows.

Their entries count as the pod's memory.  With sizes that fit its limit, no flood can get the speaker killed.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

_MIB: Final = 1 << 20
ENTRY: Final = 128 + 16
"""Bytes for a flow: its entry, and its place in the hash table."""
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
    """UDP flows, in both of their tables together."""
    clients: int = 1 << 17
    """Clients with session affinity."""

    @property
    def first_streams(self) -> int:
        """The part of `streams` that exists from the start."""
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
    """Return how many flows fit beside the full tables of the previous speaker; None without a limit.

    A container that restarts stays in its pod, and the tables of the old program still count there.
    """
    if limit is None:
        return None
    of_predecessor = sum(choose_sizes(limit))
    # The speaker has just started, so it does not need all of its part yet.
    return max(of_predecessor // 8, (limit - RESERVED_FOR_SPEAKER) // ENTRY - of_predecessor)


def read_limit() -> int | None:
    """Return the container's memory limit in bytes; None if it has none."""
    for file in _LIMIT_FILES:
        with suppress(OSError, ValueError):  # "max" is no number
            return int(file.read_bytes())
    return None
