"""Dictionaries for state of which little changes at a time, such as one of 10,000 Services."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping, MutableMapping, ValuesView
from itertools import chain, compress
from operator import is_not
from typing import Any, Final, overload

_SHARDS: Final = 127
"""About the square root of 10,000 keys.  A prime, so that the hashes in a shard end differently."""
_MISSING: Final = object()
_EMPTY_SHARD: Final[dict[Any, Any]] = {}


class CopyOnWriteDict[K, V](MutableMapping[K, V]):  # noqa: PLW1641
    """A dictionary that is cheap to copy, and to compare with its copies (`find_changed_keys`).

    The keys are spread over shards by their hash, so they have no order.  A copy shares each shard with its
    original until one of both writes to it.
    """

    __slots__ = ("_private", "_shards")

    def __init__(self) -> None:
        self._shards: list[dict[K, V]] = [_EMPTY_SHARD] * _SHARDS
        self._private = 0
        """One bit for each shard that no other dictionary has."""

    def copy(self) -> CopyOnWriteDict[K, V]:
        other: CopyOnWriteDict[K, V] = CopyOnWriteDict()
        other._shards, self._private = self._shards.copy(), 0
        return other

    def _find_writable_shard(self, key: K) -> dict[K, V]:
        index = hash(key) % _SHARDS
        if not self._private & 1 << index:
            self._shards[index] = self._shards[index].copy()
            self._private |= 1 << index
        return self._shards[index]

    def __setitem__(self, key: K, value: V) -> None:
        self._find_writable_shard(key)[key] = value

    def __delitem__(self, key: K) -> None:
        del self._find_writable_shard(key)[key]

    def __getitem__(self, key: K) -> V:
        return self._shards[hash(key) % _SHARDS][key]

    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get[T](self, key: K, default: V | T, /) -> V | T: ...
    def get(self, key: K, default: object = None, /) -> object:
        return self._shards[hash(key) % _SHARDS].get(key, default)

    def __contains__(self, key: Any) -> bool:
        return key in self._shards[hash(key) % _SHARDS]

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._shards)

    def __len__(self) -> int:
        return sum(map(len, self._shards))

    def __eq__(self, other: object) -> bool:
        return self._shards == other._shards if isinstance(other, CopyOnWriteDict) else super().__eq__(other)

    def __repr__(self) -> str:
        return repr(dict(self))

    def values(self) -> ValuesView[V]:
        return _Values(self)

    def items(self) -> ItemsView[K, V]:
        return _Items(self)


class _Values[V](ValuesView[V]):
    """Iterates as fast as a `dict`.  The base class would look up each key."""

    _mapping: CopyOnWriteDict[Any, V]

    def __iter__(self) -> Iterator[V]:
        return chain.from_iterable(map(dict.values, self._mapping._shards))


class _Items[K, V](ItemsView[K, V]):
    """See `_Values`."""

    _mapping: CopyOnWriteDict[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return chain.from_iterable(map(dict.items, self._mapping._shards))


def find_changed_keys[K](before: Mapping[K, object], after: Mapping[K, object]) -> set[K]:
    """Return the keys that were added or removed, or whose value is another object, even an equal one."""
    if before is after:
        return set()
    if isinstance(before, CopyOnWriteDict) and isinstance(after, CopyOnWriteDict):
        old, new = before._shards, after._shards
        pairs = compress(zip(old, new, strict=True), map(is_not, old, new, strict=True))
        return {key for pair in pairs for key in find_changed_keys(*pair)}
    changed = {key for key, value in after.items() if before.get(key, _MISSING) is not value}
    return changed | (before.keys() - after.keys())


class CommonKeys[K]:
    """Follows the keys that two mappings have in common.  Each change must come as a new mapping."""

    def __init__(self) -> None:
        self._mappings: tuple[Mapping[K, object], Mapping[K, object]] = {}, {}
        self._keys: frozenset[K] = frozenset()

    def update(self, first: Mapping[K, object], second: Mapping[K, object]) -> frozenset[K]:
        changed = find_changed_keys(self._mappings[0], first) | find_changed_keys(self._mappings[1], second)
        self._mappings = first, second
        if (common := {key for key in changed if key in first and key in second}) != changed & self._keys:
            self._keys = (self._keys - changed) | common
        return self._keys


def set_or_remove[K, V](values: MutableMapping[K, V], key: K, value: V | None) -> None:
    """Set a value, or remove the key if the value is None."""
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value


def put_as_newest[K, V](values: dict[K, V], key: K, value: V, limit: int) -> None:
    """Set a value and move its key to the end.  Beyond `limit` keys, drop the first one."""
    values.pop(key, None)
    values[key] = value
    if len(values) > limit:
        del values[next(iter(values))]
