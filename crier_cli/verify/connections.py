"""Keeps TCP connections from this machine to a test Service open, for `crier verify` and `crier drill`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final

import trio

from crier_cli.verify.client import PORT

CONNECTION_COUNT: Final = 20
OPEN_TIMEOUT: Final = 2.0
ATTEMPT_TIMEOUT: Final = 0.8
"""Seconds until a new connection replaces one whose handshake was lost, because TCP would back off."""
SEND_INTERVAL: Final = 0.2
ECHO_TIMEOUT: Final = 8.0
"""Seconds after which a stalled connection no longer counts as working.  TCP has tried five more times."""
MAX_GREETING: Final = 512


class Connections:
    """Keeps `CONNECTION_COUNT` connections to an echo server open, and counts those that end."""

    def __init__(self, address: str, identify: Callable[[bytes], str]) -> None:
        """`identify` returns the name of the server that has sent a greeting; "" for a foreign one."""
        self._address, self._identify = address, identify
        self.opened = 0
        self.open_by_server = Counter[str]()
        self._worked_at: dict[trio.SocketStream, float] = {}
        """For each open connection, when the last byte was sent that has returned."""

    @property
    def ended(self) -> int:
        return self.opened - self.open_by_server.total()

    async def open(self, nursery: trio.Nursery, timeout: float = OPEN_TIMEOUT) -> None:
        """Open the connections.  If this machine does not reach the VIP, `opened` stays 0."""
        servers: dict[trio.SocketStream, str] = {}
        with (
            ExitStack() as unused,
            trio.move_on_after(timeout),
            suppress(OSError, trio.BrokenResourceError),
        ):
            while len(servers) < CONNECTION_COUNT:
                with trio.move_on_after(ATTEMPT_TIMEOUT), ExitStack() as attempt:
                    stream = await trio.open_tcp_stream(self._address, PORT)
                    attempt.callback(stream.socket.close)
                    servers[stream] = self._identify(await stream.receive_some(MAX_GREETING))
                    unused.push(attempt.pop_all())
                if not all(servers.values()):
                    return
            unused.pop_all()
            self.opened = len(servers)
            self.open_by_server.update(servers.values())
            self._worked_at = dict.fromkeys(servers, trio.current_time())
            for stream, server in servers.items():
                nursery.start_soon(self._use, stream, server)

    async def count_working(self) -> int:
        """Return the number of connections that echo a byte which is sent from now on."""
        since = trio.current_time()
        with trio.move_on_after(ECHO_TIMEOUT):
            while any(at < since for at in self._worked_at.values()):  # noqa: ASYNC110
                await trio.sleep(SEND_INTERVAL / 2)
        return sum(at >= since for at in self._worked_at.values())

    async def _use(self, stream: trio.SocketStream, server: str) -> None:
        """Send a byte regularly and read its echo, until the connection ends."""
        with suppress(OSError, trio.BrokenResourceError):
            async with stream:
                while True:
                    sent_at = trio.current_time()
                    await stream.send_all(b".")
                    if not await stream.receive_some(1):
                        break
                    self._worked_at[stream] = sent_at
                    await trio.sleep(SEND_INTERVAL)
        del self._worked_at[stream]
        self.open_by_server[server] -= 1
