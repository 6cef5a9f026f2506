"""Keeps records whose VIP is not in the desired state.

Gossip can be faster than the API: another speaker may answer for a new VIP before this one knows the Service.
And a VIP can vanish for a moment, for example with its only endpoint.  Its next record must be higher than
the last one, which other speakers may still have.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.ownership.record import MAX_RECORDS, Record

KEPT: Final = 60.0
"""Seconds for which a record is kept."""


class SpareRecords:
    """The newest record of each VIP that is unknown."""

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
            if now < since + KEPT:
                break
            del self._records[address]
