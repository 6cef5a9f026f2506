"""Shows on the terminal's last line what a subcommand is waiting for.

Requests to Crier's pods and to the Kubernetes API appear by themselves.  Put each other wait into
`waiting_for`.  `Output` erases the line before it writes, so nothing of it stays on the screen.
"""

from __future__ import annotations

import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, TextIO

from crier.ops.text import escape_and_cut, short_list

if TYPE_CHECKING:
    from crier.inspect.pod_client import PodClient

SHOW_AFTER: Final = 0.5
"""Seconds until the line appears.  Python's start has taken about as long before."""
UPDATE_INTERVAL: Final = 0.2
SLOW_POD: Final = 1.0
"""Seconds after which a pod that has not responded counts as slow."""
DIAGNOSIS: Final = "the diagnosis"
"""In a large cluster, it computes for seconds."""


class ProgressLine:
    """The line.  A process has only one, `LINE`, because all its streams share the terminal."""

    def __init__(self) -> None:
        self._terminal: TextIO | None = None
        self._shown = ""
        self._waits: list[str] = []
        self._is_paused = False
        self._drawing = threading.RLock()
        self.pods: PodClient | None = None

    @contextmanager
    def shown_on(self, terminal: TextIO) -> Iterator[None]:
        self._terminal = terminal
        try:
            yield
        finally:
            self.erase()
            self._terminal = self.pods = None

    @contextmanager
    def waiting_for(self, what: str) -> Iterator[None]:
        """Name what the block waits for; "" hides the line.  Of several waits, the newest is shown."""
        self._waits.append(what)
        try:
            self.update()  # a block that only computes keeps the timer from doing that
            yield
        finally:
            self._waits.remove(what)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Leave the terminal to another program, such as an exec plugin.  Can be used in any thread."""
        self._is_paused = True
        try:
            self.erase()
            yield
        finally:
            self._is_paused = False

    def erase(self) -> None:
        with self._drawing:
            if self._shown:
                self._write(f"\r{' ' * len(self._shown)}\r")
                self._shown = ""

    def update(self) -> None:
        if self._terminal is None:
            return
        what = self._describe_wait()
        width = shutil.get_terminal_size().columns - 1  # a line that wraps could not be erased
        text = escape_and_cut(f"waiting for {what}")[:width] if what else ""
        with self._drawing:
            if text != self._shown and not self._is_paused:
                self.erase()
                self._write(text)
                self._shown = text

    def _describe_wait(self) -> str:
        # A named wait may poll the pods.  Only a slow pod replaces its name, so that the line is steady.
        if self.pods and (names := self.pods.pending_for(SLOW_POD if self._waits else 0)):
            return f"{short_list(sorted(names))}, at most {self.pods.timeout:g} s"
        return self._waits[-1] if self._waits else "the Kubernetes API"

    def _write(self, text: str) -> None:
        assert self._terminal is not None
        with suppress(OSError):  # a closed terminal must not stop a drain halfway
            self._terminal.write(text)
            self._terminal.flush()


LINE: Final = ProgressLine()
waiting_for: Final = LINE.waiting_for
