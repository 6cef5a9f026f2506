"""Tracks which Services this node announces by BGP, and reports each change once.

As in MetalLB, a Service counts as announced if nothing prevents this node from announcing it, even if no
session with a router is established.
"""

from __future__ import annotations

from collections.abc import Mapping

from crier.election.cluster_state import addresses
from crier.kube.model.service import Service
from speaker.controlplane.bgp.routes import RouteDecision, Routes
from speaker.controlplane.l2.announced_services import Assigned, Withdrawn


class AnnouncedByBgp:
    """The Services that this node announces by BGP."""

    def __init__(self) -> None:
        self.announced: dict[str, tuple[str, ...]] = {}
        """The addresses of each announced Service, by the `namespace/name` of the Service."""
        self._last: Mapping[str, RouteDecision] = {}

    def update(self, routes: Routes, services: Mapping[str, Service]) -> list[Assigned | Withdrawn]:
        """Return which Services this node has started or stopped announcing since the last call."""
        decisions = routes.decisions
        if decisions is self._last:
            return []
        changed = sorted(
            [key for key, decision in decisions.items() if self._last.get(key) is not decision]
            + [key for key in self._last if key not in decisions]
        )
        self._last = decisions
        return [
            change for key in changed for change in self._compare(key, decisions.get(key), services.get(key))
        ]

    def _compare(
        self, key: str, decision: RouteDecision | None, service: Service | None
    ) -> list[Assigned | Withdrawn]:
        was = self.announced.get(key)
        now = None
        if decision is not None and decision.objection is None and service is not None:
            now = tuple(dict.fromkeys(str(ip) for ip in addresses(service) or ()))
        if was == now:
            return []
        changes: list[Assigned | Withdrawn] = []
        if was is not None:
            changes.append(Withdrawn(key, was, *_reason(decision)))
            del self.announced[key]
        if now is not None:
            changes.append(Assigned(key, now))
            self.announced[key] = now
        return changes


def _reason(decision: RouteDecision | None) -> tuple[str, str]:
    if decision is None:
        return "serviceDeleted", "it was deleted, or has another loadBalancerClass now"
    if decision.objection is None:
        return "loadBalancerIPChanged", "its addresses changed"
    return decision.objection.reason, decision.objection.text
