"""Keeps new connections away from a node until its kube-proxy serves the Service.

An endpoint that becomes ready appears in the API some time before kube-proxy uses it, up to a second and
more. With externalTrafficPolicy Local, kube-proxy says on `healthCheckNodePort` whether it does.  Does no
I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from speaker.features.persistence.plan import Place

READY_TIMEOUT: Final = 5.0
"""Seconds after which a place counts as ready without an answer, because a firewall may block the port."""


class NewPlaces:
    """The places whose kube-proxy has not confirmed yet that it serves the Service."""

    def __init__(self) -> None:
        self._known: AbstractSet[Place] | None = None
        self._waiting: dict[Place, float] = {}
        """The places that wait, and the time at which each counts as ready."""

    @property
    def waiting(self) -> frozenset[Place]:
        return frozenset(self._waiting)

    def update(self, places: AbstractSet[Place], now: float) -> None:
        """Apply all places that the API has now.  Those of the first call are older than this speaker."""
        if self._known is not None:
            for place in places - self._known:
                self._waiting[place] = now + READY_TIMEOUT
        self._known = places
        self._waiting = {place: until for place, until in self._waiting.items() if place in places}

    def answered(self, results: Mapping[Place, bool], now: float) -> None:
        """Apply the answers of kube-proxies.  A place without an answer, or with False, waits on."""
        for place, until in tuple(self._waiting.items()):
            if results.get(place) or now >= until:
                del self._waiting[place]
