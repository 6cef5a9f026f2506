"""Finds *substitutes*: other nodes that announce a Service by BGP while this node's kube-proxy is broken.

This node withdraws its route only if there is a substitute.  Its test of kube-proxy may be wrong, and without
any route the Service is certainly down.  Does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from crier.election.candidates import ServiceOptions
from crier.kube.model.addresses import Address
from crier.kube.model.bfdprofile import read_bfd_profiles
from crier.kube.model.bgpadvertisement import BgpAdvertisement, read_bgp_advertisements
from crier.kube.model.bgppeer import BgpPeer, RouterKey, read_bgp_peers
from crier.kube.model.community import read_communities
from crier.kube.model.node import Node
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from speaker.controlplane.bgp.config import BgpObjects


@dataclass(frozen=True, slots=True)
class Substitutes:
    """Some other nodes, with the peers and advertisements that decide what they announce."""

    nodes: tuple[Node, ...] = ()
    peers: tuple[BgpPeer, ...] = ()
    advertisements: tuple[BgpAdvertisement, ...] = ()
    _announcing: dict[tuple[str, int, RouterKey | None], frozenset[str]] = field(
        default_factory=dict, compare=False
    )
    """The nodes that use a BGPAdvertisement, by its name, the IP version and the router."""

    @classmethod
    def read(cls, nodes: Iterable[Node], objects: BgpObjects, options: ServiceOptions) -> Substitutes:
        """Parse all BGP objects anew, because this node's configuration has only those that select it."""
        usable = tuple(node for node in nodes if _may_announce(node, options))
        if not usable:
            return cls()
        # Each reader returns the valid objects and the errors; those are reported elsewhere.  None: do not
        # look up the passwords.
        peers, _ = read_bgp_peers(objects.peers, read_bfd_profiles(objects.profiles)[0], None)
        ads, _ = read_bgp_advertisements(objects.advertisements, read_communities(objects.communities)[0])
        return cls(
            usable,
            tuple(peers),
            # `unknown`: communities that are not defined.
            tuple(ad for ad in ads if not ad.unknown),
        )

    def any_announces(
        self,
        service: Service,
        addresses: Iterable[Address],
        pool: Pool,
        only_on: AbstractSet[str] | None,
        router: RouterKey | None = None,
    ) -> bool:
        """Return whether each address of a Service is announced by some substitute, to `router` or to any.

        `only_on`: the nodes with endpoints if externalTrafficPolicy is Local, otherwise None.
        """
        ads = [
            ad for ad in self.advertisements if ad.selects_pool(pool) and ad.selects_service(service.labels)
        ]
        for address in addresses:
            groups = (self._find_announcing(ad, address.version, router) for ad in ads)
            if not any(nodes if only_on is None else nodes & only_on for nodes in groups):
                return False
        return True

    def _find_announcing(
        self, ad: BgpAdvertisement, version: int, router: RouterKey | None
    ) -> frozenset[str]:
        """Return the substitutes that the advertisement selects, and that have a peer for it and this IP
        version.
        """
        key = ad.name, version, router
        if key not in self._announcing:
            peers = [
                peer
                for peer in self.peers
                if ad.selects_peer(peer.name) and version in peer.versions and router in (None, peer.router)
            ]
            self._announcing[key] = frozenset(
                node.name
                for node in self.nodes
                if ad.selects_node(node.labels) and any(peer.selects_node(node.labels) for peer in peers)
            )
        return self._announcing[key]


NO_SUBSTITUTES: Final = Substitutes()


def _may_announce(node: Node, options: ServiceOptions) -> bool:
    is_excluded = node.excluded and not options.ignore_exclude_lb
    return not (is_excluded or node.network_unavailable or node.drained)
