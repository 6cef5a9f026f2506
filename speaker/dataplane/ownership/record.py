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
    was_alone: bool = False
    """True if the speaker has lost all others while it answered.  Older speakers drop this mark."""

    def release(self) -> Record:
        """Return the next record, which says that no node has the VIP."""
        return Record(self.version + 1, "", "")


NOBODY: Final = Record(0, "", "")
"""Stands for a record that does not exist."""


class RecordGroup(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The records with the same names."""

    node: _Name
    speaker: _Name
    vips: tuple[tuple[Annotated[bytes, msgspec.Meta(min_length=4, max_length=16)], _Count], ...]
    """Address and `version` of each."""
    was_alone: bool = False


def group(records: Mapping[bytes, Record]) -> tuple[RecordGroup, ...]:
    """Combine the records of these addresses for a message."""
    groups: dict[tuple[str, str, bool], list[tuple[bytes, int]]] = {}
    for address, record in records.items():
        groups.setdefault((record.node, record.speaker, record.was_alone), []).append(
            (address, record.version)
        )
    return tuple(
        RecordGroup(node, speaker, tuple(vips), alone) for (node, speaker, alone), vips in groups.items()
    )


def ungroup(groups: Iterable[RecordGroup], unix_time: float) -> Iterator[tuple[bytes, Record]]:
    """Yield the address and the record of each VIP, unless it is no IP address or the version is too high."""
    highest = FIRST_LIMIT + int(1000 * unix_time)
    for one in groups:
        for address, version in one.vips:
            if len(address) in (4, 16) and version <= highest:
                yield address, Record(version, one.node, one.speaker, one.was_alone)


SPARE_RECORD_TTL: Final = 60.0
"""Seconds for which the record of an unknown VIP is kept."""


class SpareRecords:
    """Keeps the newest record of each VIP that is not in the desired state.

    Gossip can be faster than the API.  And a VIP can vanish for a moment, for example with its only endpoint.
    Its next record must be higher than the last one, which other speakers may still have.
    """

    def __init__(self) -> None:
        self._records: dict[str, tuple[Record, float]] = {}
        """For each address its record and when it came.  The oldest stands first."""

    def put(self, address: str, record: Record, now: float) -> None:
        """Keep a record, unless there is a newer one or there are too many."""
        self._drop_expired(now)
        if (known := self._records.pop(address, None)) is not None:
            record = max(record, known[0])
        if len(self._records) < MAX_RECORDS:
            self._records[address] = record, now

    def get(self, address: str) -> Record | None:
        return self._records.get(address, (None,))[0]

    def pop(self, address: str, now: float) -> Record | None:
        """Return and forget the record of a VIP that is known from now on."""
        self._drop_expired(now)
        return self._records.pop(address, (None,))[0]

    def _drop_expired(self, now: float) -> None:
        while self._records:
            address, (_, since) = next(iter(self._records.items()))
            if now < since + SPARE_RECORD_TTL:
                break
            del self._records[address]
