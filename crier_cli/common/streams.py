"""Writes plain text to standard output or standard error, also if the stream is closed or the disk is full.

The help and the start of a subcommand need only this, and not `output.py`, whose library is slow to import.
"""

from __future__ import annotations

import errno
import io
import os
import sys
from typing import Final, TextIO
from weakref import WeakSet

from crier.ops.text import escape_and_cut
from crier_cli.common import progress

MAX_TEXT: Final = 16384
"""Longest cell or line, in characters."""
_streams_without_reader: Final[WeakSet[TextIO]] = WeakSet()


class CannotWrite(Exception):
    """The output could not be written, for example because the disk is full."""


def write(stream: TextIO, text: str) -> None:
    """Write `text` unchanged.  The caller must have removed control characters.

    Raises CannotWrite, but not for standard error, and not if the reader has closed the pipe.
    """
    progress.LINE.erase()
    try:
        stream.write(text)
        stream.flush()
    except OSError as error:
        _discard(stream)
        if isinstance(error, BrokenPipeError) or (sys.platform, error.errno) == ("win32", errno.EINVAL):
            return  # the reader has closed the pipe
        if stream is sys.stderr:
            return  # there is no other place for the error
        raise CannotWrite(f"cannot write the output: {error.strerror}") from None


def print_error(line: str) -> None:
    configure(sys.stderr)
    write(sys.stderr, f"{escape_and_cut(line, MAX_TEXT)}\n")


def configure(stream: TextIO) -> None:
    """Prepare for terminals without UTF-8.  Scripts and units from Windows need the line endings of Linux."""
    if isinstance(stream, io.TextIOWrapper):
        stream.reconfigure(errors="backslashreplace", newline="\n")


def has_reader(stream: TextIO) -> bool:
    """Return False if the stream was closed from the start, or if a write to it has failed."""
    return stream not in _streams_without_reader


def replace_closed_streams() -> None:
    """Replace standard streams that the caller closed (`crier status >&-`), which Python sets to None."""
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, "w", encoding="utf-8"))  # noqa: SIM115
            _streams_without_reader.add(getattr(sys, name))


def _discard(stream: TextIO) -> None:
    """Send what `stream` still buffers, and everything after it, to /dev/null."""
    _streams_without_reader.add(stream)
    null = os.open(os.devnull, os.O_WRONLY)
    os.dup2(null, stream.fileno())
    os.close(null)
