"""Gets access to the Kubernetes API through the official client, for exec plugins, OIDC and proxies.

Its import takes half a second and 18 MiB. So import this module only if it is needed.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from typing import Any

import urllib3
from kubernetes.client.configuration import Configuration
from kubernetes.client.rest import RESTClientObject
from kubernetes.config.config_exception import ConfigException
from kubernetes.config.incluster_config import load_incluster_config
from kubernetes.config.kube_config import ConfigNode, KubeConfigLoader

from crier.kube.access import POOL_SIZE, NoCluster, NoCredentials, socket_options
from crier.kube.kubeconfig_files import Entry, Files

# The library has no types.
_ConfigNode: Any = ConfigNode
_KubeConfigLoader: Any = KubeConfigLoader


class ClientAccess:
    """Access to the API with a configuration of the official Kubernetes client."""

    def __init__(self, configuration: Configuration) -> None:
        configuration.retries = False  # only the caller knows if a request may be repeated
        configuration.connection_pool_maxsize = POOL_SIZE
        self.host: str = configuration.host.rstrip("/")
        self._configuration = configuration
        self._refreshing = threading.Lock()

    def open_pool(self, dead_timeout: float) -> urllib3.PoolManager:
        """Return a pool whose connections end after `dead_timeout` seconds without a packet from the API."""
        self._configuration.socket_options = socket_options(dead_timeout)
        return RESTClientObject(self._configuration).pool_manager

    def credentials(self) -> Mapping[str, str]:
        # If the token is old, the client reads its file again or runs the exec plugin. Only one thread may do
        # this.
        with self._refreshing:
            try:
                auth: Mapping[str, Any] = self._configuration.auth_settings()
            except (ConfigException, OSError) as problem:
                raise NoCredentials(str(problem)) from None
        headers = {}
        for setting in auth.values():
            scheme, _, secret = (setting["value"] or "").partition(" ")
            if secret.strip():  # exec plugins and editors put a newline behind a token
                headers[setting["key"]] = f"{scheme} {secret.strip()}"
        return headers


def from_context(files: Files, context: str, *, may_use_proxy: bool) -> ClientAccess:
    """Load a context of a kubeconfig, and run its plugin. Raises NoCluster."""
    lists = {
        f"{kind}s": [_wrap(kind, name, entry) for name, entry in entries.items()]
        for kind, entries in files.entries.items()
    }
    configuration = _new_configuration()
    try:
        loader = _KubeConfigLoader(
            config_dict=lists,
            active_context=context,
            config_base_path=None,
            config_persister=files.save_changes,
        )
        loader.load_and_set(configuration)
    except ConfigException as problem:
        raise NoCluster(str(problem)) from problem
    if not may_use_proxy:
        configuration.proxy = None
    return ClientAccess(configuration)


def _wrap(kind: str, name: str, entry: Entry) -> Any:
    """Return an entry in the client's form, without `tokenFile`, which the client would read only once."""
    fields = {key: value for key, value in entry.fields.items() if key != "tokenFile"}
    return _ConfigNode(f"{entry.path}/{kind}s", {"name": name, kind: fields}, entry.path)


def from_service_account() -> ClientAccess:
    """Read the pod's service account. Raises NoCluster if there is none."""
    configuration = _new_configuration()
    try:
        load_incluster_config(client_configuration=configuration)  # type: ignore[no-untyped-call]
    except (ConfigException, OSError, ValueError) as problem:
        raise NoCluster(str(problem)) from problem
    return ClientAccess(configuration)


def _new_configuration() -> Configuration:
    configuration = Configuration()
    configuration.api_key.clear()
    return configuration
