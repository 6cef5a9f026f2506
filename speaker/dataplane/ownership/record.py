"""The ownership record, which says which node has a VIP, and its form in gossip.

Each speaker has a copy of all records.  A new record usually comes from the speaker that starts or stops
responding for the VIP.  The highest record wins everywhere.

A *stand-in* is a speaker that does proxy ARP for an owner whose own speaker is down.  The *desired state* is
the list of VIPs that the speaker's control plane process sends.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Final

import msgspec

MAX_RECORDS: Final = 65_536
"""Largest number of records in one message."""

VERSION_LIMIT_BASE: Final = 1 << 32
"""A valid version is at most this number plus the Unix time in milliseconds.  No speaker counts that fast.
Because the limit grows, healthy speakers can always exceed a version that a faulty speaker has sent.
"""

_Name = Annotated[str, msgspec.Meta(max_length=253)]
_Count = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]


class Record(msgspec.Struct, frozen=True, order=True, gc=False):
    """Says which node owns a VIP, and which speaker responds for it.  Records compare field by field."""

    version: int
    """Grows by one with each change, like the term of an election."""
    node: str
    """The owner: the node that gets the packets; "" if there is none."""
    speaker: str
    """The responder: the owner's own speaker, or its stand-in; "" if there is none."""
    was_alone: bool = False
    """True if the responder lost all its peers while it responded.  It was probably cut off then, so it
    usually loses against another owner.
    """

    def next_without_owner(self) -> Record:
        """Return the next record, which says that no node has the VIP."""
        return Record(self.version + 1, "", "")


NO_RECORD: Final = Record(0, "", "")
"""Stands for a record that does not exist."""


class RecordGroup(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The wire format of all records that have the same owner and responder."""

    node: _Name
    speaker: _Name
    vips: tuple[tuple[Annotated[bytes, msgspec.Meta(min_length=4, max_length=16)], _Count], ...]
    """The packed address and the version of each record."""
    was_alone: bool = False


def group_records(records: Mapping[bytes, Record]) -> tuple[RecordGroup, ...]:
    """Convert records, given by packed address, to their wire format."""
    groups: dict[tuple[str, str, bool], list[tuple[bytes, int]]] = {}
    for address, record in records.items():
        groups.setdefault((record.node, record.speaker, record.was_alone), []).append(
            (address, record.version)
        )
    return tuple(
        RecordGroup(node, speaker, tuple(vips), alone) for (node, speaker, alone), vips in groups.items()
    )


def ungroup_records(groups: Iterable[RecordGroup], unix_time: float) -> Iterator[tuple[bytes, Record]]:
    """Yield the packed address and the record of each VIP, except invalid addresses and absurd versions."""
    highest = VERSION_LIMIT_BASE + int(1000 * unix_time)
    for one in groups:
        for address, version in one.vips:
            if len(address) in (4, 16) and version <= highest:
                yield address, Record(version, one.node, one.speaker, one.was_alone)


UNKNOWN_VIP_TTL: Final = 60.0
"""Seconds for which the record of an unknown VIP is kept."""


class UnknownVipRecords:
    """Keeps the newest record of each VIP that is not in the desired state.

    Gossip can be faster than the API.  A VIP can also vanish for a moment, for example with its only
    endpoint.  Its next record must then be higher than its last one, which peers may still have.  An address
    without an entry here gets ARP probes when it becomes a VIP, because another host may have taken it.
    """

    def __init__(self) -> None:
        self._records: dict[str, tuple[Record, float]] = {}
        """The record of each address and its time of arrival, the oldest first."""

    def put(self, address: str, record: Record, now: float) -> None:
        """Keep a record, unless a higher one is known or the table is full."""
        self._drop_expired(now)
        if (known := self._records.pop(address, None)) is not None:
            record = max(record, known[0])
        if len(self._records) < MAX_RECORDS:
            self._records[address] = record, now

    def get(self, address: str) -> Record | None:
        return self._records.get(address, (None,))[0]

    def pop(self, address: str, now: float) -> Record | None:
        """Return and forget the record of a VIP that has entered the desired state."""
        self._drop_expired(now)
        return self._records.pop(address, (None,))[0]

    def _drop_expired(self, now: float) -> None:
        while self._records:
            address, (_, since) = next(iter(self._records.items()))
            if now < since + UNKNOWN_VIP_TTL:
                break
            del self._records[address]
