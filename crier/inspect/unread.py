"""Defines `Unread`, which a `ClusterState` has in place of the objects of a kind that was not read.

An empty list would say that no such object exists, and so that a Service has no pod, or a node no VIP.
`Unread` raises `NotRead` at any use instead.  A check is then skipped, and a subcommand ends with the reason.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NoReturn


class NotRead(Exception):
    """Code has used the objects of a kind that was not read.  The text names the kind and the reason."""


class Unread(Mapping[Any, Any]):
    """Stands for a tuple or a mapping of unknown objects."""

    def __init__(self, plural: str, reason: str) -> None:
        self._text = f"{plural} were not read: {reason}"

    def _refuse(self, *_: object) -> NoReturn:
        raise NotRead(self._text)

    __getitem__ = __iter__ = __len__ = _refuse
