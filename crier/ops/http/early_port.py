"""Opens the port of /healthz before a program imports most of its modules.

On a busy node the imports take many seconds.  Meanwhile the kernel accepts the kubelet's connections, so that
a probe waits for its response instead of failing.  A child process can inherit the socket.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from typing import Final

VARIABLE: Final = "CRIER_HEALTH_FD"
"""Environment variable with the file descriptor of the socket."""
BACKLOG: Final = 1024
"""Limit for the new connections that wait in the kernel."""


def listen(host: str, port: int) -> None:
    """Open the port for a later call of `take_socket`.  If that fails, the HTTP server tries it again."""
    try:
        sock = bind(host, port)
    except OSError:
        return
    os.environ[VARIABLE] = str(sock.detach())


def take_socket(port: int) -> socket.socket | None:
    """Return the socket of `listen` if it has this port.  Each process gets it only once."""
    text = os.environ.get(VARIABLE, "")
    if not text.isdecimal():
        return None
    try:
        sock = socket.socket(fileno=int(text))
        # The socket is meant for another server of this process.  `detach` leaves it open.
        if sock.getsockname()[1] != port:
            sock.detach()
            return None
    except OSError, IndexError:
        return None
    del os.environ[VARIABLE]
    return sock


def inherited_fds(environ: Mapping[str, str]) -> tuple[int, ...]:
    """Return the file descriptors that a child process with this environment needs."""
    text = environ.get(VARIABLE, "")
    return (int(text),) if text.isdecimal() else ()


def bind(host: str, port: int) -> socket.socket:
    """Return a listening socket.  Raises OSError.

    If `host` is "", it listens on all addresses of this machine.  If the kernel supports IPv6, one socket
    serves both address families.
    """
    has_ipv6 = socket.has_dualstack_ipv6()
    is_ipv6 = ":" in host if host else has_ipv6
    family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
    return socket.create_server(
        (host, port), family=family, backlog=BACKLOG, dualstack_ipv6=is_ipv6 and has_ipv6
    )
