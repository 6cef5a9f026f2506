"""Detects interfaces that have stopped working: removed, down or without carrier.  Does no I/O.

The speaker tells its peers about such interfaces, so that they take over the VIPs that need them.

For IPv6, an interface also needs a link-local address.  Without one, the node cannot send neighbor messages.

If an interface never existed on this node, the node can still own VIPs for it, as in MetalLB.  An interface
that works again is only used after `SETTLE_TIME`, so that a loose cable does not move VIPs again and again.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final

from speaker.dataplane.l2.links import Interfaces, Link, is_selected
from speaker.dataplane.l2.topology import Reach

SETTLE_TIME: Final = 1.0
"""Seconds that an interface must work before it is used again."""
MAX_KNOWN: Final = 1024
"""Largest number of interface names that are remembered, counted for each IP version.  The oldest removed
interfaces are forgotten first."""
IPV4, IPV6 = 4, 16
"""Lengths of IP addresses in bytes."""


class CarrierMonitor:
    """Tracks since when each interface works, so that a flapping link moves VIPs only once."""

    def __init__(self) -> None:
        self._works_since: dict[tuple[str, int], float | None] = {}
        """The time since which each interface works, by its name and the length of the IP addresses; None
        while it does not work."""
        self._reaches: dict[str, Reach] = {}
        """Where each interface leads, by its name: to a LAN, through a tunnel, or only to pods."""
        self._updated_at = 0.0

    def update(self, links: Iterable[Link], now: float) -> None:
        """Apply the newest state.  `links`: the interfaces that exist and can be used for VIPs."""
        usable: dict[tuple[str, int], bool] = {}
        for link in links:
            # `arp` and `ndp` say whether the interface supports that protocol.
            usable[link.name, IPV4] = link.carrier and link.arp
            usable[link.name, IPV6] = link.carrier and link.ndp
            self._reaches[link.name] = link.reach
        for key in self._works_since.keys() - usable.keys():
            self._works_since[key] = None
        for key, works in usable.items():
            self._note(key, now, works=works)
        self._forget_removed(usable.keys())
        self._updated_at = now

    def _note(self, key: tuple[str, int], now: float, *, works: bool) -> None:
        """Note whether an interface that exists works for one IP version."""
        if not works:
            self._works_since[key] = None
        elif key not in self._works_since:
            # It is new, so no VIP was moved away from it.  Use it at once.
            self._works_since[key] = now - SETTLE_TIME
        elif self._works_since[key] is None:
            self._works_since[key] = now

    def _forget_removed(self, existing: Container[tuple[str, int]]) -> None:
        """Forget the oldest removed interfaces if there are too many.  Each new pod brings another name."""
        excess = len(self._works_since) - MAX_KNOWN
        for key in [key for key in self._works_since if key not in existing][: max(0, excess)]:
            del self._works_since[key]
            if not any((key[0], size) in self._works_since for size in (IPV4, IPV6)):
                del self._reaches[key[0]]

    def is_usable(self, name: str, now: float, size: int = IPV4) -> bool:
        """Return whether an interface works, and has worked for `SETTLE_TIME` if it had failed.

        `size`: length of the IP addresses.
        """
        since = self._works_since.get((name, size))
        return since is not None and now >= since + SETTLE_TIME

    def have_all_failed(self, interfaces: Interfaces, now: float, size: int = IPV4) -> bool:
        """Return whether this node had some of these interfaces and none of them works now.

        `interfaces` None means all, but not those of pods, and tunnels only if nothing else exists.
        Both keep their carrier when the cable is pulled.
        """
        selected = [
            name for name, length in self._works_since if length == size and is_selected(name, interfaces)
        ]
        if interfaces is None:
            cables = [name for name in selected if self._reaches[name] == Reach.LAN]
            selected = cables or [name for name in selected if self._reaches[name] == Reach.TUNNEL]
        return bool(selected) and not any(self.is_usable(name, now, size) for name in selected)

    def next_deadline(self) -> float:
        """Return the time at which the next interface has worked long enough, or infinity.

        The deadline stays until the next `update`, also if it has passed.  Otherwise a busy caller would miss
        it, and the interface would stay out of use.
        """
        waiting = (since + SETTLE_TIME for since in self._works_since.values() if since is not None)
        return min((at for at in waiting if at > self._updated_at), default=float("inf"))
