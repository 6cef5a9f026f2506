"""Sends requests to an API server on new connections, and keeps a watch open.

    python -m lab.kube.requests https://172.30.0.200:6443 CA-FILE TOKEN

It writes a JSON line for each finished request: kind, start and end (CLOCK_MONOTONIC), and the error.  Each
event of the watch is a line, too.  It ends when its input ends.
"""

from __future__ import annotations

import json
import ssl
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final, TypeAlias
from urllib.parse import urlsplit

import trio

INTERVAL: Final = 0.02
"""Seconds between two requests."""
WRITE_INTERVAL: Final = 0.1
"""Seconds between two changes of the object that is watched."""
DEADLINE: Final = 10.0
"""Seconds after which a request fails."""
IDLE: Final = 45.0
"""Seconds without data after which a watch is opened again, as client-go does (HTTP/2 pings)."""
_CONFIG_MAPS: Final = "/api/v1/namespaces/default/configmaps"
_READ: Final = 65536

Stream: TypeAlias = trio.SSLStream[trio.SocketStream]


class Client:
    """A minimal HTTPS client that reports how long each request to the API server takes, and whether it
    fails.
    """

    def __init__(self, url: str, authority: str, token: str) -> None:
        parts = urlsplit(url)
        assert parts.hostname is not None
        assert parts.port is not None
        self._host, self._port, self._token = parts.hostname, parts.port, token
        self._context = ssl.create_default_context(cafile=authority)

    @asynccontextmanager
    async def _send(
        self, path: str, *, method: str = "GET", kind: str = "", body: str = ""
    ) -> AsyncIterator[Stream]:
        """Send a request on a new connection.  Raises OSError if the connection fails."""
        plain = await trio.open_tcp_stream(self._host, self._port)
        stream: Stream = trio.SSLStream(plain, self._context, server_hostname=self._host)
        head = {
            "Host": self._host,
            "Authorization": f"Bearer {self._token}",
            **({"Content-Type": kind, "Content-Length": str(len(body))} if body else {}),
        }
        lines = [f"{method} {path} HTTP/1.1", *(f"{name}: {value}" for name, value in head.items())]
        try:
            await stream.send_all(("\r\n".join(lines) + "\r\n\r\n" + body).encode())
            yield stream
        except trio.BrokenResourceError as problem:
            raise OSError(str(problem.__cause__ or problem)) from None
        finally:
            await trio.aclose_forcefully(stream)

    async def get(self, path: str) -> None:
        """Send a request, and report its result."""
        began, error = time.monotonic(), f"no answer within {DEADLINE:g} s"
        with trio.move_on_after(DEADLINE):
            try:
                async with self._send(path) as stream:
                    status = (await stream.receive_some(_READ)).split(b"\r\n")[0]
                    error = "" if b" 200 " in status else status.decode("ascii", "replace") or "closed"
            except OSError as problem:
                error = str(problem)
        report("request", began, error)

    async def watch(self) -> None:
        """Keep a watch open, and report each piece of its data.  Never returns."""
        while True:
            began, error = time.monotonic(), "closed"
            try:
                async with self._send(f"{_CONFIG_MAPS}?watch=1") as stream:
                    while True:
                        with trio.fail_after(IDLE):
                            if not await stream.receive_some(_READ):
                                break
                        report("event", time.monotonic(), "")
            except (OSError, trio.TooSlowError) as problem:
                error = str(problem) or "idle"
            report("watch", began, error)
            await trio.sleep(INTERVAL)

    async def write(self) -> None:
        """Change a ConfigMap every `WRITE_INTERVAL` seconds, so that the watch has events.  Never returns."""
        number = 0
        while True:
            body = json.dumps({"metadata": {"name": "watched"}, "data": {"number": str(number)}})
            with trio.move_on_after(1), suppress(OSError):
                if number:
                    place, method, kind = f"{_CONFIG_MAPS}/watched", "PATCH", "application/merge-patch+json"
                else:
                    place, method, kind = _CONFIG_MAPS, "POST", "application/json"
                async with self._send(place, method=method, kind=kind, body=body) as stream:
                    await stream.receive_some(_READ)
                number += 1
            await trio.sleep(WRITE_INTERVAL)


def report(kind: str, began: float, error: str) -> None:
    line = {"kind": kind, "began": began, "ended": time.monotonic(), "error": error}
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


async def main(url: str, authority: str, token: str) -> None:
    client = Client(url, authority, token)
    async with trio.open_nursery() as nursery:

        async def wait_for_end() -> None:
            await trio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
            nursery.cancel_scope.cancel()

        nursery.start_soon(wait_for_end)
        nursery.start_soon(client.watch)
        nursery.start_soon(client.write)
        while True:
            nursery.start_soon(client.get, "/version")
            await trio.sleep(INTERVAL)


if __name__ == "__main__":
    trio.run(main, sys.argv[1], sys.argv[2], sys.argv[3])
