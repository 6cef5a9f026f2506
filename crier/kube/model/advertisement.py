"""Decodes and validates L2Advertisements, and the selectors that BGPAdvertisements have, too.

An L2Advertisement selects the pools whose VIPs are announced by ARP and NDP, and the nodes and interfaces
that may do so.  One of these nodes becomes the owner of each VIP.

The `...Wire` structs mirror the API's JSON, with only the fields that are needed.  A parser appends each
error to `problems`, and goes on.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any, Final

import msgspec

from crier.kube.model.errors import Parsed, parse_each_object, quote
from crier.kube.model.pool import Pool
from crier.kube.model.selector import (
    Selector,
    SelectorWire,
    any_matches,
    list_duplicates,
    parse_selector,
    parse_selectors,
)
from crier.kube.model.wire import ConfigMetaWire, ObjectDecoder, Skipped, SpecObject

_INTERFACE: Final = re.compile(r"[^\s/^$|()\[\]{}\\+]+")
"""Characters of an interface name or pattern.  It has none of those that only regular expressions need."""


class _PreferredWire(msgspec.Struct, frozen=True):
    weight: int = 0
    preference: SelectorWire | None = None


class AdvertisementSpecWire(msgspec.Struct, frozen=True, rename="camel"):
    """The fields in the spec of both L2Advertisement and BGPAdvertisement."""

    ip_address_pools: tuple[str, ...] | None = msgspec.field(default=None, name="ipAddressPools")
    ip_address_pool_selectors: tuple[SelectorWire, ...] | None = msgspec.field(
        default=None, name="ipAddressPoolSelectors"
    )
    node_selectors: tuple[SelectorWire, ...] | None = None
    service_selectors: tuple[SelectorWire, ...] | None = None


class _SpecWire(AdvertisementSpecWire, frozen=True, rename="camel"):
    preferred_node_selectors: tuple[_PreferredWire, ...] | None = None
    interfaces: tuple[str, ...] | None = None


class L2AdvertisementObject(SpecObject[_SpecWire]):
    """An L2Advertisement as the API returns it. Its values can be invalid."""

    __slots__ = ()
    kind, _decoder = "L2Advertisement", ObjectDecoder(ConfigMetaWire, _SpecWire, Skipped)


class Preference(msgspec.Struct, frozen=True):
    """Makes the nodes that match a selector the preferred owners of VIPs."""

    weight: int
    """Weight of this preference, 1..100. The weights of all preferences that match a node are added."""
    selector: Selector


@dataclass(frozen=True, slots=True, kw_only=True)
class Advertisement:
    """Selects pools, nodes and Services. An empty list selects all of them."""

    name: str
    pools: tuple[str, ...] = ()
    """Names of pools. Pools that do not exist are allowed."""
    pool_selectors: tuple[Selector, ...] = ()
    node_selectors: tuple[Selector, ...] = ()
    service_selectors: tuple[Selector, ...] = ()

    def selects_pool(self, pool: Pool) -> bool:
        """Return True if the pool is selected, by its name or by its labels."""
        if not self.pools and not self.pool_selectors:
            return True
        return pool.name in self.pools or any(
            selector.matches(pool.labels) for selector in self.pool_selectors
        )

    def selects_node(self, labels: Mapping[str, str]) -> bool:
        return any_matches(self.node_selectors, labels)

    def selects_service(self, labels: Mapping[str, str]) -> bool:
        return any_matches(self.service_selectors, labels)


@dataclass(frozen=True, slots=True, kw_only=True)
class L2Advertisement(Advertisement):
    """An L2Advertisement whose values are valid."""

    interfaces: tuple[str, ...] = ()
    """Names of the interfaces on which the VIPs are announced, or patterns with `*` and `?`. If empty, they
    are announced on all interfaces."""
    preferred: tuple[Preference, ...] = ()
    """The preferred owners among the selected nodes."""

    def selects_interface(self, name: str) -> bool:
        return not self.interfaces or any(fnmatchcase(name, pattern) for pattern in self.interfaces)


def parse_selection(spec: AdvertisementSpecWire, problems: list[str]) -> dict[str, Any]:
    """Check the fields that both kinds of advertisement have. Return arguments for `Advertisement`."""
    pools = spec.ip_address_pools or ()
    problems.extend(
        f"spec.ipAddressPools: duplicate definition of ipAddressPools {quote(name)}"
        for name in list_duplicates(pools)
    )
    pool_selectors = parse_selectors(spec.ip_address_pool_selectors, "spec.ipAddressPoolSelectors", problems)
    return {
        "pools": pools,
        "pool_selectors": pool_selectors,
        "node_selectors": parse_selectors(spec.node_selectors, "spec.nodeSelectors", problems),
        "service_selectors": parse_selectors(spec.service_selectors, "spec.serviceSelectors", problems),
    }


def read_l2_advertisements(objects: Iterable[L2AdvertisementObject]) -> Parsed[L2Advertisement]:
    """Return the valid L2Advertisements, sorted by name, and the errors of the others."""
    return parse_each_object(objects, _parse)


def _parse(source: L2AdvertisementObject, problems: list[str]) -> L2Advertisement:
    spec = source.spec
    interfaces = [_clean_name(name) for name in spec.interfaces or ()]
    problems.extend(
        f"spec.interfaces[{index}]: {quote(name)} must be the name of an interface, such as eth0, or a "
        "pattern with * and ?, such as bond*"
        for index, name in enumerate(spec.interfaces or ())
        if not _INTERFACE.fullmatch(interfaces[index])
    )
    return L2Advertisement(
        name=source.name,
        **parse_selection(spec, problems),
        interfaces=tuple(dict.fromkeys(interfaces)),
        preferred=tuple(
            _parse_preference(preference, f"spec.preferredNodeSelectors[{index}]", problems)
            for index, preference in enumerate(spec.preferred_node_selectors or ())
        ),
    )


def _clean_name(name: str) -> str:
    """Return the interface's name without what `ip address` prints after it, as in `eth0@if5:`."""
    return re.split("[@:]", name, maxsplit=1)[0] or name


def _parse_preference(preference: _PreferredWire, path: str, problems: list[str]) -> Preference:
    if not 1 <= preference.weight <= 100:
        problems.append(f"{path}.weight: {preference.weight} is not in 1..100")
    return Preference(
        preference.weight,
        parse_selector(preference.preference or SelectorWire(), f"{path}.preference", problems),
    )
