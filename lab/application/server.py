"""The program of the application's pods.  It replies to each HTTP request and each datagram with its name.

python -m lab.application.server web-node-1 10.244.1.2     (in the pod's network namespace)
"""

from __future__ import annotations

import argparse
import asyncio
from typing import Final, cast

PORT: Final = 8080
"""The port for TCP and UDP."""
SERVING: Final = "serving"
"""The line that the program prints when it listens."""
END_OF_HEADER: Final = b"\r\n\r\n"
MAX_MESSAGE: Final = 4096


class HttpServer(asyncio.Protocol):
    """Serves one connection, and keeps it open.  Requests have no body."""

    def __init__(self, name: bytes) -> None:
        self._response = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s\n" % (len(name) + 1, name)
        self._unfinished = b""
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        *requests, self._unfinished = (self._unfinished + data).split(END_OF_HEADER)
        self._transport.write(self._response * len(requests))
        if len(self._unfinished) > MAX_MESSAGE:
            self._transport.abort()


class EchoServer(asyncio.DatagramProtocol):
    """Returns each datagram, followed by a space and the pod's name."""

    def __init__(self, name: bytes) -> None:
        self._name = name
        self._transport: asyncio.DatagramTransport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.DatagramTransport", transport)

    def datagram_received(self, data: bytes, source: tuple[str, int]) -> None:
        self._transport.sendto(b"%s %s" % (data[:MAX_MESSAGE], self._name), source)


async def serve(name: bytes, address: str) -> None:
    loop = asyncio.get_running_loop()
    await loop.create_datagram_endpoint(lambda: EchoServer(name), local_addr=(address, PORT))
    server = await loop.create_server(lambda: HttpServer(name), address, PORT)
    print(SERVING, flush=True)
    await server.serve_forever()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("name")
    parser.add_argument("address")
    options = parser.parse_args()
    asyncio.run(serve(options.name.encode(), options.address))


if __name__ == "__main__":
    main()
