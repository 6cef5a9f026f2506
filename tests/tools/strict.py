"""Reads configuration objects in tests, which must be valid."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from crier.kube.model.bgpadvertisement import (
    BgpAdvertisement,
    attach_bgp_advertisements,
    read_bgp_advertisements,
)


class ConfigError(ValueError):
    """Objects have invalid values."""

    def __init__(self, problems: Sequence[object]) -> None:
        self.problems = tuple(map(str, problems))
        super().__init__("; ".join(self.problems))


def strict[T](result: tuple[T, Sequence[object]]) -> T:
    """Return the first part of the result of a `read_...` function.  Raises ConfigError for the errors."""
    value, problems = result
    if problems:
        raise ConfigError(problems)
    return value


def read_attached(
    objects: Iterable[Any], pools: Iterable[Any], aliases: Mapping[str, Any], nodes: Mapping[str, Any]
) -> tuple[BgpAdvertisement, ...]:
    """Return BGPAdvertisements that fit the pools.  Raises ConfigError for the errors."""
    ads, problems = read_bgp_advertisements(objects, aliases)
    return strict((ads, (*problems, *attach_bgp_advertisements(ads, pools, nodes)[1])))
