"""Explains why this node announces Services to no BGP peer, for the speaker's status document.

A reason is a `NotRouted`, which concerns only BGP, or an `Obstacle`, such as an address in no pool.  Each
comes with a remedy, the advice that the `crier` command prints.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from crier.documents.obstacles import Fix, describe_obstacle
from crier.documents.speaker_documents import HinderedServices
from crier.election.candidates import NodeExclusion
from crier.election.reasons import Obstacle
from speaker.controlplane.bgp.service_routes import NotRouted, RouteDecision

_REMEDIES: Final[dict[Obstacle | NotRouted, Fix | NodeExclusion]] = {
    # No BGPAdvertisement of its pool selects the Service: create one.
    NotRouted.NO_ADVERTISEMENT: Fix.ROUTE,
    NotRouted.NO_ENDPOINT: Fix.START_PODS,
    # No BGPAdvertisement selects this node: correct its selectors.
    NotRouted.NOT_SELECTED: Fix.ROUTE_FROM_NODES,
    # No BGPPeer selects this node: create one, or correct its selectors.
    NotRouted.NO_PEER: Fix.PEER_WITH_NODES,
    # The BGPAdvertisements name no BGPPeer of this node: correct their `peers`.
    NotRouted.OTHER_PEERS: Fix.ROUTE_TO_PEERS,
    # No BGPPeer of this node takes routes of the Service's IP version: enable both versions, or add a peer.
    NotRouted.OTHER_FAMILY: Fix.PEER_WITH_FAMILY,
    # The BGPAdvertisements name communities that are not defined.
    NotRouted.WAITING: Fix.DEFINE_COMMUNITIES,
    # The node has the condition NetworkUnavailable: repair its pod network.
    NotRouted.NETWORK_UNAVAILABLE: NodeExclusion.NETWORK_UNAVAILABLE,
    # The node has the label that excludes it from load balancers: remove the label.
    NotRouted.EXCLUDED: NodeExclusion.EXCLUDED,
}
"""The key of the remedy for each reason.  A `Fix` is a text of advice.  A `NodeExclusion` is the same fault
in layer 2, whose remedy also fits here.  A reason that is not listed is its own key.
"""


def find_unrouted(decisions: Iterable[RouteDecision], node: str) -> tuple[HinderedServices, ...]:
    """Group the Services that this node does not announce by their root cause, and add the remedies.

    `root_cause` is None if this node announces the Service, or if only other nodes can know the cause.
    """
    services: dict[Obstacle | NotRouted, list[str]] = {}
    for decision in decisions:
        if decision.root_cause is not None:
            services.setdefault(decision.root_cause, []).append(decision.service)
    # `describe_obstacle` looks the remedy up by its key, and fills in the node's name.  It returns a
    # `HinderedServices` with the reason's text and the remedy, but without Services.
    return tuple(
        replace(describe_obstacle(root.text, _REMEDIES.get(root, root), node), services=tuple(keys))
        for root, keys in services.items()
    )
