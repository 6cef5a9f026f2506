"""The routes for one BGP peer, as a table that knows how it differs from the previous one.

If one of 10,000 routes changes, the session finds it without comparing the other 9,999.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, MutableMapping

from bgp_lite.prefix import Prefix
from bgp_lite.wire.attributes import Path
from crier.ops.dicts import set_or_remove


class RouteTable(dict[Prefix, Path]):
    """The routes for one peer, and the changes since the previous table.

    Do not change a table after its creation.
    """

    __slots__ = ("_changes", "_number", "_previous")
    _numbers = itertools.count(1)

    def __init__(self) -> None:
        super().__init__()
        self._number, self._previous = next(self._numbers), 0
        self._changes: Mapping[Prefix, Path | None] = {}
        """The changes from the table with the number `_previous`.  A reference would keep it in memory."""

    def with_changes(self, changes: Mapping[Prefix, Path | None]) -> RouteTable:
        """Return a table with these changes, or the same table if there are none.

        If the new path of a prefix is None, the prefix is removed.
        """
        if not changes:
            return self
        table = RouteTable()
        table.update(self)
        apply_changes(table, changes)
        table._previous, table._changes = self._number, changes
        return table

    def changes_since(self, other: Mapping[Prefix, Path]) -> Mapping[Prefix, Path | None] | None:
        """Return the changes from `other` to this table, or None if this table was not made from `other`."""
        return self._changes if isinstance(other, RouteTable) and other._number == self._previous else None


def diff_route_tables(
    before: Mapping[Prefix, Path], after: Mapping[Prefix, Path]
) -> Mapping[Prefix, Path | None]:
    """Return the changes from one table to the other.  None means that the prefix was removed.

    Paths are compared by identity, so an equal path in a new object counts as a change.
    """
    if isinstance(after, RouteTable) and (changes := after.changes_since(before)) is not None:
        return changes
    result: dict[Prefix, Path | None] = dict.fromkeys(before.keys() - after.keys())
    result.update((prefix, path) for prefix, path in after.items() if before.get(prefix) is not path)
    return result


def apply_changes[K, V](table: MutableMapping[K, V], changes: Mapping[K, V | None]) -> None:
    """Set the new values in `table`, and remove the keys whose new value is None."""
    for key, value in changes.items():
        set_or_remove(table, key, value)
