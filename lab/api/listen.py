"""Opens the listening sockets of the lab's small Kubernetes API server, and of its port forwarder."""

from __future__ import annotations

import socket
from typing import Final

BACKLOG: Final = 512


class ListenError(Exception):
    """Raised if a program cannot listen on an address.  The text has the address and the reason."""


def parse_endpoint(text: str) -> tuple[str, int]:
    """Split `HOST:PORT` or `[HOST]:PORT`.

    Raises:
        ListenError: the text has another form.
    """
    host, separator, port = text.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not separator or not host or not port.isascii() or not port.isdigit() or int(port) > 65535:
        raise ListenError(f"{text!r} is not HOST:PORT")
    return host, int(port)


def listen(host: str, port: int) -> socket.socket:
    """Return a listening TCP socket.  Port 0 selects a free port.

    Raises:
        ListenError: for example, the port is in use, or this host does not have the address.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind((host, port))
        sock.listen(BACKLOG)
    except OSError as error:
        sock.close()
        raise ListenError(f"{host}:{port}: {error.strerror or error}") from None
    return sock


def url_of(sock: socket.socket) -> str:
    host, port = sock.getsockname()[:2]
    return f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"
