"""Loads the programs and maps of an object file into the kernel, with the library libbpf.

The speaker loads the program that keeps connections alive when a VIP moves.  ctypes calls the library.
"""

from __future__ import annotations

import ctypes
import errno
import functools
import os
import re
from collections.abc import Callable, Iterator, Mapping
from ctypes import c_char_p, c_int, c_size_t, c_uint32, c_void_p
from pathlib import Path
from typing import Final, NamedTuple

LIBRARY: Final = "libbpf.so.1"
_LOG_SIZE: Final = 1 << 20
"""Bytes for the messages of the kernel's verifier about one program."""
_LOG_LEVEL: Final = 4
"""BPF_LOG_STATS: the verifier writes only its error and its statistics.  A trace of the instructions can fill
any buffer, and then kernels before 6.4 lose the error.
"""
_LAST_LINES, _LINE_LENGTH = 4, 200
"""The number of lines of the verifier's log in the text of an error, and their length."""
_STATISTICS: Final = re.compile(
    r"verification time |stack depth (max )?\d|(insns )?processed \d|subprog \d+ .* insns_self "
)
"""Matches the lines of the verifier's log that have only statistics."""
_INSTRUCTION_SIZE: Final = 8

_FUNCTIONS: Final = {
    "libbpf_set_print": (c_void_p, [c_void_p]),
    "bpf_object__open_file": (c_void_p, [c_char_p, c_void_p]),
    "bpf_object__load": (c_int, [c_void_p]),
    "bpf_object__close": (None, [c_void_p]),
    "bpf_object__next_map": (c_void_p, [c_void_p, c_void_p]),
    "bpf_object__next_program": (c_void_p, [c_void_p, c_void_p]),
    "bpf_map__name": (c_char_p, [c_void_p]),
    "bpf_map__fd": (c_int, [c_void_p]),
    "bpf_map__reuse_fd": (c_int, [c_void_p, c_int]),
    "bpf_map__set_max_entries": (c_int, [c_void_p, c_uint32]),
    "bpf_program__name": (c_char_p, [c_void_p]),
    "bpf_program__fd": (c_int, [c_void_p]),
    "bpf_program__insns": (c_void_p, [c_void_p]),
    "bpf_program__insn_cnt": (c_size_t, [c_void_p]),
    "bpf_program__set_log_level": (c_int, [c_void_p, c_uint32]),
    "bpf_program__set_log_buf": (c_int, [c_void_p, c_char_p, c_size_t]),
}
"""The result and the arguments of each function."""


class VerifierError(OSError):
    """The kernel's verifier has refused a program.  The text ends with its last lines."""


class NoLibrary(OSError):
    """libbpf is not installed."""


class Loaded(NamedTuple):
    """File descriptors by their names in the source.  The caller must close them."""

    programs: dict[str, int]
    maps: dict[str, int]

    def close(self) -> None:
        for fd in (*self.programs.values(), *self.maps.values()):
            os.close(fd)


class Verified(NamedTuple):
    """A program that the verifier has accepted."""

    name: str
    instructions: bytes
    """Those of the program, and then those of the functions that it calls."""
    log: str


@functools.cache
def _open_library() -> ctypes.CDLL:
    try:
        # PyDLL keeps the GIL during a call.  Beside a busy thread, each of the many short calls would wait
        # milliseconds to get it back.  Only the verification takes long.
        library = ctypes.PyDLL(LIBRARY, use_errno=True)
        library.bpf_object__load = ctypes.CDLL(LIBRARY).bpf_object__load  # type: ignore[attr-defined]
    except OSError:
        raise NoLibrary(errno.ELIBACC, f"{LIBRARY} is missing") from None
    for name, (result, arguments) in _FUNCTIONS.items():
        function = getattr(library, name)
        function.restype = result
        function.argtypes = arguments
    library.libbpf_set_print(None)  # it would write to stderr, between the lines of the log
    return library


def load(
    path: Path,
    *,
    sizes: Mapping[str, int] | None = None,
    reuse: Mapping[str, int] | None = None,
    on_verified: Callable[[Verified], None] | None = None,
) -> Loaded:
    """Load all programs and maps of an object file.  Raises OSError, or its subclass NoLibrary.

    `sizes`: the largest number of entries of some maps, instead of that in the source.
    `reuse`: the descriptors of existing maps that take the place of some maps.
    `on_verified` is called for each program.
    """
    library = _open_library()
    handle = library.bpf_object__open_file(os.fsencode(path), None)
    if not handle:
        code = ctypes.get_errno()
        raise OSError(code, f"{path.name}: {os.strerror(code)}")
    try:
        maps = dict(_list_parts(handle, library.bpf_object__next_map, library.bpf_map__name))
        programs = dict(_list_parts(handle, library.bpf_object__next_program, library.bpf_program__name))
        for name, size in (sizes or {}).items():
            _check(library.bpf_map__set_max_entries(maps[name], size))
        for name, fd in (reuse or {}).items():
            _check(library.bpf_map__reuse_fd(maps[name], fd))
        logs = {name: ctypes.create_string_buffer(_LOG_SIZE) for name in programs}
        for name, program in programs.items():
            _check(library.bpf_program__set_log_buf(program, logs[name], _LOG_SIZE))
            _check(library.bpf_program__set_log_level(program, _LOG_LEVEL))
        result = library.bpf_object__load(handle)
        texts = {name: log.value.decode(errors="replace") for name, log in logs.items() if log.value}
        # libbpf stops at the first program that the kernel refuses.
        _check(result, next(reversed(texts.values()), ""))
        if on_verified is not None:
            for name, program in programs.items():
                size = library.bpf_program__insn_cnt(program) * _INSTRUCTION_SIZE
                instructions = ctypes.string_at(library.bpf_program__insns(program), size)
                on_verified(Verified(name, instructions, texts.get(name, "")))
        return Loaded(
            {name: os.dup(library.bpf_program__fd(each)) for name, each in programs.items()},
            {name: os.dup(library.bpf_map__fd(each)) for name, each in maps.items()},
        )
    finally:
        library.bpf_object__close(handle)


def _list_parts(
    handle: int, find_next: Callable[[int, int | None], int | None], find_name: Callable[[int], bytes]
) -> Iterator[tuple[str, int]]:
    """Yield the name and the pointer of each map, or of each program."""
    part = None
    while part := find_next(handle, part):
        yield find_name(part).decode(), part


def _check(result: int, log: str = "") -> None:
    if result < 0:
        lines = _pick_last_lines(log)
        if lines:
            raise VerifierError(-result, f"{os.strerror(-result)} (verifier: {' | '.join(lines)})")
        raise OSError(-result, os.strerror(-result))


def _pick_last_lines(log: str) -> list[str]:
    """Return the verifier's error, without its statistics, which would differ from node to node."""
    lines = (line.strip() for line in log.splitlines())
    return [line[:_LINE_LENGTH] for line in lines if line and not _STATISTICS.match(line)][-_LAST_LINES:]
