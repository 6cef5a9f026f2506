"""Reads and drops the capabilities of the calling thread (capabilities(7)).

Threads and child processes inherit the result.  So drop a capability before the first thread starts.
"""

from __future__ import annotations

import ctypes
import enum
import os
import struct
from typing import Final, NamedTuple

_VERSION_3: Final = 0x20080522
"""_LINUX_CAPABILITY_VERSION_3, the layout of capget(2) with 64 bits for each set."""
_SETS: Final = struct.Struct("=6I")
"""The lower 32 bits of the three sets, and then the upper ones."""


class Capability(enum.IntEnum):
    """The capabilities that are used here, with their numbers in linux/capability.h."""

    NET_ADMIN = 12
    PERFMON = 38
    BPF = 39


class _Sets(NamedTuple):
    effective: int
    permitted: int
    inheritable: int


def _call(function: str, sets: ctypes.Array[ctypes.c_char]) -> None:
    header = ctypes.create_string_buffer(struct.pack("=Ii", _VERSION_3, 0))
    if getattr(ctypes.CDLL(None, use_errno=True), function)(header, sets) < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


def _read() -> _Sets:
    buffer = ctypes.create_string_buffer(_SETS.size)
    _call("capget", buffer)
    words = _SETS.unpack(buffer.raw)
    return _Sets(*(low | high << 32 for low, high in zip(words[:3], words[3:], strict=True)))


def _write(sets: _Sets) -> None:
    words = [*(each & 0xFFFF_FFFF for each in sets), *(each >> 32 for each in sets)]
    _call("capset", ctypes.create_string_buffer(_SETS.pack(*words)))


def find_missing(*wanted: Capability) -> list[Capability]:
    """Return those of the capabilities that this thread does not have in its effective set."""
    effective = _read().effective
    return [each for each in wanted if not effective & 1 << each]


def drop(capability: Capability) -> None:
    """Give a capability up.  With `allowPrivilegeEscalation: false`, no child can get it back."""
    _write(_Sets(*(each & ~(1 << capability) for each in _read())))


def leave_to_children(capability: Capability) -> None:
    """Remove a capability from the effective set only.  A child that executes a program has it again."""
    sets = _read()
    _write(sets._replace(effective=sets.effective & ~(1 << capability)))
