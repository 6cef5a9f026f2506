"""The control channel of the test client's programs (`queries.py` and `connections.py`).

`prober.py` writes each command to a program's standard input, and reads the result from its standard output.
Both are one line of JSON.
"""

from __future__ import annotations

import json
import os
import sys
from typing import Final

MAX_COMMAND: Final = 64 * 1024
"""Bytes of the longest command.  A longer line counts as the end of the input."""


class Commands:
    """Calls the method `do_NAME` of an object for the command `{"do": NAME, "with": {...}}`."""

    def __init__(self, target: object) -> None:
        self._target = target
        self._data = b""
        os.set_blocking(sys.stdin.fileno(), False)

    def run(self, now: float) -> bool:
        """Run the commands that have arrived.  Return False if the input has ended."""
        data = os.read(sys.stdin.fileno(), 65536)
        *lines, self._data = (self._data + data).split(b"\n")
        for line in lines:
            command = json.loads(line)
            reply = getattr(self._target, f"do_{command['do']}")(now, **command.get("with", {}))
            print(json.dumps(reply), flush=True)
        return bool(data) and len(self._data) <= MAX_COMMAND
