"""Tells a boot of the node from a restart of its speaker, by a file that the node loses at a boot.

Without the node's directory (`--state-dir`), every start counts as a restart, which withdraws nothing.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from speaker.installation import Installation

_WAITS, _ANNOUNCES = b"waits\n", b"announces\n"
_MAX_SIZE: Final = 64


class BootRecord:
    """Knows whether a speaker has announced routes since the node's boot."""

    def __init__(self, installation: Installation) -> None:
        """Read the record.  Call this before connection persistence starts."""
        self._file, self._text = installation.bgp_file, b""
        try:
            with self._file.open("rb") as stream:
                self._text = stream.read(_MAX_SIZE)
            self.has_booted = self._text == _WAITS
        except OSError:
            # A speaker from before an upgrade may have left only the file of connection persistence.
            self.has_booted = False
            with suppress(OSError):
                self.has_booted = self._file.parent.is_dir() and not installation.state_file.exists()

    def write(self, *, waits: bool) -> None:
        """Record whether the routes for all peers wait.  That counts only until the first announcement."""
        text = _WAITS if waits and self.has_booted and self._text != _ANNOUNCES else _ANNOUNCES
        if text != self._text:
            self._text = text
            with suppress(OSError):
                self._file.write_bytes(text)
