"""The TCP echo server behind the test Services that `crier verify` creates.

A pod runs `main`, with the port as its argument.
"""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from typing import Final

import trio

GREETING: Final = b"crier verify\n"
"""The first line that a client receives.  It shows that the client has reached this server."""


async def serve(stream: trio.SocketStream) -> None:
    """Greet the client, then send back what it sends."""
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        async with stream:
            await stream.send_all(GREETING)
            async for data in stream:
                await stream.send_all(data)


def exit_on_sigterm() -> None:
    """Let SIGTERM end this process.

    The kernel ignores the signal for the first process of a container that has no handler.
    """
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))


def main() -> None:
    exit_on_sigterm()
    trio.run(trio.serve_tcp, serve, int(sys.argv[1]))
