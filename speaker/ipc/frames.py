"""Reads frames from the socket between the data plane and the control plane.

These are the two processes of a speaker.  A *frame* is one message: `HEADER` bytes with the length, and then
the body.
"""

from __future__ import annotations

from typing import Final

import trio

from speaker.ipc.messages import HEADER, frame_length

READ_SIZE: Final = 64 * 1024


class FrameReader:
    """Splits the byte stream of the socket into length-prefixed messages."""

    def __init__(self, stream: trio.abc.ReceiveStream) -> None:
        self._stream = stream
        self._buffer = bytearray()

    async def read(self) -> bytes | None:
        """Return the body of the next frame, or None if the other process closed the socket.

        Raises MessageError if the frame is too long.
        """
        if not await self._fill(HEADER):
            return None
        end = HEADER + frame_length(bytes(self._buffer[:HEADER]))
        if not await self._fill(end):
            return None
        body = bytes(memoryview(self._buffer)[HEADER:end])
        del self._buffer[:end]
        return body

    async def _fill(self, size: int) -> bool:
        """Read until the buffer has `size` bytes.  Return False if the socket is closed before."""
        while len(self._buffer) < size:
            try:
                data = await self._stream.receive_some(READ_SIZE)
            except trio.BrokenResourceError, trio.ClosedResourceError:
                return False
            if not data:
                return False
            self._buffer += data
        return True
