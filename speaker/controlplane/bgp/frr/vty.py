"""Sends commands to an FRR daemon over its vty socket, as vtysh does.

A command consists of its text and a zero byte.  The response consists of text, three zero bytes and a status
byte (0: success).  If a command opens a section of the configuration, the next commands apply to that
section.

Commands are pipelined, which halves the time for 10,000 of them.  The exception is mgmtd, which FRR has since
version 9: while it works on a command, it loses the next ones.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

MAX_COMMAND: Final = 4000
"""Longest command in bytes.  FRR's buffer has 4,096."""
MAX_RESPONSE: Final = 1 << 26
"""Longest response in bytes: a running configuration with a million prefixes."""
CHUNK: Final = 65536
BULK_READ_THRESHOLD: Final = 100
"""While more responses than this are missing, the reader pauses between two reads."""
READ_INTERVAL: Final = 0.005
"""Seconds between reads while more than `BULK_READ_THRESHOLD` responses are missing.  A daemon writes each
response separately, and reading each one at once would cost more than the commands."""
TIMEOUT: Final = 30.0
"""Seconds without a received byte after which the connection counts as failed."""

MAX_REFUSALS: Final = 10
"""Largest number of commands with an error status that the callers of `Vty` report at once."""

MGMTD: Final = "mgmtd"
"""The daemon that gets each command after its response to the previous one."""

_END: Final = b"\0\0\0"


class VtyError(Exception):
    """The daemon does not run, has ended, or sent an invalid response."""


@dataclass(frozen=True, slots=True)
class Response:
    """A daemon's response to one command."""

    text: str
    status: int

    @property
    def ok(self) -> bool:
        return self.status == 0

    @property
    def why(self) -> str:
        """The daemon's error message in one line, or the status if there is no message."""
        words = " ".join(self.text.split()).lstrip("% ")
        return words or f"status {self.status}"


def encode(command: str) -> bytes:
    """Encode a command.  Raises ValueError for control characters, which could add another command."""
    data = command.encode("utf-8", "surrogateescape")
    if len(data) > MAX_COMMAND:
        raise ValueError(f"a command of {len(data)} bytes is too long for FRR, which takes {MAX_COMMAND}")
    if not data or any(byte < 0x20 or byte == 0x7F for byte in data):
        raise ValueError("a command is one line of printable characters")
    return data + b"\0"


class Decoder:
    """Splits the received bytes into responses."""

    def __init__(self, limit: int = MAX_RESPONSE) -> None:
        self._limit = limit
        self._buffer = bytearray()
        self._searched_to = 0
        """Position in the buffer up to which no response ends."""

    def feed(self, data: bytes) -> list[Response]:
        """Add the received bytes, and return the responses that are complete now.

        Raises VtyError if a response is too long or its terminator is malformed.
        """
        buffer = self._buffer
        buffer += data
        responses: list[Response] = []
        start = 0
        while True:
            at = buffer.find(0, max(self._searched_to, start))
            if at < 0:
                self._searched_to = len(buffer)
                break
            if not _END.startswith(buffer[at : at + 3]):
                raise VtyError("zero bytes in the middle of an answer")
            # The terminator, three zero bytes and the status, has not arrived completely.
            if at + 4 > len(buffer):
                self._searched_to = at
                break
            responses.append(Response(buffer[start:at].decode("utf-8", "replace"), buffer[at + 3]))
            start = self._searched_to = at + 4
        del buffer[:start]
        self._searched_to -= start
        if len(buffer) > self._limit:
            raise VtyError(f"an answer of more than {self._limit} bytes")
        return responses


class Vty:
    """A connection to one daemon.  Only one task may use it, and not after an exception or a cancellation."""

    def __init__(self, stream: trio.abc.HalfCloseableStream, name: str) -> None:
        self._stream, self.name = stream, name
        self._decoder = Decoder()
        self._broken = False

    @classmethod
    async def open(cls, path: Path) -> Vty:
        """Connect and enter privileged mode.  Raises VtyError."""
        try:
            with trio.fail_after(TIMEOUT):
                stream = await trio.open_unix_socket(path)
        except (OSError, trio.TooSlowError) as problem:
            raise VtyError(f"{path}: {problem}") from None
        vty = cls(stream, path.stem)
        try:
            response = await vty.execute("enable")
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        if not response.ok:
            await trio.aclose_forcefully(stream)
            raise VtyError(f"{vty.name}: enable: {response.why}")
        return vty

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._stream)

    async def execute(self, command: str) -> Response:
        """Send one command.  Raises VtyError, and ValueError for an invalid command."""
        return (await self.execute_many([command]))[0]

    async def execute_many(self, commands: Sequence[str]) -> list[Response]:
        """Send all commands, and return their responses in order.

        Raises VtyError.  Raises ValueError if a command is invalid; then nothing was sent.
        """
        encoded = list(map(encode, commands))
        if self.name != MGMTD:
            return await self._exchange(b"".join(encoded), len(encoded))
        return [response for command in encoded for response in await self._exchange(command, 1)]

    async def _exchange(self, data: bytes, count: int) -> list[Response]:
        """Send `count` commands at once, and return their responses.  Raises VtyError."""
        if self._broken:
            raise VtyError(f"{self.name}: the connection broke before")
        # It stays True after an error or a cancellation: responses could then belong to earlier commands.
        self._broken = True
        responses: list[Response] = []
        failure = ""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send, data)
            try:
                await self._receive(count, responses.extend)
            except trio.TooSlowError:
                failure = f"silent for {TIMEOUT:.0f} s"
            except (VtyError, OSError, trio.BrokenResourceError, trio.ClosedResourceError) as problem:
                failure = str(problem)
            nursery.cancel_scope.cancel()
        if failure or len(responses) != count:
            why = failure or f"{len(responses)} answers to {count} commands"
            raise VtyError(f"{self.name}: {why}")
        self._broken = False
        return responses

    async def _send(self, data: bytes) -> None:
        # `_receive` notices a daemon that does not read or has ended.
        with suppress(OSError, trio.BrokenResourceError, trio.ClosedResourceError):
            await self._stream.send_all(data)

    async def _receive(self, count: int, take: Callable[[list[Response]], None]) -> None:
        while count > 0:
            with trio.fail_after(TIMEOUT):
                data = await self._stream.receive_some(CHUNK)
            if not data:
                raise VtyError("the daemon closed the connection")
            responses = self._decoder.feed(bytes(data))
            count -= len(responses)
            take(responses)
            if count > BULK_READ_THRESHOLD:
                await trio.sleep(READ_INTERVAL)


def is_one_word(text: str) -> bool:
    """Return whether a text can be one word of a command.  FRR has no quotes for words with spaces."""
    return text.isascii() and text.isprintable() and " " not in text and text != ""
