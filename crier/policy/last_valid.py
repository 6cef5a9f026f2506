"""Keeps the last valid version of configuration objects.

If a user makes a mistake in an object, its previous version stays in use. All other objects change as usual.
So a typo in one pool takes no address away from its Services.  The controller and the speakers keep these
versions only in memory.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from typing import Protocol

from crier.kube.model.errors import Problem


class ConfigObject(Protocol):
    """An object of the configuration."""

    @property
    def name(self) -> str: ...
    @property
    def key(self) -> str: ...
    @property
    def uid(self) -> str: ...


class PreviousVersions[T: ConfigObject]:
    """Remembers the version of each object that is in use."""

    def __init__(self) -> None:
        self._in_use: dict[Hashable, T] = {}

    def choose(self, newest: Iterable[T], faulty: Collection[str]) -> tuple[T, ...]:
        """Return the version of each object to use.

        `faulty`: the names of the objects whose newest version has errors. Such an object is returned in its
        previous version, or as it is if there is none.
        """
        chosen: list[T] = []
        in_use: dict[Hashable, T] = {}
        for source in newest:
            # With the UID, an object that was deleted and created again has no previous version.
            identity = source.key, source.uid
            version = self._in_use.get(identity) if source.name in faulty else source
            if version is not None:
                in_use[identity] = version
            chosen.append(version or source)
        self._in_use = in_use
        return tuple(chosen)


class LastValid[T: ConfigObject, V]:
    """Reads the objects of one kind, and keeps the last valid version of each."""

    def __init__(self, read: Callable[[Iterable[T]], tuple[V, Sequence[Problem]]]) -> None:
        """Wrap a parser, which returns what is valid in the objects, and their errors."""
        self._read = read
        self._versions = PreviousVersions[T]()

    def read(self, newest: Iterable[T]) -> tuple[V, Sequence[Problem]]:
        """Return what is valid in the objects to use, and all errors of the newest versions."""
        newest = tuple(newest)
        value, problems = self._read(newest)
        # An overlap of two pools needs no memory: `read_pools` settles it, in the same way after a restart.
        faulty = {each.name for each in problems if each.overlapped_pool in ("", each.name)}
        chosen = self._versions.choose(newest, faulty)
        # If a previous version was chosen, parse again with it, but keep the errors of the newest versions.
        if chosen != newest:
            value, _ = self._read(chosen)
        return value, problems
