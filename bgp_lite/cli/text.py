"""Reads text as editors save it: UTF-8, with or without a byte order mark, with any line ends.

The command `announce` uses it for stdin, and for the TCP MD5 key in `--password-file`.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Final

from bgp_lite.errors import UsageError

MAX_PASSWORD_FILE: Final = 1 << 16
LINE_END: Final = re.compile(r"\r\n?|\n")


def read_password(file: Path) -> bytes:
    """Return the line of a file that is no comment.  A single line is never a comment.  Raises UsageError."""
    try:
        with file.open("rb") as opened:
            data = opened.read(MAX_PASSWORD_FILE)
    except OSError as problem:
        raise UsageError(f"--password-file {file}: {problem.strerror}") from None
    if b"\0" in data:
        raise UsageError(f"--password-file {file}: this is no plain text; save it as UTF-8")
    lines = [line for line in LINE_END.split(data.decode("utf-8-sig", "surrogateescape")) if line.strip()]
    if len(lines) > 1:
        lines = [line for line in lines if not line.lstrip().startswith("#")]
    if len(lines) != 1:
        raise UsageError(f"--password-file {file}: {len(lines)} lines with a password; it must have one")
    if lines[0] != lines[0].strip():  # some routers allow this
        print(f"--password-file {file}: the blanks around the password are part of it", file=sys.stderr)
    return lines[0].encode("utf-8", "surrogateescape")
