"""Community: defines aliases for BGP communities.

A BGPAdvertisement can name an alias instead of a community's value.  The `...Wire` structs mirror the API's
JSON, with only the fields that are needed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final, TypeAlias

import msgspec

from crier.kube.model.errors import Problem, oldest_spec_first, parse_object, quote
from crier.kube.model.wire import ConfigMetaWire, ObjectDecoder, Skipped, SpecObject

LargeCommunity: TypeAlias = tuple[int, int, int]
CommunityValue: TypeAlias = int | LargeCommunity
"""A standard community (RFC 1997) as a 32-bit number, or a large community (RFC 8092) as three numbers."""

_STANDARD: Final = re.compile(r"([0-9]{1,5}):([0-9]{1,5})")
_PLAIN: Final = re.compile(r"[!-~]*")
_LARGE: Final = re.compile(r"large:([0-9]{1,10}):([0-9]{1,10}):([0-9]{1,10})")


class _EntryWire(msgspec.Struct, frozen=True):
    name: str = ""
    value: str = ""


class _SpecWire(msgspec.Struct, frozen=True):
    communities: tuple[_EntryWire, ...] | None = None


class CommunityObject(SpecObject[_SpecWire]):
    """A Community as the API returns it. Its values can be invalid."""

    __slots__ = ()
    kind, _decoder = "Community", ObjectDecoder(ConfigMetaWire, _SpecWire, Skipped)


def parse_community_value(text: str) -> CommunityValue:
    """Parse a community: `A:B` with 16 bits each, or `large:A:B:C` with 32 bits each.

    Raises ValueError for any other text.
    """
    if match := _STANDARD.fullmatch(text):
        high, low = map(int, match.groups())
        if max(high, low) <= 0xFFFF:
            return high << 16 | low
    if match := _LARGE.fullmatch(text):
        one, two, three = map(int, match.groups())
        if max(one, two, three) <= 0xFFFFFFFF:
            return one, two, three
    # These are MetalLB's texts, because its tests compare them.  The CRDs have the same texts.
    shown = text if _PLAIN.fullmatch(text) else quote(text)
    match text.count(":"):
        case 1:
            why = f"value: invalid section in {shown}: must be A:B, each part 0..65535"
        case 3:
            why = f"value: {shown}: expected community to be of format large:A:B:C, each part 0..4294967295"
        case _:
            why = f"format: {shown}: must be A:B or large:A:B:C"
    raise ValueError(f"invalid community {why}")


def read_communities(
    objects: Iterable[CommunityObject],
) -> tuple[Mapping[str, CommunityValue], tuple[Problem, ...]]:
    """Return the valid communities by alias, and the errors of the others.

    If several objects define an alias, the one that has not changed for the longest time wins.
    """
    aliases: dict[str, CommunityValue] = {}
    problems: list[Problem] = []
    for source in sorted(objects, key=oldest_spec_first):
        parse_object(source, partial(_add_aliases, aliases), problems)
    return aliases, tuple(problems)


def _add_aliases(aliases: dict[str, CommunityValue], source: CommunityObject, problems: list[str]) -> None:
    for index, entry in enumerate(source.spec.communities or ()):
        path = f"spec.communities[{index}]"
        if not entry.name:
            problems.append(f"{path}.name: missing community name")
        elif entry.name in aliases:
            problems.append(f"{path}.name: duplicate definition of community {quote(entry.name)}")
        else:
            try:
                aliases[entry.name] = parse_community_value(entry.value)
            except ValueError as problem:
                problems.append(f"{path}.value: {problem}")
