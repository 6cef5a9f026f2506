"""Tracks which Services this node announces by BGP, so that `BgpController` logs each change once.

A Service counts as announced if the plan has a route to it for some peer.  Its Kubernetes Event is written
only when an established session carries this route.

The *plan* (`Routes`) has a `RouteDecision` for each Service: the peers that get its routes, or the reason why
none does.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from crier.election.cluster_state import parse_status_addresses
from crier.kube.model.service import Service
from crier.ops.dicts import find_changed_keys
from speaker.controlplane.bgp.backend import SessionView
from speaker.controlplane.bgp.routes import Routes
from speaker.controlplane.bgp.service_routes import NotRouted, RouteDecision
from speaker.controlplane.l2.announced_services import Assigned, Withdrawn


class AnnouncedByBgp:
    """The Services that this node announces by BGP."""

    def __init__(self) -> None:
        self.announced: dict[str, tuple[str, ...]] = {}
        """The addresses of each announced Service, by the `namespace/name` of the Service."""
        self._decisions: Mapping[str, RouteDecision] = {}
        """The decisions of the last `update`.  An unchanged decision stays the same object."""
        self._unsent: dict[str, Service] = {}
        """The announced Services whose routes no session has carried yet."""

    def update(self, routes: Routes, services: Mapping[str, Service]) -> list[Assigned | Withdrawn]:
        """Return which Services this node has started or stopped announcing since the last call."""
        decisions = routes.decisions
        changed = sorted(find_changed_keys(self._decisions, decisions))
        self._decisions = decisions
        return [
            change for key in changed for change in self._compare(key, decisions.get(key), services.get(key))
        ]

    def take_sent(self, sessions: Iterable[SessionView]) -> list[Service]:
        """Return the Services whose routes a session carries for the first time."""
        established = {
            each.peer: each
            for each in sessions
            if each.state == "Established" and (each.sent or not each.withheld)
        }
        sent = [key for key in self._unsent if self._is_carried(key, established)] if established else []
        return [self._unsent.pop(key) for key in sent]

    def _is_carried(self, key: str, established: Mapping[str, SessionView]) -> bool:
        """Return whether an established session with one of the Service's peers carries one of its IP
        versions.

        `withheld` has the IP versions whose routes a session cannot send.
        """
        versions = {6 if ":" in address else 4 for address in self.announced[key]}
        return any(
            peer in established and versions.difference(established[peer].withheld)
            for peer in self._decisions[key].peers
        )

    def _compare(
        self, key: str, decision: RouteDecision | None, service: Service | None
    ) -> list[Assigned | Withdrawn]:
        """Store a Service's new state, and return the changes.  New addresses cause a withdrawal and an
        assignment.
        """
        before = self.announced.get(key)
        after = None
        if decision is not None and decision.peers and service is not None:
            after = tuple(dict.fromkeys(str(ip) for ip in parse_status_addresses(service) or ()))
        if before == after:
            return []
        changes: list[Assigned | Withdrawn] = []
        if before is not None:
            changes.append(Withdrawn(key, before, *_reason(decision)))
            del self.announced[key]
            self._unsent.pop(key, None)
        if after is not None and service is not None:
            changes.append(Assigned(key, after))
            self.announced[key] = after
            self._unsent[key] = service
        return changes


def _reason(decision: RouteDecision | None) -> tuple[str, str]:
    """Return MetalLB's reason for a withdrawal, and its explanation."""
    if decision is None:
        return "serviceDeleted", "it was deleted, or has another loadBalancerClass now"
    if decision.peers:
        return "loadBalancerIPChanged", "its addresses changed"
    # `objection` is why this node must not announce the Service.  It is None if only a BGP peer is missing.
    # `root_cause` may then say why.
    objection = decision.objection or decision.root_cause or NotRouted.NO_PEER
    return objection.reason, objection.text
