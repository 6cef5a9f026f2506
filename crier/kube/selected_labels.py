"""Saves memory in the local copies (mirrors) of API objects, by keeping only the labels that selectors use.

Users can write more than a MiB of labels into one object, and Crier's pod on every node has a copy of each
Service.  When a pool or advertisement gets a selector with a new label key, the objects are listed again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Any

from crier.kube.watch import Mirror


class SelectedLabels:
    """Tracks the label keys that selectors use, and the mirrors whose objects must keep these labels."""

    def __init__(self) -> None:
        self._keys: frozenset[str] = frozenset()
        self._mirrors: list[Mirror[Any]] = []

    def mirror[T](
        self, decode: Callable[[bytes, AbstractSet[str]], T], *, keep_changes: bool = False
    ) -> Mirror[T]:
        """Return a new mirror. `decode` gets an object's JSON and the keys of the labels to keep.

        With `keep_changes`, the mirror also records which objects have changed.
        """
        mirror = Mirror(lambda data: decode(data, self._keys), keep_changes=keep_changes)
        self._mirrors.append(mirror)
        return mirror

    def keep_keys(self, keys: Iterable[str]) -> bool:
        """Keep the labels with these keys from now on. Return True if all objects have them already.

        Otherwise the objects are read again. Until then, do not use the new selectors: they would find none
        of these labels. The mirrors report a change when they are ready.
        """
        if missing := frozenset(keys) - self._keys:
            self._keys |= missing
            for mirror in self._mirrors:
                mirror.read_again()
        return not self._keys or all(mirror.is_complete for mirror in self._mirrors)
