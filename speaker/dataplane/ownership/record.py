"""The record that says which node has a VIP, and its form in gossip.

Each speaker has a copy of all records.  Only the speaker that answers for a VIP, or begins to, writes a new
one.  The highest record counts everywhere.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Final

import msgspec

MAX_RECORDS: Final = 65_536
"""Largest number of records in one message."""

FIRST_LIMIT: Final = 1 << 32
"""A version may be this high, plus the Unix time in milliseconds.  No speaker counts that fast.  The limit
grows, so speakers can exceed each version that a faulty one sends."""

_Name = Annotated[str, msgspec.Meta(max_length=253)]
_Count = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]


class Record(msgspec.Struct, frozen=True, order=True, gc=False):
    """Says who has a VIP.  Records are compared by their fields, in this order."""

    version: int
    """Number of changes until now."""
    node: str
    """The node that gets the packets; "" if none does."""
    speaker: str
    """The node whose speaker answers: `node`, or its stand-in; "" if none does."""

    def release(self) -> Record:
        """Return the next record, which says that no node has the VIP."""
        return Record(self.version + 1, "", "")


NOBODY: Final = Record(0, "", "")
"""Stands for a record that does not exist."""


class RecordGroup(msgspec.Struct, frozen=True, array_like=True):
    """The records with the same names."""

    node: _Name
    speaker: _Name
    vips: tuple[tuple[Annotated[bytes, msgspec.Meta(min_length=4, max_length=16)], _Count], ...]
    """Address and `version` of each."""


def group(records: Mapping[bytes, Record]) -> tuple[RecordGroup, ...]:
    """Combine the records of these addresses for a message."""
    groups: dict[tuple[str, str], list[tuple[bytes, int]]] = {}
    for address, record in records.items():
        groups.setdefault((record.node, record.speaker), []).append((address, record.version))
    return tuple(RecordGroup(*names, tuple(vips)) for names, vips in groups.items())


def ungroup(groups: Iterable[RecordGroup], unix_time: float) -> Iterator[tuple[bytes, Record]]:
    """Yield the address and the record of each VIP, unless it is no IP address or the version is too high."""
    highest = FIRST_LIMIT + int(1000 * unix_time)
    for one in groups:
        for address, version in one.vips:
            if len(address) in (4, 16) and version <= highest:
                yield address, Record(version, one.node, one.speaker)
