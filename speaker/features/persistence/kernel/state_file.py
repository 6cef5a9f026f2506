"""Tells the next speaker on this node what it cannot ask the kernel.

tcx names a program only by its id, and without a bpffs the next speaker cannot read the maps.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final

import msgspec

MAX_SIZE: Final = 4 << 20
_Number = Annotated[int, msgspec.Meta(ge=1, lt=1 << 31)]


class KnownPath(msgspec.Struct, frozen=True, array_like=True):
    """Leads from an interface of this node to another node."""

    link: _Number
    node: Annotated[bytes, msgspec.Meta(min_length=8, max_length=8)]
    mac: Annotated[bytes, msgspec.Meta(min_length=6, max_length=6)]
    serves: bool


class State(msgspec.Struct, frozen=True):
    programs: frozenset[_Number] = frozenset()
    """The ids of this installation's programs that may be attached."""
    interfaces: frozenset[_Number] = frozenset()
    """The interfaces to which they may be attached."""
    paths: tuple[KnownPath, ...] = ()


def read(file: Path) -> State:
    """Return an empty state if the file is missing or invalid."""
    with suppress(OSError, msgspec.DecodeError), file.open("rb") as stream:
        return msgspec.json.decode(stream.read(MAX_SIZE), type=State)
    return State()


class StateFile:
    """The file in which a speaker leaves the state of the BPF program for its successor."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.state = read(file)

    def update(self, **fields: object) -> bool:
        """Replace some fields, in one step that a crash cannot interrupt.  Return whether that works."""
        self.state = msgspec.structs.replace(self.state, **fields)
        new = self._file.with_suffix(".new")
        try:
            new.write_bytes(msgspec.json.encode(self.state))
            new.replace(self._file)
        except OSError:
            return False
        return True
