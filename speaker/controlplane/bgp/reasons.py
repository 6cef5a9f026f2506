"""Explains why this node announces Services to no BGP peer, for the speaker's status document.

A reason is a `NotRouted`, which concerns only BGP, or an `Obstacle`, such as an address in no pool.  Each
comes with a remedy, the advice that the `crier` command prints.  `Fix` and `NodeExclusion` name these texts.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from crier.diagnosis.obstacles import Fix, describe_obstacle
from crier.election.candidates import NodeExclusion
from crier.election.reasons import Obstacle
from crier.inspect.speaker_documents import HinderedServices
from speaker.controlplane.bgp.routes import NotRouted, RouteDecision

_REMEDIES: Final[dict[Obstacle | NotRouted, Fix | NodeExclusion]] = {
    NotRouted.NO_ADVERTISEMENT: Fix.ROUTE,
    NotRouted.NO_ENDPOINT: Fix.START_PODS,
    NotRouted.NOT_SELECTED: Fix.ROUTE_FROM_NODES,
    NotRouted.NO_PEER: Fix.PEER_WITH_NODES,
    NotRouted.OTHER_PEERS: Fix.ROUTE_TO_PEERS,
    NotRouted.OTHER_FAMILY: Fix.PEER_WITH_FAMILY,
    NotRouted.WAITING: Fix.DEFINE_COMMUNITIES,
    NotRouted.NETWORK_UNAVAILABLE: NodeExclusion.NETWORK_UNAVAILABLE,
    NotRouted.EXCLUDED: NodeExclusion.EXCLUDED,
}
"""The remedy for each reason.  For all other reasons, `describe_obstacle` knows the remedy itself."""


def find_unrouted(decisions: Iterable[RouteDecision], node: str) -> tuple[HinderedServices, ...]:
    """Group the Services that this node does not announce by their root cause, and add the remedies.

    A decision's `root` is None if this node announces the Service, or if only other nodes can know the cause.
    """
    services: dict[Obstacle | NotRouted, list[str]] = {}
    for decision in decisions:
        if decision.root is not None:
            services.setdefault(decision.root, []).append(decision.service)
    return tuple(
        replace(describe_obstacle(root.text, _REMEDIES.get(root, root), node), services=tuple(keys))
        for root, keys in services.items()
    )
