"""Connects the controller to the API through the official client, the package `kubernetes`.

The client loads the pod's configuration, refreshes its token, and sends all requests.  Its connections follow
our rules for TLS and proxies.  Speakers and the command save the time and memory of this import.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import urllib3
from kubernetes.client.configuration import Configuration
from kubernetes.client.exceptions import ApiException
from kubernetes.client.rest import RESTClientObject
from kubernetes.config.config_exception import ConfigException
from kubernetes.config.incluster_config import InClusterConfigLoader

from crier.kube.access import SERVICE_ACCOUNT, Access, AnonymousAccess, NoCluster, NoCredentials
from crier.kube.connections import Pool
from crier.kube.proxies import choose_proxy
from crier.kube.tls import Tls

# The library has no types for these.
_InClusterConfigLoader: Any = InClusterConfigLoader
_RESTClientObject: Any = RESTClientObject


class ClientPodAccess(AnonymousAccess):
    """Access with the pod's service account, whose token the client reads again every minute."""

    def __init__(self, environ: Mapping[str, str] = os.environ, directory: Path = SERVICE_ACCOUNT) -> None:
        """Raises NoCluster if the service account or the API's address is missing."""
        self._configuration = _new_configuration()
        self._loader = _InClusterConfigLoader(
            str(directory / "token"), str(directory / "ca.crt"), environ=environ
        )
        self._lock = threading.Lock()
        self._was_refused = False
        try:
            self._loader.load_and_set(self._configuration)
            host, authorities = self._configuration.host, Path(self._loader.ssl_ca_cert)
            super().__init__(host, Tls(authorities), choose_proxy(host, environ))
            self._tls.load_context()
        except (ConfigException, OSError, ValueError) as problem:
            raise NoCluster(f"{directory}: {problem}") from None

    def credentials(self) -> Mapping[str, str]:
        with self._lock:
            try:
                if self._was_refused:
                    self._was_refused = False
                    self._loader.load_and_set(self._configuration)
                settings: Mapping[str, Any] = self._configuration.auth_settings()
            except (ConfigException, OSError, ValueError) as problem:
                raise NoCredentials(str(problem)) from None
        return {each["key"]: each["value"].strip() for each in settings.values()}

    def note_refusal(self) -> bool:
        self._was_refused = True
        return False  # the controller repeats a request itself, if it still leads


class ClientAccess:
    """Sends the requests of another access through the client."""

    def __init__(self, inner: Access) -> None:
        self.host = inner.host
        self._inner = inner

    def open_pool(self, dead_timeout: float) -> Pool:
        return _ClientPool(self._inner.open_pool(dead_timeout))

    def credentials(self) -> Mapping[str, str]:
        return self._inner.credentials()

    def note_refusal(self) -> bool:
        return self._inner.note_refusal()


class _ClientPool:
    """The client's REST layer, which leaves the responses undecoded."""

    def __init__(self, connections: Pool) -> None:
        self._client = _RESTClientObject(_new_configuration())
        self._client.pool_manager = connections

    def request(self, method: str, url: str, **options: Any) -> urllib3.BaseHTTPResponse:
        headers, body, timeout = options["headers"], options["body"], options["timeout"]
        if body is not None and headers["Content-Type"].endswith("json"):
            body = msgspec.json.decode(body)  # the client insists on encoding JSON itself
        try:
            response: urllib3.BaseHTTPResponse = self._client.request(
                method, url, headers, body, _request_timeout=(timeout.connect_timeout, timeout.read_timeout)
            ).response
        except ApiException as problem:  # how the client reports an error of TLS
            raise OSError(str(problem.reason).replace("\n", ": ")) from None
        return response

    def clear(self) -> None:
        self._client.close()


def _new_configuration() -> Configuration:
    return Configuration(proxy="", no_proxy="")  # `choose_proxy` decides
