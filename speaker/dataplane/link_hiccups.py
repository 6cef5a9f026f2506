"""Holds back the news that an interface of this node has failed, while that may be a hiccup.  Does no I/O.

The news makes other nodes take all of this node's VIPs at once.  So it waits in two cases:

- They would wait for a silent node, too (`peers/takeover_wait.py`).  Then this node keeps its VIPs.
- Gossip has lost its link, too.  The peers then deal with the silence, and the news would arrive only after
  the hiccup.  This node gives up the VIPs that they take, so that it does not announce them at its return.

A *network ID* identifies the LAN of a VIP.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from math import inf

from speaker.dataplane.l2.carrier import SETTLE_TIME
from speaker.dataplane.peers.takeover_wait import Hiccup, HiccupClock, TakeoverWait


class LinkHiccups:
    """Remembers the networks in which this node has just lost its interface."""

    def __init__(self, wait: TakeoverWait, list_successors: Callable[[], AbstractSet[str]]) -> None:
        """`list_successors` returns the nodes that would take this node's VIPs."""
        self._wait, self._list_successors = wait, list_successors
        self._clocks: dict[int, HiccupClock] = {}
        """One for each network that has ever worked.  Any other gets no wait."""
        self._hiccups: dict[int, Hiccup] = {}

    @property
    def due_at(self) -> float:
        """The time at which `select_lasting` has a new result."""
        return min((each.until for each in self._hiccups.values()), default=inf)

    @property
    def given_up(self) -> frozenset[int]:
        """The networks in a hiccup on which this node keeps only the VIPs that no peer can serve."""
        return frozenset(network for network, each in self._hiccups.items() if not each.takeover_waits)

    def select_lasting(
        self, network_ids: AbstractSet[int], failed: AbstractSet[int], now: float, *, has_gossip_link: bool
    ) -> AbstractSet[int]:
        """Return the `failed` networks to report.  A link that is back counts as failed until it settles."""
        self._clocks = {network: each for network, each in self._clocks.items() if network in network_ids}
        for network in network_ids - failed:
            self._clocks.setdefault(network, HiccupClock(self._wait.seconds)).stop(now - SETTLE_TIME)
        newly_failed = [each for each in self._clocks.keys() & failed if not self._clocks[each].is_running]
        if newly_failed and self._wait.is_enabled:
            self._begin_hiccups(newly_failed, now, has_gossip_link=has_gossip_link)
        self._hiccups = {
            network: each for network, each in self._hiccups.items() if network in failed and now < each.until
        }
        return failed - self._hiccups.keys()

    def _begin_hiccups(self, networks: list[int], now: float, *, has_gossip_link: bool) -> None:
        takeover_waits = bool(self._wait.select_awaited(self._list_successors()))
        for network in networks:
            clock = self._clocks[network]
            clock.start(now)
            if takeover_waits or not has_gossip_link:
                self._hiccups[network] = Hiccup(clock.find_deadline(now) + SETTLE_TIME, takeover_waits)
