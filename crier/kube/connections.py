"""Opens the connections to the API server: TCP with keepalives, perhaps through a proxy, and TLS."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any, Final, Protocol
from urllib.parse import unquote

import urllib3
from urllib3.connection import HTTPSConnection
from urllib3.util import Url

from crier.kube.tls import Tls

POOL_SIZE: Final = 32
"""Limit for idle connections that are kept open."""
CONNECT_TIMEOUT: Final = 5.0
"""Longest time in seconds for a TCP connection, and for each step of the TLS handshake after it."""


class Pool(Protocol):
    """The part of urllib3's `PoolManager` that `Transport` uses."""

    def request(self, method: str, url: str, *args: Any, **options: Any) -> urllib3.BaseHTTPResponse:
        """Send a request, and return as soon as the response begins."""

    def clear(self) -> None:
        """Close the idle connections."""


def socket_options(dead_timeout: float) -> list[tuple[int, int, int]]:
    """Return the TCP keepalive options with which the kernel closes a connection to a dead API server.

    `dead_timeout` is the time without a packet from the server, in seconds, and at least 2.  An idle
    connection sends its first keepalive probe after half of this time.
    Options that this operating system lacks are left out.
    """
    tcp_options = {
        "TCP_NODELAY": 1,
        "TCP_KEEPIDLE": int(dead_timeout / 2),
        "TCP_KEEPALIVE": int(dead_timeout / 2),  # macOS's name for TCP_KEEPIDLE
        "TCP_KEEPINTVL": max(int(dead_timeout / 4), 1),
        "TCP_USER_TIMEOUT": int(dead_timeout * 1000),  # replaces TCP_KEEPCNT
    }
    return [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
        (socket.IPPROTO_TCP, getattr(socket, name), value)
        for name, value in tcp_options.items()
        if hasattr(socket, name)
    ]


def basic_authorization(user: str, password: str) -> str:
    """Return the value of a header for HTTP's basic authentication, in UTF-8."""
    login = f"{user}:{password}".encode().decode("latin-1")
    return urllib3.make_headers(basic_auth=login)["authorization"]


def open_pool(current_tls: Callable[[], Tls], proxy: Url | None, dead_timeout: float) -> Pool:
    """Return a pool that repeats no request.  For `dead_timeout`, see `socket_options`."""
    manager = _open_manager(
        proxy, retries=False, maxsize=POOL_SIZE, socket_options=socket_options(dead_timeout)
    )
    # SOCKS has classes of its own, so ours extend those that the manager has chosen.
    pool_class: Any = manager.pool_classes_by_scheme["https"]
    bases = (_Connection, pool_class.ConnectionCls)
    connection_class = type(bases[1].__name__, bases, {"current_tls": staticmethod(current_tls)})
    manager.pool_classes_by_scheme = manager.pool_classes_by_scheme | {
        "https": type(pool_class.__name__, (pool_class,), {"ConnectionCls": connection_class})
    }
    return manager


def _open_manager(proxy: Url | None, **options: Any) -> urllib3.PoolManager:
    if proxy is None:
        return urllib3.PoolManager(**options)
    user, _, password = map(unquote, (proxy.auth or "").partition(":"))
    if proxy.scheme in ("http", "https"):
        headers = {"Proxy-Authorization": basic_authorization(user, password)} if proxy.auth else {}
        return urllib3.ProxyManager(f"{proxy.scheme}://{proxy.netloc}", proxy_headers=headers, **options)
    from urllib3.contrib.socks import SOCKSProxyManager

    # With the "h", the proxy resolves the server's name, as it always does for Go.
    return SOCKSProxyManager(f"socks5h://{proxy.netloc}", user, password, **options)


class _Connection(HTTPSConnection):
    """A TLS connection with the certificates that are current when it opens."""

    current_tls: Callable[[], Tls]

    def connect(self) -> None:
        tls = self.current_tls()
        self.ssl_context = tls.load_context()
        self.cert_reqs = self.ssl_context.verify_mode
        self.server_hostname = tls.server_name or None
        if self.proxy_config:  # Go verifies an HTTPS proxy with the cluster's authorities, too
            self.proxy_config = self.proxy_config._replace(ssl_context=self.ssl_context)
        if tls.is_insecure:
            urllib3.disable_warnings(urllib3.exceptions.InsecureRequestWarning)
        super().connect()

    def _new_conn(self) -> socket.socket:
        """Give the TLS handshake all of `CONNECT_TIMEOUT`, even if the TCP connection got a shorter timeout.

        The host's kernel accepts the TCP connection at once.  The handshake needs the API server, which may
        be slow.  If the host dies meanwhile, TCP keepalives end the connection.
        """
        connected = super()._new_conn()
        connected.settimeout(CONNECT_TIMEOUT)
        return connected
