"""Validates the configuration objects that speakers use, and finds references to objects that do not exist.

Each speaker reports the same faults in its own ConfigurationState.  The controller reports them once for the
whole cluster, so that people find all faults in one place.  It also records an Event about the invalid
object.

The results are *findings*: *faults*, for which speakers refuse an object, and warnings.  Each `read_*`
function returns the valid objects and, second, the errors.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, cast

from crier.kube import resources
from crier.kube.model.advertisement import L2AdvertisementObject, read_l2_advertisements
from crier.kube.model.annotations import Kind, find_invalid_values
from crier.kube.model.bfdprofile import BfdProfileObject, read_bfd_profiles
from crier.kube.model.bgpadvertisement import (
    BgpAdvertisementObject,
    attach_bgp_advertisements,
    read_bgp_advertisements,
)
from crier.kube.model.bgppeer import BgpPeerObject, read_bgp_peers
from crier.kube.model.community import CommunityObject, read_communities
from crier.kube.model.errors import CONFIGURATION_ERROR, LIKELY_MISTAKE, Problem, quote
from crier.kube.model.namespace import Namespace
from crier.kube.model.node import Node
from crier.kube.model.pool import Pool, PoolIndex, PoolObject
from crier.kube.model.wire import SpecObject
from crier.kube.resources import Resource
from crier.policy.common_mistakes import explain_misaligned_cidr
from crier.policy.node_addresses import find_node_addresses

UNKNOWN_REFERENCE: Final = "UnknownReference"
"""Reason of a finding about a missing object.  The configuration is still valid, as in MetalLB."""
_KINDS: Final[Mapping[Resource, tuple[str, Callable[[bytes], Any]]]] = {
    resources.IP_ADDRESS_POOLS: ("pools", PoolObject.decode),
    resources.L2_ADVERTISEMENTS: ("l2_advertisements", L2AdvertisementObject.decode),
    resources.BGP_ADVERTISEMENTS: ("bgp_advertisements", BgpAdvertisementObject.decode),
    resources.BGP_PEERS: ("peers", BgpPeerObject.decode),
    resources.BFD_PROFILES: ("profiles", BfdProfileObject.decode),
    resources.COMMUNITIES: ("communities", CommunityObject.decode),
    resources.NODES: ("nodes", Node.decode),
    resources.NAMESPACES: ("namespaces", Namespace.decode),
}
"""Each kind's field in `ConfigObjects`, and its decoder."""
DECODERS: Final = {resource: decode for resource, (_, decode) in _KINDS.items()}


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigObjects:
    """The newest objects in Crier's namespace, the nodes and the namespaces."""

    pools: tuple[PoolObject, ...] = ()
    l2_advertisements: tuple[L2AdvertisementObject, ...] = ()
    bgp_advertisements: tuple[BgpAdvertisementObject, ...] = ()
    peers: tuple[BgpPeerObject, ...] = ()
    profiles: tuple[BfdProfileObject, ...] = ()
    communities: tuple[CommunityObject, ...] = ()
    nodes: tuple[Node, ...] = ()
    namespaces: tuple[Namespace, ...] = ()
    undecoded: Mapping[Resource, Mapping[str, str]] = field(default_factory=dict)
    """The decoding error of each malformed object, by its kind and `namespace/name`."""

    @classmethod
    def of(cls, by_kind: Mapping[Resource, Iterable[Any]], **others: Any) -> ConfigObjects:
        fields: dict[str, Any] = {_KINDS[resource][0]: tuple(each) for resource, each in by_kind.items()}
        return cls(**others | fields)

    def list_kind(self, resource: Resource) -> tuple[Any, ...]:
        return tuple(getattr(self, _KINDS[resource][0]))


@dataclass(frozen=True, slots=True)
class ConfigFinding:
    """A fault or warning about one object."""

    resource: Resource
    namespace: str
    name: str
    uid: str
    text: str
    """The path of the field, and what is wrong with it."""
    reason: str = CONFIGURATION_ERROR
    """CONFIGURATION_ERROR if speakers refuse the configuration, else the kind of warning."""
    missing: str = ""
    """With UNKNOWN_REFERENCE: the kind of the object that does not exist."""

    @classmethod
    def about(
        cls, resource: Resource, source: Any, text: str, reason: str = CONFIGURATION_ERROR, missing: str = ""
    ) -> ConfigFinding:
        namespace = source.namespace if resource.namespaced else ""
        return cls(resource, namespace, source.name, source.uid, text, reason, missing)

    def __str__(self) -> str:
        return f"{self.resource.kind} {self.name}: {self.text}"


def find_errors(objects: ConfigObjects, pools: Iterable[Pool]) -> Mapping[Resource, Sequence[Problem]]:
    """Return the errors of each kind but IPAddressPools, whose errors come with the valid `pools`."""
    aliases, alias_problems = read_communities(objects.communities)
    node_labels = {node.name: node.labels for node in objects.nodes}
    ads, ad_problems = read_bgp_advertisements(objects.bgp_advertisements, aliases)
    # Match the advertisements with their pools, only to get the errors: an aggregation length that does not
    # fit a pool, or two advertisements that give one route different attributes.
    _, conflicts = attach_bgp_advertisements(ads, pools, node_labels)
    return {
        resources.L2_ADVERTISEMENTS: read_l2_advertisements(objects.l2_advertisements).errors,
        resources.BGP_ADVERTISEMENTS: (*ad_problems, *conflicts),
        # Without BFDProfiles and Secrets, which may not exist yet.  Only speakers read the Secrets.
        resources.BGP_PEERS: read_bgp_peers(objects.peers, profiles={}, secrets=None).errors,
        resources.BFD_PROFILES: read_bfd_profiles(objects.profiles)[1],
        resources.COMMUNITIES: alias_problems,
    }


def validate(objects: ConfigObjects, pools: PoolIndex) -> tuple[ConfigFinding, ...]:
    """Return all findings, faults first.  `pools`: the pools in use."""
    errors = find_errors(objects, pools.pools.values())
    faults: list[ConfigFinding] = []
    warnings = [*_find_missing(objects), *_find_likely_mistakes(objects, pools)]
    for resource, (field_name, _) in _KINDS.items():
        of_kind, problems = getattr(objects, field_name), errors.get(resource, ())
        by_name = {each.name: each for each in of_kind}
        for key, reason in sorted(objects.undecoded.get(resource, {}).items()):
            namespace, _, name = key.rpartition("/")
            uid = by_name[name].uid if name in by_name else ""
            faults.append(ConfigFinding(resource, namespace, name, uid, reason))
        faults += (ConfigFinding.about(resource, by_name[each.name], each.text) for each in problems)
        warnings += (
            ConfigFinding.about(resource, each, str(invalid), invalid.reason)
            for each in of_kind
            for invalid in find_invalid_values(each.annotations, cast("Kind", resource.kind))
            if invalid.reason != CONFIGURATION_ERROR  # that is among the object's errors
        )
    return (*faults, *warnings)


@dataclass(frozen=True, slots=True)
class _Targets:
    """The existing objects of one kind, to which other objects can refer by name."""

    kind: str
    names: Collection[str]
    effect: str
    """What happens if a reference names none of them; the end of the warning."""

    def check(
        self, resource: Resource, obj: SpecObject[Any], path: str, named: Iterable[str] | None
    ) -> Iterator[ConfigFinding]:
        """Find the unknown names in a field of `obj`.  In the field's `path`, `{}` stands for the index."""
        what = f"{self.kind} with" if self.kind == "Community" else self.kind
        for index, name in enumerate(named or ()):
            if name and name not in self.names:
                text = f"spec.{path.format(index)}: there is no {what} {quote(name)}: {self.effect}"
                yield ConfigFinding.about(resource, obj, text, UNKNOWN_REFERENCE, self.kind)


def _find_missing(objects: ConfigObjects) -> Iterator[ConfigFinding]:
    """Find references to objects that do not exist."""
    pools = _Targets("IPAddressPool", {pool.name for pool in objects.pools}, "the name selects nothing")
    peers = _Targets("BGPPeer", {peer.name for peer in objects.peers}, "no router gets the routes")
    profiles = _Targets("BFDProfile", {each.name for each in objects.profiles}, "BFD uses the default values")
    # A Community defines aliases for BGP communities.  A BGPAdvertisement with an undefined alias "waits": it
    # announces nothing until the alias is defined.
    alias_names = {entry.name for each in objects.communities for entry in each.spec.communities or ()}
    aliases = _Targets("Community", alias_names, "the advertisement waits")
    for l2_ad in objects.l2_advertisements:
        names = l2_ad.spec.ip_address_pools
        yield from pools.check(resources.L2_ADVERTISEMENTS, l2_ad, "ipAddressPools[{}]", names)
    for ad in objects.bgp_advertisements:
        # A value such as 65000:1 is no alias.  "" skips it, and keeps the indexes of the other entries.
        used = ["" if ":" in text else text for text in ad.spec.communities or ()]
        yield from pools.check(
            resources.BGP_ADVERTISEMENTS, ad, "ipAddressPools[{}]", ad.spec.ip_address_pools
        )
        yield from peers.check(resources.BGP_ADVERTISEMENTS, ad, "peers[{}]", ad.spec.peers)
        yield from aliases.check(resources.BGP_ADVERTISEMENTS, ad, "communities[{}]", used)
    for peer in objects.peers:
        yield from profiles.check(resources.BGP_PEERS, peer, "bfdProfile", [peer.spec.bfd_profile or ""])


def _find_likely_mistakes(objects: ConfigObjects, pools: PoolIndex) -> Iterator[ConfigFinding]:
    """Find ranges that cover addresses of nodes, and CIDRs such as 192.0.2.7/24 (starts at 192.0.2.0)."""
    node_in_pool: dict[str, str] = {}
    for address, node in find_node_addresses(objects.nodes, ()).items():
        # A pool entry that is exactly a node's address, such as 192.0.2.7/32, offers it on purpose.
        if (found := pools.pool_containing(address)) and not pools.lists_as_single_address(address):
            node_in_pool.setdefault(found.name, f"{address} of {node}")
    for pool in objects.pools:
        explanations = [
            f"spec.addresses[{index}]: {explanation}"
            for index, text in enumerate(pool.spec.addresses or ())
            if (explanation := explain_misaligned_cidr(text))
        ]
        if pool.name in node_in_pool:
            explanations.append(
                f"spec.addresses: the pool contains {node_in_pool[pool.name]}.  Crier gives no Service a "
                "node's address, unless an entry is exactly that address.  "
                "If this is the nodes' subnet, leave out its network and broadcast address"
            )
        for explanation in explanations:
            yield ConfigFinding.about(resources.IP_ADDRESS_POOLS, pool, explanation, LIKELY_MISTAKE)
