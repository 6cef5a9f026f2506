"""Reads from the verifier's log how near a program comes to the kernel's limits."""

from __future__ import annotations

import re
import struct
from typing import Final, NamedTuple

_INSTRUCTION: Final = struct.Struct("<BB2xi")
_CALL, _LOAD_64 = 0x85, 0x18
_OWN_FUNCTION, _OWN_CALLBACK = 1, 4
"""The values of the source register with which these two instructions name a function of the program."""
_FRAME_UNIT: Final = 32
"""Older kernels round the frame of each function up to so many bytes."""


class Effort(NamedTuple):
    instructions: int
    """The number that the verifier has visited."""
    stack: int
    """Bytes for the deepest chain of calls."""


def read_effort(log: str, instructions: bytes) -> Effort:
    visited = int(re.search(r"^processed (\d+) insns", log, re.MULTILINE)[1])
    if deepest := re.search(r"^stack depth .*max (\d+)", log, re.MULTILINE):
        return Effort(visited, int(deepest[1]))
    # Older kernels give only the frame of each function.
    depths = re.search(r"^stack depth ([\d+]+)", log, re.MULTILINE)[1].split("+")
    frames = [-(-max(int(depth), 1) // _FRAME_UNIT) * _FRAME_UNIT for depth in depths]
    callees = _list_callees(instructions)
    if len(callees) != len(frames):  # the kernel has removed a function as dead code, and does not say which
        return Effort(visited, sum(frames))

    def measure(function: int) -> int:
        return frames[function] + max(map(measure, callees[function]), default=0)

    return Effort(visited, measure(0))


def _list_callees(instructions: bytes) -> list[set[int]]:
    """Return the numbers of the functions that each function calls."""
    targets = {
        place: place + 1 + distance
        for place, (code, registers, distance) in enumerate(_INSTRUCTION.iter_unpack(instructions))
        if (code, registers >> 4) in ((_CALL, _OWN_FUNCTION), (_LOAD_64, _OWN_CALLBACK))
    }
    starts = sorted({0, *targets.values()})
    return [
        {starts.index(target) for place, target in targets.items() if start <= place < end}
        for start, end in zip(starts, [*starts[1:], len(instructions)], strict=True)
    ]
