"""Finds the address of the Kubernetes API in a pod, and the credentials of the pod's service account.

`kubeconfig.py` does the same with a kubeconfig file, and `official_client.py` behind a proxy.
"""

from __future__ import annotations

import json
import os
import socket
import ssl
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, Protocol

import urllib3

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
SERVICE_HOST: Final = "KUBERNETES_SERVICE_HOST"
SERVICE_PORT: Final = "KUBERNETES_SERVICE_PORT"
TOKEN_LIFETIME: Final = 60.0
"""Seconds after which the file with the token is read again, because the kubelet replaces it regularly."""
POOL_SIZE: Final = 32
"""Limit for idle connections that are kept open."""

DEAD_CONNECTION_TIMEOUT: Final = 20.0
"""Seconds without a packet from the API server after which the kernel closes a connection."""
SHORT_CONNECTION_TIMEOUT: Final = 3.0
"""A shorter timeout, for clients that must switch to another API server quickly."""


class NoCluster(Exception):
    """The address of the Kubernetes API is unknown, or the configuration with it is invalid."""


class NoCredentials(Exception):
    """The credentials cannot be read now. The caller can try again later."""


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


class Access(Protocol):
    """The address of a Kubernetes API, and the credentials for it."""

    host: str
    """URL of the API server, without a path."""

    def open_pool(self, dead_timeout: float) -> urllib3.PoolManager:
        """Return a pool that opens connections to the API.  For `dead_timeout`, see `socket_options`."""

    def credentials(self) -> Mapping[str, str]:
        """Return the HTTP headers with the credentials. Can be called in any thread. Raises NoCredentials."""


class AnonymousAccess:
    """Access to an API that needs no credentials."""

    def __init__(self, url: str) -> None:
        self.host = url.rstrip("/")

    def open_pool(self, dead_timeout: float) -> urllib3.PoolManager:
        options = socket_options(dead_timeout)
        return urllib3.PoolManager(retries=False, maxsize=POOL_SIZE, socket_options=options)

    def credentials(self) -> Mapping[str, str]:
        return {}


def decode_text(data: bytes) -> str:
    """Decode a text file in UTF-8 or UTF-16, which PowerShell writes. Raises ValueError."""
    return data.decode(json.detect_encoding(data))


class TokenFile:
    """A file with a token that another program replaces regularly, for example the kubelet."""

    def __init__(self, path: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._path = path
        self._clock = clock
        self._lock = threading.Lock()
        self._token, self._read_at = "", float("-inf")

    def read(self) -> str:
        """Return the token. Can be called in any thread. Raises NoCredentials."""
        with self._lock:
            if self._clock() - self._read_at >= TOKEN_LIFETIME:
                self._token, self._read_at = self._read(), self._clock()
            return self._token

    def _read(self) -> str:
        try:
            token = decode_text(self._path.read_bytes()).strip()
        except (OSError, ValueError) as problem:
            why = problem if isinstance(problem, OSError) else "not a token"  # never log its content
            raise NoCredentials(f"{self._path}: {why}") from None
        if not token:
            raise NoCredentials(f"{self._path} is empty")
        if " " in token or not is_header_value(token):
            raise NoCredentials(f"{self._path}: not a token")
        return token


class PodAccess:
    """Access to the API from a pod, with the pod's service account."""

    def __init__(
        self,
        environ: Mapping[str, str] = os.environ,
        directory: Path = SERVICE_ACCOUNT,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Raises NoCluster if the service account or the API's address is missing."""
        name, port = environ.get(SERVICE_HOST, ""), environ.get(SERVICE_PORT, "")
        if not name or not port:
            raise NoCluster(f"{SERVICE_HOST} and {SERVICE_PORT} are not both set")
        self.host = f"https://[{name}]:{port}" if ":" in name else f"https://{name}:{port}"
        self._token = TokenFile(directory / "token", clock)
        self._authorities = str(directory / "ca.crt")
        try:
            ssl.create_default_context(cafile=self._authorities)
        except OSError as problem:  # ssl.SSLError is one
            raise NoCluster(f"{self._authorities}: {problem}") from None
        try:
            self.credentials()
        except NoCredentials as problem:
            raise NoCluster(str(problem)) from None

    def open_pool(self, dead_timeout: float) -> urllib3.PoolManager:
        # Each connection reads the file again, because the kubelet replaces it when the cluster gets new
        # certificate authorities.
        return urllib3.PoolManager(
            retries=False,
            maxsize=POOL_SIZE,
            socket_options=socket_options(dead_timeout),
            cert_reqs="CERT_REQUIRED",
            ca_certs=self._authorities,
        )

    def credentials(self) -> Mapping[str, str]:
        return {"authorization": f"Bearer {self._token.read()}"}


def is_header_value(text: str) -> bool:
    """Return whether HTTP allows this value of a header.

    Check values with secrets before a request: the texts of later errors would contain them.
    """
    return all(" " <= character <= "\xff" and character != "\x7f" for character in text)


def is_proxied(environ: Mapping[str, str], scheme: str = "https") -> bool:
    """Return True if an environment variable sets a proxy for URLs of this scheme."""
    return any(environ.get(name) or environ.get(name.upper()) for name in (f"{scheme}_proxy", "all_proxy"))
