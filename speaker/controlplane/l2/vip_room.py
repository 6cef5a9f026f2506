"""Ensures that the VIPs of all Services fit into one message to the data plane.

The control plane sends all VIPs to the data plane in one message of at most `MAX_FRAME` bytes.  Usually they
take a small part of it.  If one namespace has so many VIPs that they do not fit, the layer 2 planner leaves
out only Services of this namespace.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from speaker.ipc.messages import MAX_FRAME, GroupedVip

ROOM: Final = MAX_FRAME - 4 * 1024 * 1024
"""Bytes for the VIPs in one message.  The rest is for the lists of nodes that VIPs share, and for BFD."""
_OVERHEAD: Final = 32
"""Bytes of an encoded VIP in addition to its texts."""
_DOUBT_OVERHEAD: Final = 48
_HEAD: Final = 3
"""Bytes in front of each text."""


class MessageBudget:
    """Tracks the encoded size of each Service's VIPs, and finds the Services that exceed the limit."""

    def __init__(self) -> None:
        self._total = 0
        self._sizes: dict[str, tuple[int, str]] = {}
        """The size of each Service's VIPs, and the time at which the Service was created."""

    def put(self, service: str, vips: Iterable[GroupedVip], created: str = "") -> None:
        """Replace the VIPs of a Service.

        `service` is `namespace/name`, and `created` its creation timestamp.  Without VIPs, the Service is
        forgotten.
        """
        self._total -= self._sizes.pop(service, (0, ""))[0]
        if size := sum(map(size_of, vips)):
            self._sizes[service] = size, created
            self._total += size

    def find_excess(self) -> list[str]:
        """Return the Services to leave out, so that the others fit.

        They belong to the namespaces that need the most room.  The largest Services of a namespace are left
        out first, and of equal ones the newest.
        """
        if self._total <= ROOM:
            return []
        namespaces: defaultdict[str, list[tuple[int, str, str]]] = defaultdict(list)
        for service, (size, created) in self._sizes.items():
            namespaces[service.partition("/")[0]].append((size, created, service))
        needed = {name: sum(size for size, _, _ in services) for name, services in namespaces.items()}
        share = _find_share(needed.values(), ROOM)
        excess: list[str] = []
        for name, services in namespaces.items():
            services.sort()
            while needed[name] > share:
                size, _, service = services.pop()
                needed[name] -= size
                excess.append(service)
        return excess


def _find_share(needed: Iterable[int], room: int) -> int:
    """Return the most bytes that one namespace may have, so that all fit into `room` (max-min fairness).

    `needed`: the bytes that each namespace needs.  What some do not need is divided among the rest.
    """
    ordered = sorted(needed)
    for index, size in enumerate(ordered):
        share = room // (len(ordered) - index)
        if size > share:
            return share
        room -= size
    return max(ordered, default=0)


def size_of(vip: GroupedVip) -> int:
    """Return the largest size of an encoded VIP, in bytes."""
    # All its strings: two addresses, and the names of Services and nodes.
    nodes = (vip.placed_on, vip.only_pod_node, *(vip.only_on or ()), *vip.not_on)
    texts = (vip.address, vip.hashed, *vip.services, *nodes)
    doubts = sum(_DOUBT_OVERHEAD + len(doubt.name) for doubt in vip.doubts)
    return _OVERHEAD + sum(map(len, texts)) + _HEAD * len(texts) + doubts
