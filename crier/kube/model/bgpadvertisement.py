"""Decodes and validates BGPAdvertisements, and finds those that contradict each other.

A BGPAdvertisement selects the pools that BGP announces, the nodes and peers for this, and the routes'
attributes.

The `...Wire` structs mirror the API's JSON, with only the fields that are needed.  A parser appends each
error to `problems`, and goes on.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from crier.kube.model.advertisement import Advertisement, AdvertisementSpecWire, parse_selection
from crier.kube.model.community import CommunityValue, parse_community_value
from crier.kube.model.errors import Parsed, Problem, oldest_spec_first, parse_each_object, quote
from crier.kube.model.pool import Pool
from crier.kube.model.selector import list_duplicates
from crier.kube.model.wire import ConfigMetaWire, ObjectDecoder, Skipped, SpecObject

MAX_PREPEND: Final = 10
MAX_COMMUNITIES: Final = 63
"""Limit for the communities of one advertisement. MetalLB's native mode has the same limit."""


class _SpecWire(AdvertisementSpecWire, frozen=True, rename="camel"):
    aggregation_length: int | None = None
    aggregation_length_v6: int | None = msgspec.field(default=None, name="aggregationLengthV6")
    local_pref: int | None = None
    as_path_prepend: int | None = None
    communities: tuple[str, ...] | None = None
    peers: tuple[str, ...] | None = None


class BgpAdvertisementObject(SpecObject[_SpecWire]):
    """A BGPAdvertisement as the API returns it. Its values can be invalid."""

    __slots__ = ()
    kind, _decoder = "BGPAdvertisement", ObjectDecoder(ConfigMetaWire, _SpecWire, Skipped)


@dataclass(frozen=True, slots=True, kw_only=True)
class BgpAdvertisement(Advertisement):
    """A BGPAdvertisement whose values are valid."""

    length_v4: int = 32
    """Length of the announced IPv4 prefixes, 1..32."""
    length_v6: int = 128
    """Length of the announced IPv6 prefixes, 0..128."""
    local_pref: int = 0
    """Local preference of the routes, 0..4294967295. If 0, the router uses its default."""
    prepend: int = 0
    """Number of times that the speakers' AS number is in the AS path in addition, 0..`MAX_PREPEND`."""
    communities: frozenset[CommunityValue] = frozenset()
    unknown: tuple[str, ...] = ()
    """Aliases of communities that no Community object defines. Nothing is announced until they are
    defined."""
    peers: tuple[str, ...] = ()
    """Names of the BGPPeers that get the routes. If empty, all peers get them."""
    since: str = field(default="", compare=False)
    """Time of the last change of its spec (RFC 3339).  In a conflict, the older object wins."""

    def selects_peer(self, name: str) -> bool:
        return not self.peers or name in self.peers

    def length(self, version: int) -> int:
        """Return the prefix length for an IP version, 4 or 6."""
        return self.length_v4 if version == 4 else self.length_v6


def give_conflicting_attributes(
    one: BgpAdvertisement, other: BgpAdvertisement, versions: frozenset[int]
) -> bool:
    """Return True if a peer could get the same prefix with two values of `localPref` or `asPathPrepend`.

    `versions` has the IP versions of the addresses that both advertisements announce. The caller must check
    if both select the same node.
    """
    if (one.local_pref, one.prepend) == (other.local_pref, other.prepend):
        return False
    if one.peers and other.peers and not set(one.peers) & set(other.peers):
        return False
    return any(one.length(version) == other.length(version) for version in versions)


def read_bgp_advertisements(
    objects: Iterable[BgpAdvertisementObject], aliases: Mapping[str, CommunityValue]
) -> Parsed[BgpAdvertisement]:
    """Return the valid BGPAdvertisements, sorted by name, and the errors of the others."""
    return parse_each_object(objects, lambda source, problems: _parse(source, aliases, problems))


def attach_bgp_advertisements(
    ads: Iterable[BgpAdvertisement], pools: Iterable[Pool], nodes: Mapping[str, Mapping[str, str]]
) -> tuple[Mapping[str, tuple[BgpAdvertisement, ...]], tuple[Problem, ...]]:
    """Return the advertisements for each pool, by the pool's name, and the errors of those that do not fit.

    `nodes` has the labels of each node.  Of two contradicting advertisements, the one that has been unchanged
    for longer wins.  If an aggregation length does not fit a pool, the pool's addresses are announced as host
    routes.
    """
    problems: list[Problem] = []
    attached: dict[str, tuple[BgpAdvertisement, ...]] = {}
    by_pool: dict[str | None, list[BgpAdvertisement]] = {}  # None: it can select any pool
    for ad in ads:
        # Index an advertisement by its pools' names, so that each pool need not test all of them.
        for name in set(ad.pools) if ad.pools and not ad.pool_selectors else (None,):
            by_pool.setdefault(name, []).append(ad)
    for pool in pools:
        used: list[BgpAdvertisement] = []
        for ad in sorted((*by_pool.get(pool.name, ()), *by_pool.get(None, ())), key=oldest_spec_first):
            if ad.selects_pool(pool):
                fitting = _fit_lengths(ad, pool, problems)
                if not _contradicts(fitting, used, pool, nodes, problems):
                    used.append(fitting)
        attached[pool.name] = tuple(sorted(used, key=lambda ad: ad.name))
    return attached, tuple(problems)


def _parse(
    source: BgpAdvertisementObject, aliases: Mapping[str, CommunityValue], problems: list[str]
) -> BgpAdvertisement:
    spec = source.spec
    selection = parse_selection(spec, problems)
    for name, title, values in (
        ("peers", "peers", spec.peers),
        ("communities", "community", spec.communities),
    ):
        problems.extend(
            f"spec.{name}: duplicate definition of {title} {quote(value)}"
            for value in list_duplicates(values or ())
        )
    v4 = _length("aggregationLength", spec.aggregation_length, 1, 32, problems)
    # As in MetalLB, 0 is valid. It fits no pool with IPv6 addresses, except ::/0.
    v6 = _length("aggregationLengthV6", spec.aggregation_length_v6, 0, 128, problems)
    if spec.service_selectors and (v4, v6) != (32, 128):
        problems.append(
            "spec: serviceSelectors and aggregationLength are mutually exclusive, can only be used "
            "together with default aggregationLength (32) and aggregationLengthV6 (128)"
        )
    local_pref = spec.local_pref or 0
    if not 0 <= local_pref <= 0xFFFFFFFF:
        problems.append(f"spec.localPref: {local_pref} is not in 0..4294967295")
    prepend = spec.as_path_prepend or 0
    if not 0 <= prepend <= MAX_PREPEND:
        problems.append(f"spec.asPathPrepend: {prepend} is not in 0..{MAX_PREPEND}")
    communities, unknown = _communities(spec.communities or (), aliases, problems)
    return BgpAdvertisement(
        name=source.name,
        length_v4=v4,
        length_v6=v6,
        local_pref=local_pref,
        prepend=prepend,
        communities=communities,
        unknown=unknown,
        peers=spec.peers or (),
        since=source.since,
        **selection,
    )


def _length(name: str, length: int | None, low: int, bits: int, problems: list[str]) -> int:
    """Return an aggregation length in `low`..`bits`; `bits`, a host route, if it is missing or invalid."""
    if length is None:
        return bits
    if not low <= length <= bits:
        problems.append(f"spec.{name}: invalid aggregation length {length}: it is not in {low}..{bits}")
        return bits
    return length


def _communities(
    texts: Sequence[str], aliases: Mapping[str, CommunityValue], problems: list[str]
) -> tuple[frozenset[CommunityValue], tuple[str, ...]]:
    """Return the values of communities, and the aliases that are not defined."""
    values: set[CommunityValue] = set()
    unknown: list[str] = []
    for index, text in enumerate(texts):
        if text in aliases:
            values.add(aliases[text])
        elif ":" not in text:
            unknown.append(text)
        else:
            try:
                values.add(parse_community_value(text))
            except ValueError as problem:
                problems.append(f"spec.communities[{index}]: {problem}")
    if len(values) > MAX_COMMUNITIES:
        problems.append(f"spec.communities: more than {MAX_COMMUNITIES} communities")
    return frozenset(values), tuple(unknown)


def _fit_lengths(ad: BgpAdvertisement, pool: Pool, problems: list[Problem]) -> BgpAdvertisement:
    """Refuse an aggregation length whose prefixes are larger than the pool's own networks.

    Such a prefix would attract traffic for addresses outside the pool. Returns the advertisement with lengths
    that fit.
    """
    fitting = ad
    # Each item has the networks of one entry of `spec.addresses`; a range consists of several.
    for networks in pool.items:
        shortest = min(network.prefixlen for network in networks)
        version = networks[0].version
        if ad.length(version) < shortest:
            name = "aggregationLength" if version == 4 else "aggregationLengthV6"
            text = (
                f"spec.{name}: invalid aggregation length {ad.length(version)}: prefix {shortest} in this "
                f"pool is more specific than the aggregation length for addresses {networks[0]} of "
                f"pool {pool.name!r}"
            )
            problems.append(Problem(ad.name, text))
            fitting = replace(fitting, length_v4=32) if version == 4 else replace(fitting, length_v6=128)
    return fitting


def _contradicts(
    ad: BgpAdvertisement,
    others: Iterable[BgpAdvertisement],
    pool: Pool,
    nodes: Mapping[str, Mapping[str, str]],
    problems: list[Problem],
) -> bool:
    """Return True if another advertisement gives the same prefix of the pool other attributes.

    Advertisements with service selectors are not compared here, but when a Service is announced.
    """
    if ad.service_selectors:
        return False
    versions = frozenset(pool.versions)
    for older in others:
        if older.service_selectors or not give_conflicting_attributes(ad, older, versions):
            continue
        if not any(ad.selects_node(labels) and older.selects_node(labels) for labels in nodes.values()):
            continue
        if ad.local_pref != older.local_pref:
            name, title, mine, theirs = "localPref", "local preference", ad.local_pref, older.local_pref
        else:
            name, title, mine, theirs = "asPathPrepend", "as path prepend", ad.prepend, older.prepend
        rival = f"{older.name} has {theirs} for pool {pool.name!r}"
        text = f"invalid {title} {mine}: {rival}, with the same aggregation length, peers and nodes"
        problems.append(Problem(ad.name, f"spec.{name}: {text}"))
        return True
    return False
