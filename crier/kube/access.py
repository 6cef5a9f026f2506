"""Finds the address of the Kubernetes API in a pod, and the credentials of the pod's service account.

`kubeconfig.py` does the same with a kubeconfig file, and `official_client.py` for the controller.
"""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, Protocol

from urllib3.util import Url

from crier.kube.connections import Pool, open_pool
from crier.kube.proxies import choose_proxy
from crier.kube.tls import Tls

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
SERVICE_HOST: Final = "KUBERNETES_SERVICE_HOST"
SERVICE_PORT: Final = "KUBERNETES_SERVICE_PORT"
TOKEN_LIFETIME: Final = 60.0
"""Seconds after which the file with the token is read again, because the kubelet replaces it regularly."""

DEAD_CONNECTION_TIMEOUT: Final = 20.0
"""Seconds without a packet from the API server after which the kernel closes a connection."""
SHORT_CONNECTION_TIMEOUT: Final = 3.0
"""A shorter timeout, for clients that must switch to another API server quickly."""


class NoCluster(Exception):
    """The address of the Kubernetes API is unknown, or the configuration with it is invalid."""


class NoCredentials(Exception):
    """The credentials cannot be read now. The caller can try again later."""


class Access(Protocol):
    """The address of a Kubernetes API, and the credentials for it."""

    host: str
    """URL of the API server, without a path."""

    def open_pool(self, dead_timeout: float) -> Pool:
        """Return a pool that opens connections to the API.  For `dead_timeout`, see `socket_options`."""

    def credentials(self) -> Mapping[str, str]:
        """Return the HTTP headers with the credentials. Can be called in any thread. Raises NoCredentials."""

    def note_refusal(self) -> bool:
        """Handle a response with status 401.  Return whether to repeat the request with new credentials."""


class AnonymousAccess:
    """Access to an API without credentials.  Subclasses add them."""

    def __init__(self, url: str, tls: Tls | None = None, proxy: Url | None = None) -> None:
        self.host = url.rstrip("/")
        self._tls = tls or Tls()
        self._proxy = proxy

    def open_pool(self, dead_timeout: float) -> Pool:
        return open_pool(lambda: self._tls, self._proxy, dead_timeout)

    def credentials(self) -> Mapping[str, str]:
        return {}

    def note_refusal(self) -> bool:
        return False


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

    def is_replaced(self) -> bool:
        """Read the file again now, and return whether it has another token.  Raises NoCredentials."""
        with self._lock:
            old, self._token = self._token, self._read()
            return self._token != old

    def _read(self) -> str:
        try:
            token = self._path.read_text(encoding="utf-8-sig").strip()
        except (OSError, ValueError) as problem:
            why = problem if isinstance(problem, OSError) else "not a token"  # never log its content
            raise NoCredentials(f"{self._path}: {why}") from None
        if not token:
            raise NoCredentials(f"{self._path} is empty")
        if " " in token or not is_header_value(token):
            raise NoCredentials(f"{self._path}: not a token")
        return token


def find_server_in_pod(environ: Mapping[str, str]) -> str:
    """Return the URL of the API server that the kubelet gives each pod.  Raises NoCluster."""
    name, port = environ.get(SERVICE_HOST, ""), environ.get(SERVICE_PORT, "")
    if not name or not port:
        raise NoCluster(f"{SERVICE_HOST} and {SERVICE_PORT} are not both set")
    return f"https://[{name}]:{port}" if ":" in name else f"https://{name}:{port}"


class PodAccess(AnonymousAccess):
    """Access to the API from a pod, with the pod's service account."""

    def __init__(
        self,
        environ: Mapping[str, str] = os.environ,
        directory: Path = SERVICE_ACCOUNT,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Raises NoCluster if the service account or the API's address is missing."""
        server = find_server_in_pod(environ)
        self._token = TokenFile(directory / "token", clock)
        try:
            super().__init__(server, Tls(directory / "ca.crt"), choose_proxy(server, environ))
            self._tls.load_context()
            self.credentials()
        except (OSError, ValueError, NoCredentials) as problem:
            raise NoCluster(str(problem)) from None

    def credentials(self) -> Mapping[str, str]:
        return {"authorization": f"Bearer {self._token.read()}"}

    def note_refusal(self) -> bool:
        return self._token.is_replaced()


def is_header_value(text: str) -> bool:
    """Return whether HTTP allows this value of a header.

    Check values with secrets before a request: the texts of later errors would contain them.
    """
    return re.fullmatch(r"[ -~\x80-\xff]*", text) is not None
