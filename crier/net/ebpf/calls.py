"""Uses BPF maps and programs through their file descriptors, with the system call bpf(2).

All functions raise OSError if the kernel refuses.  The layouts are those of `union bpf_attr` in linux/bpf.h.
"""

from __future__ import annotations

import ctypes
import enum
import errno
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

Buffer: TypeAlias = "ctypes.Array[ctypes.c_char]"

_SYSTEM_CALLS: Final = {"x86_64": 321, "aarch64": 280, "riscv64": 280}
"""The number of bpf(2) on each architecture."""
_MACHINE: Final = os.uname().machine
_libc: Final = ctypes.CDLL(None, use_errno=True)
_ATTRIBUTES: Final = 96
"""Bytes that the kernel gets with each command.  Those that a command does not use must be 0."""
_BATCH: Final = 4096
"""Number of entries that one system call reads.  That takes less than a millisecond."""
_HASH, _NO_PREALLOCATION, _IF_NEW = 1, 1, 1
"""BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC and BPF_NOEXIST."""
_PER_CPU_TYPES: Final = (5, 6)
"""BPF_MAP_TYPE_PERCPU_HASH and BPF_MAP_TYPE_PERCPU_ARRAY."""


class Command(enum.IntEnum):
    """The commands of bpf(2) that are used here (`enum bpf_cmd`)."""

    MAP_CREATE = 0
    MAP_LOOKUP_ELEM = 1
    MAP_UPDATE_ELEM = 2
    MAP_DELETE_ELEM = 3
    MAP_GET_NEXT_KEY = 4
    OBJ_PIN = 6
    OBJ_GET = 7
    PROG_ATTACH = 8
    PROG_DETACH = 9
    PROG_TEST_RUN = 10
    OBJ_GET_INFO_BY_FD = 15
    PROG_QUERY = 16
    MAP_LOOKUP_BATCH = 24


def make_attributes(layout: str, *values: int | bytes) -> Buffer:
    """Return a `union bpf_attr` that begins with these values.  `layout` is a format of `struct`."""
    return ctypes.create_string_buffer(struct.pack(layout, *values), _ATTRIBUTES)


def call(command: Command, attributes: Buffer) -> int:
    """Run a command.  The kernel may write results into `attributes`."""
    number = _SYSTEM_CALLS.get(_MACHINE)
    if number is None:
        raise OSError(errno.ENOSYS, f"BPF on {_MACHINE} is not supported")
    result: int = _libc.syscall(number, int(command), attributes, _ATTRIBUTES)
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def _copy(data: bytes, size: int) -> Buffer:
    """Return a buffer for the kernel, which reads `size` bytes without knowing the buffer's length."""
    if len(data) != size:
        raise ValueError(f"{len(data)} bytes instead of {size}")
    return ctypes.create_string_buffer(data, size)


def _read_info(fd: int, layout: str) -> tuple[int, ...]:
    """Return the first fields of `struct bpf_map_info` or `struct bpf_prog_info`."""
    info = ctypes.create_string_buffer(struct.calcsize(layout))
    call(Command.OBJ_GET_INFO_BY_FD, make_attributes("=IIQ", fd, len(info), ctypes.addressof(info)))
    return struct.unpack(layout, info.raw)


def _count_possible_cpus() -> int:
    """Return the number of values that each entry of a per-CPU map has."""
    total = 0
    for part in Path("/sys/devices/system/cpu/possible").read_text(encoding="ascii").split(","):
        first, _, last = part.partition("-")
        total += int(last or first) - int(first) + 1
    return total


def open_pinned(path: Path) -> int:
    """Return a descriptor of the map that a file in a bpffs stands for."""
    name = ctypes.create_string_buffer(os.fsencode(path))
    return call(Command.OBJ_GET, make_attributes("=Q", ctypes.addressof(name)))


def pin(fd: int, path: Path) -> None:
    """Let a map live until this new file in a bpffs is deleted."""
    name = ctypes.create_string_buffer(os.fsencode(path))
    call(Command.OBJ_PIN, make_attributes("=QI", ctypes.addressof(name), fd))


class Map:
    """A map of the kernel.  The value of a per-CPU map is the values of all CPUs, one after the other."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        kind, self.id, self.key_size, self.value_size, self.max_entries = _read_info(fd, "=5I")
        if kind in _PER_CPU_TYPES:
            # The kernel pads each CPU's value to a multiple of 8 bytes.
            self.value_size = (self.value_size + 7) // 8 * 8 * _count_possible_cpus()

    @classmethod
    def create_hash(cls, name: str, key_size: int, value_size: int, max_entries: int) -> Map:
        """Create a hash table that takes the memory of an entry only when the entry is added."""
        sizes = key_size, value_size, max_entries
        attributes = make_attributes("=5I8x15s", _HASH, *sizes, _NO_PREALLOCATION, name.encode())
        return cls(call(Command.MAP_CREATE, attributes))

    def _call(self, command: Command, key: bytes | None, value: Buffer | None, flags: int = 0) -> bool:
        """Run a command for one entry.  Return False if it is missing, or exists despite `_IF_NEW`."""
        key_buffer = None if key is None else _copy(key, self.key_size)
        addresses = [0 if each is None else ctypes.addressof(each) for each in (key_buffer, value)]
        try:
            call(command, make_attributes("=I4xQQQ", self.fd, *addresses, flags))
        except FileNotFoundError, FileExistsError:
            return False
        return True

    def get(self, key: bytes) -> bytes | None:
        value = ctypes.create_string_buffer(self.value_size)
        return value.raw if self._call(Command.MAP_LOOKUP_ELEM, key, value) else None

    def put(self, key: bytes, value: bytes) -> None:
        self._call(Command.MAP_UPDATE_ELEM, key, _copy(value, self.value_size))

    def add(self, key: bytes, value: bytes) -> bool:
        """Add an entry unless the key has one.  Return whether it was added."""
        return self._call(Command.MAP_UPDATE_ELEM, key, _copy(value, self.value_size), _IF_NEW)

    def delete(self, key: bytes) -> None:
        """Delete an entry if it exists."""
        self._call(Command.MAP_DELETE_ELEM, key, None)

    def read(self) -> dict[bytes, bytes]:
        """Return all entries, with two system calls for each.  Large maps need `read_batches`."""
        found: dict[bytes, bytes] = {}
        key: bytes | None = None
        following = ctypes.create_string_buffer(self.key_size)
        for _ in range(self.max_entries):  # after a deleted key, the kernel begins again
            if not self._call(Command.MAP_GET_NEXT_KEY, key, following):
                break
            key = following.raw
            if (value := self.get(key)) is not None:
                found[key] = value
        return found

    def read_batches(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the entries of a hash table in batches: all keys of a batch, and all its values."""
        keys = ctypes.create_string_buffer(_BATCH * self.key_size)
        values = ctypes.create_string_buffer(_BATCH * self.value_size)
        position = ctypes.create_string_buffer(8)
        outputs = [ctypes.addressof(each) for each in (position, keys, values)]
        # The kernel writes into `position` where to go on.  The first call starts at NULL, and the last one
        # fails with ENOENT although it may return entries.
        start, is_last = 0, False
        while not is_last:
            # in_batch, out_batch, keys, values, count, map_fd.  The kernel replaces `count` by the result.
            attributes = make_attributes("=4QII", start, *outputs, _BATCH, self.fd)
            try:
                call(Command.MAP_LOOKUP_BATCH, attributes)
            except FileNotFoundError:
                is_last = True
            (count,) = struct.unpack_from("=32xI", attributes)
            yield (
                ctypes.string_at(keys, count * self.key_size),
                ctypes.string_at(values, count * self.value_size),
            )
            start = ctypes.addressof(position)


class RunResult(NamedTuple):
    """The result of `Program.run`."""

    verdict: int
    """The return value of the program (TC_ACT_...)."""
    frame: bytes
    """The frame as the program has left it."""
    nanoseconds: int
    """The average time of one run."""


class Program:
    """A loaded program."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        _, self.id = _read_info(fd, "=II")

    def run(self, frame: bytes, *, context: bytes = b"", repeat: int = 1) -> RunResult:
        """Run the program with a frame.  `context`: the first fields of a `struct __sk_buff`.

        The kernel does not act on the verdict, so a redirected frame goes nowhere.
        """
        given, fields = _copy(frame, len(frame)), _copy(context, len(context))
        # The program may make the frame longer.
        result = ctypes.create_string_buffer(len(frame) + 256)
        attributes = make_attributes(
            "=4I2Q4IQ",
            # prog_fd, retval, data_size_in, data_size_out, data_in, data_out
            *(self.fd, 0, len(given), len(result), ctypes.addressof(given), ctypes.addressof(result)),
            # repeat, duration, ctx_size_in, ctx_size_out, ctx_in
            *(repeat, 0, len(context), 0, ctypes.addressof(fields) if context else 0),
        )
        call(Command.PROG_TEST_RUN, attributes)
        verdict, length, nanoseconds = struct.unpack_from("=4xi4xI20xI", attributes)
        return RunResult(verdict, result.raw[:length], nanoseconds)
