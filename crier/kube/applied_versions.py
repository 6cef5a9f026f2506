"""Tells up to which resourceVersion a program has applied the objects of each kind.

Whoever has changed an object can wait until `/status` shows at least its resourceVersion.  The program has
then decided about the change.  Its writes and its messages to other processes may still be under way.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from crier.kube.resources import Resource
from crier.kube.watch import Mirror
from crier.ops.pacing import Wakeup


class AppliedVersions:
    """Follows a loop that reads `mirrors` in a *pass* each time that `due` is set."""

    def __init__(self, mirrors: Mapping[Resource, Mirror[Any]], due: Wakeup) -> None:
        self._mirrors, self._due = mirrors, due
        self._of_last_pass: dict[str, int] | None = None
        self._is_in_pass = False
        self.has_postponed = False
        """True while the last pass has left some changes to a later one."""

    @contextmanager
    def applying(self) -> Iterator[None]:
        """Run a pass.  Enter this context before the next `await` after the wakeup."""
        received, self._is_in_pass = self._read_received(), True
        yield
        self._is_in_pass = False
        if not self.has_postponed:
            self._of_last_pass = received

    def read(self) -> dict[str, int]:
        """Return the versions by the plural of their kind; none before the first pass has ended."""
        if self._of_last_pass is None:
            return {}
        if not (self._is_in_pass or self._due.is_set or self.has_postponed):
            self._of_last_pass = self._read_received()  # the changes since the last pass needed none
        return self._of_last_pass

    def _read_received(self) -> dict[str, int]:
        return {kind.plural: mirror.received_version for kind, mirror in self._mirrors.items()}
