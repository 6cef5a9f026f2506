"""A file on the node in which a speaker tells the next one about connection persistence's BPF program.

It has what the next speaker cannot get from the kernel: tcx names a program only by its id, and without a
bpffs the maps are not readable.

The program forwards packets of open connections to the node that has them, and stays attached while the
speaker restarts.  An *installation* is one deployment of Crier; each has its own file.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final

import msgspec

MAX_SIZE: Final = 4 << 20
_Number = Annotated[int, msgspec.Meta(ge=1, lt=1 << 31)]


class KnownPath(msgspec.Struct, frozen=True, array_like=True):
    """A tested layer 2 path from an interface of this node to another node's MAC address."""

    link: _Number
    """The index of the local interface."""
    node: Annotated[bytes, msgspec.Meta(min_length=8, max_length=8)]
    """The hash of the other node's name."""
    mac: Annotated[bytes, msgspec.Meta(min_length=6, max_length=6)]
    serves: bool
    """True if the node has accepted a test SYN, and so may get new flows with `--balance`."""


class State(msgspec.Struct, frozen=True):
    """The content of the file."""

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
