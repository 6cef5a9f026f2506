"""Reads from /proc/net/dev how many frames this node's interfaces have received.

A counter that grows shows that the switch still forwards to the node, even if no other node replies.
"""

from __future__ import annotations

from collections.abc import Container
from pathlib import Path
from typing import Final

COUNTERS: Final = Path("/proc/net/dev")
_PACKETS, _MULTICAST = 1, 7
"""The columns with the received packets and multicast frames, counted after the interface's name."""


def count_received(interfaces: Container[str], path: Path = COUNTERS) -> int:
    """Return the number of frames that these interfaces have received; 0 if the kernel does not tell it.

    Multicast does not count, because a switch sends STP and LLDP also to a port that it blocks.
    """
    try:
        lines = path.read_text(errors="replace").splitlines()[2:]
    except OSError:
        return 0
    rows = (line.partition(":") for line in lines)
    counters = (numbers.split() for name, _, numbers in rows if name.strip() in interfaces)
    return sum(int(each[_PACKETS]) - int(each[_MULTICAST]) for each in counters)
