"""Keeps `--balance` from sending new connections to a node until its kube-proxy serves the Service.

With `--balance`, the node that has a VIP forwards new connections to other nodes.  An endpoint that becomes
ready appears in the API before kube-proxy uses it, by a second or more.  With externalTrafficPolicy Local,
kube-proxy says on `healthCheckNodePort` whether it does, and `balancer.py` polls that port.

In this module, an *endpoint* is a `ServiceOnNode`: all endpoints of one Service on one node.  Does no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from speaker.features.persistence.plan import ServiceOnNode

READY_TIMEOUT: Final = 5.0
"""Seconds after which an endpoint counts as ready without a response.  A firewall may block the port."""


class NewEndpoints:
    """The new endpoints that their node's kube-proxy has not confirmed yet."""

    def __init__(self) -> None:
        self._known: AbstractSet[ServiceOnNode] | None = None
        """All endpoints at the last `update`; None before the first."""
        self._waiting: dict[ServiceOnNode, float] = {}
        """The time at which each unconfirmed endpoint counts as ready anyway."""

    @property
    def waiting(self) -> frozenset[ServiceOnNode]:
        return frozenset(self._waiting)

    def update(self, endpoints: AbstractSet[ServiceOnNode], now: float) -> None:
        """Apply all endpoints that the API has now.  Those of the first call do not count as new."""
        if self._known is not None:
            for endpoint in endpoints - self._known:
                self._waiting[endpoint] = now + READY_TIMEOUT
        self._known = endpoints
        self._waiting = {
            endpoint: until for endpoint, until in self._waiting.items() if endpoint in endpoints
        }

    def handle_health_checks(self, results: Mapping[ServiceOnNode, bool], now: float) -> None:
        """Apply the results of health checks.  An endpoint without a result, or with False, keeps waiting."""
        for endpoint, until in tuple(self._waiting.items()):
            if results.get(endpoint) or now >= until:
                del self._waiting[endpoint]
