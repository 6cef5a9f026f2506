"""Validates the BGPPeers, BGPAdvertisements, BFDProfiles and Communities of this node.  Does no I/O.

`BgpController` passes the objects to `ActiveBgpConfig.update` after each change.  A mistake in an object
affects this object alone, and its last valid version stays in use.

An object may also refer to one that does not exist yet.  The parsers note that in these fields:

- `BgpPeer.waiting`: an error text for each missing BFDProfile or Secret.
- `BgpPeer.blocked`: the password is missing.  The peer gets no session until its Secret exists.
- `BgpAdvertisement.unknown`: the names of communities that no Community object defines.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec import Struct

from crier.kube import resources
from crier.kube.model.bfdprofile import BfdProfileObject, read_bfd_profiles
from crier.kube.model.bgpadvertisement import (
    BgpAdvertisement,
    BgpAdvertisementObject,
    attach_bgp_advertisements,
    read_bgp_advertisements,
)
from crier.kube.model.bgppeer import BgpPeer, BgpPeerObject, read_bgp_peers
from crier.kube.model.community import CommunityObject, read_communities
from crier.kube.model.errors import Problem, oldest_spec_first
from crier.kube.model.node import Node
from crier.kube.model.pool import Pool
from crier.kube.model.secret import Secret
from crier.kube.model.selector import any_matches, parse_selectors
from crier.policy.last_valid import PreviousVersions

PEER = resources.BGP_PEERS.kind
ADVERTISEMENT = resources.BGP_ADVERTISEMENTS.kind
PROFILE = resources.BFD_PROFILES.kind
COMMUNITY = resources.COMMUNITIES.kind
_EXPLANATION: Final = re.compile(": (there is no|until it exists,) [^\n]*$")
"""The end that Crier adds to MetalLB's error texts in `BgpPeer.waiting`."""


@dataclass(frozen=True, slots=True)
class Fault:
    """One error in one object."""

    kind: str
    name: str
    text: str
    """Contains the name of the object and the field."""
    metallb: str = field(default="", compare=False)
    """MetalLB's text for the same error, because tools compare it; "" if MetalLB has none."""


@dataclass(frozen=True, slots=True)
class BgpObjects:
    """The BGP objects as they are in the API."""

    peers: tuple[BgpPeerObject, ...] = ()
    advertisements: tuple[BgpAdvertisementObject, ...] = ()
    profiles: tuple[BfdProfileObject, ...] = ()
    communities: tuple[CommunityObject, ...] = ()
    secrets: Mapping[str, Secret] | None = field(default_factory=dict)
    """The Secrets with the passwords of peers, by `namespace/name`.  None if FRR-K8s reads them itself."""


class BgpConfiguration(Struct, frozen=True, eq=False):
    """The valid BGP configuration of one node.  `==` is only true for the same object."""

    peers: tuple[BgpPeer, ...]
    ads_by_pool: Mapping[str, tuple[BgpAdvertisement, ...]]
    """The advertisements that select each pool, by the pool's name."""
    waiting: tuple[Fault, ...] = ()
    """Errors that leave an object valid: references to missing objects, and BFD echo mode with IPv6."""

    @classmethod
    def read(
        cls, objects: BgpObjects, pools: Iterable[Pool], node: Node
    ) -> tuple[BgpConfiguration, tuple[Fault, ...]]:
        """Return the configuration of `node` without what is invalid, and all errors.

        Omits errors in objects that select only other nodes.
        """
        faults: list[Fault] = []

        def collect_faults[T](kind: str, result: tuple[T, Iterable[Problem]]) -> T:
            value, problems = result
            faults.extend(Fault(kind, problem.name, str(problem)) for problem in problems)
            return value

        pools = tuple(pools)
        aliases = collect_faults(COMMUNITY, read_communities(objects.communities))
        profiles = collect_faults(PROFILE, read_bfd_profiles(objects.profiles))
        own_peers = [each for each in objects.peers if selects_or_invalid(each, node)]
        peers = collect_faults(PEER, read_bgp_peers(own_peers, profiles, objects.secrets))
        faults += _find_duplicate_faults(peers)
        own_ads = [each for each in objects.advertisements if selects_or_invalid(each, node)]
        ads = collect_faults(ADVERTISEMENT, read_bgp_advertisements(own_ads, aliases))
        labels = {node.name: node.labels}
        # This drops an advertisement that contradicts an older one of the same pool, and reports it.
        attached = collect_faults(ADVERTISEMENT, attach_bgp_advertisements(ads, pools, labels))
        waiting = (*_echo_over_ipv6(peers, attached, pools), *_missing_references(peers, ads))
        return cls(peers, attached, waiting), tuple(faults)

    @property
    def is_empty(self) -> bool:
        """True if this node does not use BGP: it has neither a valid peer nor an advertisement for a pool."""
        return not self.peers and not any(self.ads_by_pool.values())

    def peers_of(self, node: Node) -> tuple[BgpPeer, ...]:
        """Return the peers with which the node has sessions now.

        A router accepts only one session from an address.  If several peers would have the same session, only
        the one that has not changed for the longest time is returned.

        Peers that lack their password are left out.
        """
        wanted = tuple(peer for peer in self.peers if peer.selects_node(node.labels) and not peer.blocked)
        duplicates = {peer.name for peer, _ in _duplicate_sessions(wanted)}
        return tuple(peer for peer in wanted if peer.name not in duplicates)

    def keep_complete_objects(self, last: BgpConfiguration | None) -> BgpConfiguration:
        """Return a copy that does not depend on missing objects, as far as possible.

        Each object that refers to a missing one (such as a BFDProfile or Secret) is replaced by its complete
        version from `last`, if there is one.
        """
        if last is None or not self.waiting:
            return self
        complete_peers = {peer.name: peer for peer in last.peers if not peer.waiting}
        complete_ads = {
            (pool, ad.name): ad
            for pool, pool_ads in last.ads_by_pool.items()
            for ad in pool_ads
            if not ad.unknown
        }
        return BgpConfiguration(
            tuple(complete_peers.get(peer.name, peer) if peer.waiting else peer for peer in self.peers),
            {
                pool: tuple(complete_ads.get((pool, ad.name), ad) if ad.unknown else ad for ad in pool_ads)
                for pool, pool_ads in self.ads_by_pool.items()
            },
            self.waiting,
        )


def _missing_references(peers: Sequence[BgpPeer], ads: Sequence[BgpAdvertisement]) -> list[Fault]:
    waiting = [
        Fault(PEER, peer.name, text, _EXPLANATION.sub("", text)) for peer in peers for text in peer.waiting
    ]
    waiting += [
        Fault(
            ADVERTISEMENT,
            ad.name,
            f'invalid community format: {name}\ninvalid community "{name}" in BGP advertisement {ad.name}: '
            f"there is no community {name!r}",
            f'invalid community format: {name}\ninvalid community "{name}" in BGP advertisement',
        )
        for ad in ads
        for name in ad.unknown
    ]
    return waiting


def _find_duplicate_faults(peers: Iterable[BgpPeer]) -> Iterator[Fault]:
    """Yield an error for each peer that would have the same session as another one."""
    for peer, first in _duplicate_sessions(peers):
        name = "peerAddress" if peer.address else "interface"
        where = peer.address or peer.interface
        why = f"{first.name} has the session with {where} from this node already"
        yield Fault(
            PEER,
            peer.name,
            f"{peer.name}: spec.{name}: {why}",
            f"peer {where} already exists, FRR mode doesn't support duplicate BGPPeers selecting the same "
            "node",
        )


def password_secrets(peers: Iterable[BgpPeerObject], node: Node) -> frozenset[str]:
    """Return the names of the Secrets that this node's BGPPeers refer to."""
    return frozenset(
        peer.spec.password_secret.name
        for peer in peers
        if peer.spec.password_secret and selects_or_invalid(peer, node)
    )


def _duplicate_sessions(peers: Iterable[BgpPeer]) -> list[tuple[BgpPeer, BgpPeer]]:
    """Return each peer that would have the same session as an earlier peer, together with that peer."""
    oldest_by_session: dict[object, BgpPeer] = {}
    duplicates: list[tuple[BgpPeer, BgpPeer]] = []
    for peer in sorted(peers, key=oldest_spec_first):
        session_key = (peer.address, peer.interface, peer.port, peer.vrf, peer.source)
        first = oldest_by_session.setdefault(session_key, peer)
        if first is not peer:
            duplicates.append((peer, first))
    return duplicates


def selects_or_invalid(source: BgpPeerObject | BgpAdvertisementObject, node: Node) -> bool:
    """Return whether the nodeSelectors match the node or are invalid.  All nodes report invalid ones."""
    faults: list[str] = []
    parsed = parse_selectors(source.spec.node_selectors, "", faults)
    return bool(faults) or any_matches(parsed, node.labels)


def _echo_over_ipv6(
    peers: Sequence[BgpPeer], attached: Mapping[str, Sequence[BgpAdvertisement]], pools: Iterable[Pool]
) -> list[Fault]:
    """Return errors for echo mode with IPv6 pools, which MetalLB does not allow.  The sessions still run."""
    ipv6_pools = {pool.name for pool in pools if any(network.version == 6 for network in pool.networks)}
    return [
        Fault(
            PEER,
            peer.name,
            f"{peer.name}: spec.bfdProfile: pool {pool!r} has IPv6 addresses, {peer.bfd.name!r} echoMode",
        )
        for peer in peers
        if peer.bfd is not None and peer.bfd.echo_mode
        for pool, ads in sorted(attached.items())
        if pool in ipv6_pools and any(ad.selects_peer(peer.name) for ad in ads)
    ]


class ActiveBgpConfig:
    """Keeps the configuration in use, and the errors of the newest objects.

    An object with errors stays in use in its last valid version.  Without such a version, it is left out.
    """

    def __init__(self) -> None:
        self.active: BgpConfiguration | None = None
        self.faults: tuple[Fault, ...] = ()
        """The errors of the newest objects, then their missing references and conflicts."""
        self.why_unusable = ""
        """The errors of the BGPPeers or BGPAdvertisements, if no usable object of that kind remains."""
        self._peers = PreviousVersions[BgpPeerObject]()
        self._ads = PreviousVersions[BgpAdvertisementObject]()
        self._profiles = PreviousVersions[BfdProfileObject]()
        self._communities = PreviousVersions[CommunityObject]()
        self._last_input: object = None
        """The arguments of the last `update`, to skip the work if they are equal."""

    def update(
        self, objects: BgpObjects, pools: Iterable[Pool], node: Node, undecoded: Iterable[Fault] = ()
    ) -> None:
        """Use the newest objects, as far as they are valid.

        `undecoded`: the errors of objects that could not be decoded.
        """
        pools, node, undecoded = tuple(pools), node.without_scheduling(), tuple(undecoded)
        newest = (objects, pools, node, undecoded)
        if self._last_input == newest:
            return
        self._last_input = newest
        configuration, faults = BgpConfiguration.read(objects, pools, node)
        chosen = self._choose_versions(objects, faults)
        if chosen != objects:
            configuration, _ = BgpConfiguration.read(chosen, pools, node)
        self.faults = (*undecoded, *faults, *configuration.waiting)
        self.active = configuration.keep_complete_objects(self.active)
        has_usable = {PEER: self.active.peers_of(node), ADVERTISEMENT: any(self.active.ads_by_pool.values())}
        missing_kinds = [kind for kind, usable in has_usable.items() if not usable]
        self.why_unusable = "; ".join(fault.text for fault in self.faults if fault.kind in missing_kinds)

    def _choose_versions(self, newest: BgpObjects, faults: Iterable[Fault]) -> BgpObjects:
        """Return the objects to use: the previous version of those with errors, if there is one."""
        names: dict[str, set[str]] = {PEER: set(), ADVERTISEMENT: set(), PROFILE: set(), COMMUNITY: set()}
        for fault in faults:
            names[fault.kind].add(fault.name)
        return BgpObjects(
            self._peers.choose(newest.peers, names[PEER]),
            self._ads.choose(newest.advertisements, names[ADVERTISEMENT]),
            self._profiles.choose(newest.profiles, names[PROFILE]),
            self._communities.choose(newest.communities, names[COMMUNITY]),
            newest.secrets,
        )
