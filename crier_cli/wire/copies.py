"""Counts a frame once that a capture has seen on several interfaces, and finds the LAN that it belongs to.

`tcpdump -i any` sees a frame on a port, and again on the bond, bridge or VLAN interface above it.  The
uppermost interface stands for the LAN, because one port can carry many VLANs, and SLL2 omits their tags.
Interfaces that see the same frame in any other way are on one LAN.  A VXLAN network counts as an interface.
"""

from __future__ import annotations

import heapq
import itertools
from collections import deque
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from crier_cli.wire.dissect import Sighting
from crier_cli.wire.frames import NeighborFrame

COPY_WINDOW: Final = 0.002
"""Seconds within which all copies of a frame appear."""
MAX_WAITING: Final = 32
"""Limit for the frames that wait for copies, and for the copies of one frame."""
MAX_REORDERED: Final = 10_000
"""Frames that are sorted by time.  Wireshark writes those of several interfaces in batches."""
MAX_INTERFACES: Final = 10_000


class Lan(Struct, frozen=True, gc=False):
    """A broadcast domain: VLAN tags, or else the number of an interface or a VXLAN network."""

    vlans: tuple[int, ...] = ()
    interface: int | None = None
    vni: int | None = None


class CopyFilter:
    """Holds each frame back until no further copy can come."""

    def __init__(self) -> None:
        self._by_time: list[tuple[float, int, Sighting]] = []
        self._numbers = itertools.count()
        self._waiting: deque[list[Sighting]] = deque()
        self._lan_of_interface: dict[Lan, Lan] = {}

    def add(self, sighting: Sighting) -> Iterator[tuple[Lan, NeighborFrame]]:
        """Take the capture's next frame, and yield the earlier frames whose wait is over."""
        heapq.heappush(self._by_time, (sighting.frame.at, next(self._numbers), sighting))
        if len(self._by_time) > MAX_REORDERED:
            yield from self._take_oldest()

    def _take_oldest(self) -> Iterator[tuple[Lan, NeighborFrame]]:
        _, _, sighting = heapq.heappop(self._by_time)
        waiting = self._waiting
        while waiting and (
            len(waiting) >= MAX_WAITING or abs(sighting.frame.at - waiting[0][0].frame.at) > COPY_WINDOW
        ):
            yield self._merge(waiting.popleft())
        for copies in reversed(waiting):
            if copies[0].message == sighting.message and all(_can_be_copy(sighting, each) for each in copies):
                if len(copies) < MAX_WAITING:
                    copies.append(sighting)
                return
        waiting.append([sighting])

    def flush(self) -> Iterator[tuple[Lan, NeighborFrame]]:
        """Yield the frames that still wait, at the end of the capture."""
        while self._by_time:
            yield from self._take_oldest()
        while self._waiting:
            yield self._merge(self._waiting.popleft())

    def _merge(self, copies: list[Sighting]) -> tuple[Lan, NeighborFrame]:
        most_tagged = max(copies, key=lambda copy: len(copy.frame.vlans))
        frame = most_tagged.frame
        if frame.vlans:
            return Lan(frame.vlans, vni=most_tagged.vni), frame
        interfaces = [Lan(interface=copy.interface, vni=copy.vni) for copy in copies]
        directions = {copy.direction for copy in copies}
        if directions == {"in"}:
            interfaces = interfaces[-1:]
        elif directions == {"out"}:
            interfaces = interfaces[:1]
        known = self._lan_of_interface
        lan = next((known[each] for each in interfaces if each in known), interfaces[0])
        if len(known) < MAX_INTERFACES:
            known.update(dict.fromkeys(interfaces, lan))
        return lan, frame


def _can_be_copy(one: Sighting, other: Sighting) -> bool:
    """Return whether two equal messages can be one frame.  On its way up, a frame loses its outer tags."""
    if one.vni is not None and other.vni is not None:
        return (one.vni, one.frame.vlans) == (other.vni, other.frame.vlans)  # a copy for each remote VTEP
    if one.interface is not None and (one.interface, one.direction) == (other.interface, other.direction):
        return one.frame.vlans == other.frame.vlans  # from a mirror port, or merged captures
    inner_tags_first = zip(reversed(one.frame.vlans), reversed(other.frame.vlans), strict=False)
    return all(tag == other_tag for tag, other_tag in inner_tags_first)
