"""Captures the ARP and NDP frames of the drill's VIP, if this machine may, and describes those of a step."""

from __future__ import annotations

import time
from collections.abc import Iterable
from itertools import groupby
from typing import Final

import trio

from crier.documents.speaker_documents import HostDocument
from crier.inspect.cluster import Speaker
from crier_cli.common.cluster import fetch_from_speakers
from crier_cli.common.command import Command
from crier_cli.wire import CannotCapture, LiveCapture, NeighborFrame, describe_frame

MAX_LINES: Final = 4


class Frames:
    """The capture of one drill."""

    def __init__(self) -> None:
        self.capture: LiveCapture | None = None
        self.obstacle = ""
        """Why this machine cannot capture."""
        self._nodes_by_mac: dict[str, str] = {}

    async def start(self, command: Command, speakers: Iterable[Speaker], address: str) -> None:
        capture = LiveCapture([address])
        try:
            await trio.to_thread.run_sync(capture.start)
        except CannotCapture as problem:
            self.obstacle = str(problem)
            return
        self.capture = capture
        hosts, _ = await fetch_from_speakers(command, speakers, "/host", HostDocument)
        self._nodes_by_mac = {each.mac: node for node, host in hosts.items() for each in host.interfaces}

    def stop(self) -> None:
        if self.capture:
            self.capture.stop()

    def _describe_frame(self, frame: NeighborFrame) -> str:
        """Leave out a node's MAC address, so that the line fits into a terminal."""
        return describe_frame(frame, self._nodes_by_mac).replace(f" ({frame.mac})", "")

    def describe(self, since: float, *, origin: float) -> tuple[str, ...]:
        """Return the first frames after `since`, with times from `origin`.  Repetitions share a line."""
        if self.capture is None:
            return ()
        unix_offset = time.time() - time.perf_counter()
        frames = self.capture.frames(since + unix_offset, time.time())
        lines = []
        for text, group in groupby(frames, self._describe_frame):
            first, *repeated = group
            count = f" x{1 + len(repeated)}" if repeated else ""
            lines.append(f"{(first.at - unix_offset - origin) * 1000:4.0f} ms {text}{count}")
        return tuple(lines[:MAX_LINES])
