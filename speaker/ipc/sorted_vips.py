"""Searches, compares and edits the lists of VIPs in the messages between a speaker's two processes.

These lists are tuples sorted by the text of the address, and an address may have several entries.  A list can
have 10,000 entries of which one has changed, so no function here visits each entry in Python.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import groupby
from operator import attrgetter
from typing import Final, Protocol

MAX_CHANGES: Final = 512
"""A message lists only the changed VIPs if these are at most so many."""
_BLOCK_SIZE: Final = 64
"""Number of entries that one comparison of tuples skips."""
_ADDRESS: Final = attrgetter("address")


class HasAddress(Protocol):
    """An entry of such a list."""

    @property
    def address(self) -> str: ...


def find_entries[Entry: HasAddress](entries: tuple[Entry, ...], address: str) -> tuple[Entry, ...]:
    """Return the entries of one address."""
    return entries[_locate(entries, address)]


def find_changed_addresses[Entry: HasAddress](
    before: tuple[Entry, ...], after: tuple[Entry, ...]
) -> set[str]:
    """Return the addresses whose entries were added, removed or changed.

    It walks both sorted lists as a merge does, and skips equal blocks with one comparison each.
    """
    changed: set[str] = set()
    old = new = 0  # the positions in both lists
    while before is not after and (old < len(before) or new < len(after)):
        if before[old : old + _BLOCK_SIZE] == after[new : new + _BLOCK_SIZE]:
            old, new = old + _BLOCK_SIZE, new + _BLOCK_SIZE
            continue
        while old < len(before) and new < len(after) and before[old] == after[new]:
            old, new = old + 1, new + 1
        # The lists differ here, or one has ended, which gives an empty slice.  The smaller address has
        # changed.
        address = min(each.address for each in (*before[old : old + 1], *after[new : new + 1]))
        changed.add(address)
        if old < len(before) and before[old].address == address:
            old += 1
        if new < len(after) and after[new].address == address:
            new += 1
    return changed


def replace_entries[Entry: HasAddress](
    entries: tuple[Entry, ...], changed: Iterable[Entry], removed: Iterable[str] = ()
) -> tuple[Entry, ...]:
    """Return the list without the `removed` addresses, and with the `changed` entries for their addresses."""
    result = list(entries)
    for address in removed:
        del result[_locate(result, address)]
    for address, of_address in groupby(changed, _ADDRESS):
        result[_locate(result, address)] = of_address
    return tuple(result)


def _locate[Entry: HasAddress](entries: tuple[Entry, ...] | list[Entry], address: str) -> slice:
    start = bisect_left(entries, address, key=_ADDRESS)
    return slice(start, bisect_right(entries, address, start, key=_ADDRESS))
