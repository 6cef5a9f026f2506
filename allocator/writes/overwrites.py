"""Detects another client that undoes the controller's writes, and decides how long to wait.  Does no I/O.

The controller calls `find_pause` before each write, and `record_write` after it.  For example, Crier writes
192.0.2.10 into a Service's status, and a second load balancer at once replaces it by its own 198.51.100.7:

1. After the first time, the controller writes 192.0.2.10 again.
2. After the second time, the status is *shared*: the controller writes both addresses.  Some load balancers
   accept that.
3. From the third time on, the controller pauses before it writes, for 10 s, 20 s, 40 s and so on.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from typing import Final

import msgspec

from crier.kube.model.field_managers import OWN_MANAGER
from crier.ops.text import escape_and_cut

MAX_UNDONE: Final = 3
"""Number of writes that another client may undo in a row before the controller waits."""
UNDO_WINDOW: Final = 10.0
"""Seconds in which a change by another client counts as undoing the write.  After a later change the write is
repeated at once, so that the VIP works most of the time."""
FIRST_PAUSE: Final = 10.0
MAX_PAUSE: Final = 300.0
"""Longest pause in seconds.  The pause doubles each time until it reaches this limit."""


@dataclass(slots=True)
class _LastWrite:
    content: object
    written_at: float
    undone: int = 0
    """Number of times in a row that another client undid this write."""
    is_undone: bool = False
    """True once `find_pause` has counted this write as undone."""
    retry_at: float = 0.0


@dataclass(frozen=True, slots=True)
class Pause:
    """The order to delay a write, because another client keeps undoing it."""

    until: float
    """Time before which the write must not be repeated."""
    undone: int
    """Number of times in a row that the write was undone."""
    is_new: bool
    """True the first time that this pause is reported."""


class OverwriteDetector:
    """Notices when another client keeps undoing the writes to a Service, and pauses these writes."""

    def __init__(self) -> None:
        self.undone = 0
        """Number of writes that another client undid within `UNDO_WINDOW` seconds."""
        self._last: dict[str, _LastWrite] = {}
        """The last write to each object, the oldest first."""
        self._shared: set[str] = set()
        """The objects of which another client has undone two writes in a row."""

    def record_write(self, name: str, content: object, now: float) -> None:
        """Record a write to an object, after the API has confirmed it."""
        last = self._last.pop(name, None)
        undone = last.undone if last is not None and last.content == content else 0
        self._last[name] = _LastWrite(content, now, undone)
        for key in list(itertools.islice(self._last, 2)):  # remove entries faster than they are added
            if self._last[key].written_at < now - UNDO_WINDOW - MAX_PAUSE:
                del self._last[key]

    def find_pause(self, name: str, content: object, now: float) -> Pause | None:
        """Return a `Pause` if another client has undone the same write too often; None if it may be sent.

        A write counts as undone when the controller needs to write the same `content` again.
        """
        last = self._last.get(name)
        if last is None or last.content != content:
            return None
        is_new = not last.is_undone
        if is_new:
            last.is_undone = True
            last.undone = last.undone + 1 if now - last.written_at < UNDO_WINDOW else 0
            if last.undone:
                self.undone += 1
            # The second undone write: try a shared status before the first pause.
            if last.undone == MAX_UNDONE - 1:
                self._shared.add(name)
            elif last.undone >= MAX_UNDONE:  # the other client accepts no shared status
                self._shared.discard(name)
                doublings = min(last.undone - MAX_UNDONE, 16)  # the limit keeps the power from overflowing
                last.retry_at = now + min(MAX_PAUSE, FIRST_PAUSE * 2**doublings)
        return Pause(last.retry_at, last.undone, is_new) if now < last.retry_at else None

    def keeps_foreign_addresses(self, name: str) -> bool:
        """Return whether writes to this object should keep what the other client has written."""
        return name in self._shared

    def end_sharing(self) -> set[str]:
        """Stop keeping foreign addresses, as their load balancer may be gone by now.  Return the objects."""
        shared, self._shared = self._shared, set()
        return shared

    def forget(self, name: str) -> None:
        """Forget an object that was deleted."""
        self._shared.discard(name)
        self._last.pop(name, None)


class _ManagerWire(msgspec.Struct, frozen=True):
    manager: str = ""
    time: str = ""
    subresource: str = ""
    fields: msgspec.Raw = msgspec.field(default=msgspec.Raw(), name="fieldsV1")
    """The fields of the object that belong to this client."""

    @property
    def has_addresses(self) -> bool:
        return b'"f:ingress"' in bytes(self.fields)


class _MetadataWire(msgspec.Struct, frozen=True):
    managed_fields: tuple[_ManagerWire, ...] = msgspec.field(default=(), name="managedFields")


class _ObjectWire(msgspec.Struct, frozen=True):
    metadata: _MetadataWire


_DECODER: Final = msgspec.json.Decoder(_ObjectWire)


def name_last_writer(document: bytes) -> str:
    """Return the name of the client, other than Crier, that changed the object last, for an Event.

    A client that has written the addresses in a Service's status takes precedence.
    """
    try:
        managers = _DECODER.decode(document).metadata.managed_fields
    except msgspec.MsgspecError, UnicodeDecodeError:
        managers = ()
    others = [entry for entry in managers if entry.manager not in ("", OWN_MANAGER)]
    if not others:
        return "Another client, which the API does not name,"
    last = max(others, key=lambda entry: (entry.has_addresses, entry.time, entry.subresource == "status"))
    return f'The client "{escape_and_cut(last.manager, 100)}"'
