"""Tells each client the address and the port from which its packets come, so that tests can check SNAT.

    python -m lab.outside.server 192.0.2.2 2001:db8::2

Each line over TCP, and each datagram, gets the reply `ADDRESS PORT` and a line feed.  Spaces make the reply
as long as the request.  After the line `download`, the server sends bytes until the connection ends.
"""

from __future__ import annotations

import argparse
import socket
import threading
from contextlib import suppress
from typing import Any, Final

PORT: Final = 1070
SERVING: Final = "serving"
DOWNLOAD: Final = b"download\n"
MAX_REQUEST: Final = 65000
_BLOCK: Final = bytes(1 << 16)


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _encode_reply(request: bytes, source: tuple[Any, ...]) -> bytes:
    return f"{source[0]} {source[1]}".encode().ljust(len(request) - 1) + b"\n"


def _serve_connection(connection: socket.socket, source: tuple[Any, ...]) -> None:
    with connection, connection.makefile("rb") as lines, suppress(OSError):
        while request := lines.readline(MAX_REQUEST):
            while request == DOWNLOAD:
                connection.sendall(_BLOCK)
            connection.sendall(_encode_reply(request, source))


def _serve_tcp(listener: socket.socket) -> None:
    while True:
        threading.Thread(target=_serve_connection, args=listener.accept(), daemon=True).start()


def _serve_udp(sock: socket.socket) -> None:
    while True:
        with suppress(OSError):
            request, source = sock.recvfrom(MAX_REQUEST)
            sock.sendto(_encode_reply(request, source), source)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m lab.outside.server", description=__doc__.splitlines()[0])
    parser.add_argument("addresses", nargs="+", help="the addresses to listen on")
    for address in parser.parse_args().addresses:
        listener = socket.create_server((address, PORT), family=family_of(address), backlog=1024)
        threading.Thread(target=_serve_tcp, args=(listener,)).start()
        sock = socket.socket(family_of(address), socket.SOCK_DGRAM)
        sock.bind((address, PORT))
        threading.Thread(target=_serve_udp, args=(sock,)).start()
    print(SERVING, flush=True)


if __name__ == "__main__":
    main()
