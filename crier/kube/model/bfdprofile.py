"""BFDProfile: the settings of the BFD sessions with BGP peers.

The `...Wire` structs mirror the API's JSON, with only the fields that are needed.  `read_bfd_profiles`
validates the values.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from crier.kube.model.errors import Problem, parse_object
from crier.kube.model.wire import ConfigMetaWire, ObjectDecoder, Skipped, SpecObject


class _SpecWire(msgspec.Struct, frozen=True, rename="camel"):
    receive_interval: int | None = None
    transmit_interval: int | None = None
    detect_multiplier: int | None = None
    echo_interval: int | None = None
    echo_mode: bool | None = None
    passive_mode: bool | None = None
    minimum_ttl: int | None = None


class BfdProfileObject(SpecObject[_SpecWire]):
    """A BFDProfile as the API returns it. Its values can be invalid."""

    __slots__ = ()
    kind, _decoder = "BFDProfile", ObjectDecoder(ConfigMetaWire, _SpecWire, Skipped)


class BfdProfile(msgspec.Struct, frozen=True, kw_only=True):
    """A BFDProfile whose values are valid. The defaults are those of FRR, as in MetalLB."""

    name: str
    receive_interval: int = 300
    """Shortest time between two received packets in milliseconds, 10..60000."""
    transmit_interval: int = 300
    """Shortest time between two sent packets in milliseconds, 10..60000."""
    detect_multiplier: int = 3
    """Number of lost packets after which the path has failed, 2..255."""
    echo_interval: int = 50
    """Shortest time between two echo packets in milliseconds, 10..60000."""
    echo_mode: bool = False
    passive_mode: bool = False
    """If True, send no packet until the peer has sent one."""
    minimum_ttl: int = 254
    """Lowest TTL of received packets in a multihop session, 1..254."""


def read_bfd_profiles(
    objects: Iterable[BfdProfileObject],
) -> tuple[Mapping[str, BfdProfile], tuple[Problem, ...]]:
    """Return the BFDProfiles by name, and all errors. The default replaces an invalid value."""
    problems: list[Problem] = []
    ordered = sorted(objects, key=lambda source: source.name)
    profiles = {source.name: parse_object(source, _parse, problems) for source in ordered}
    return profiles, tuple(problems)


def _parse(source: BfdProfileObject, problems: list[str]) -> BfdProfile:
    spec = source.spec

    def within(field: str, value: int | None, low: int, high: int, default: int) -> int:
        if value is None:
            return default
        if not low <= value <= high:
            problems.append(f"spec.{field}: {value} is not in {low}..{high}")
            return default
        return value

    return BfdProfile(
        name=source.name,
        receive_interval=within("receiveInterval", spec.receive_interval, 10, 60000, 300),
        transmit_interval=within("transmitInterval", spec.transmit_interval, 10, 60000, 300),
        detect_multiplier=within("detectMultiplier", spec.detect_multiplier, 2, 255, 3),
        echo_interval=within("echoInterval", spec.echo_interval, 10, 60000, 50),
        echo_mode=spec.echo_mode is True,
        passive_mode=spec.passive_mode is True,
        minimum_ttl=within("minimumTtl", spec.minimum_ttl, 1, 254, 254),
    )
