"""Finds the address of the Kubernetes API and the credentials for it in a kubeconfig file.

It uses the official Kubernetes client, which supports certificates, proxies and exec plugins. Its import
takes 0.2 s and 18 MiB. So import this module only if it is needed.
"""

from __future__ import annotations

import ipaddress
import os
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

import urllib3
import yaml
from kubernetes.client.configuration import Configuration
from kubernetes.client.rest import RESTClientObject
from kubernetes.config.config_exception import ConfigException
from kubernetes.config.incluster_config import load_incluster_config
from kubernetes.config.kube_config import KubeConfigLoader

from crier.kube.access import POOL_SIZE, NoCluster, NoCredentials, TokenFile, socket_options
from crier.kube.kubeconfig_files import Files, find_files

_KubeConfigLoader: Any = KubeConfigLoader  # the library has no types


class ClientAccess:
    """Access to the API with a configuration of the official Kubernetes client."""

    def __init__(
        self,
        configuration: Configuration,
        headers: urllib3.HTTPHeaderDict | None = None,
        token: TokenFile | None = None,
    ) -> None:
        """Wrap a configuration.  `headers` are added to each request; `token` is the kubeconfig's
        `tokenFile`.
        """
        configuration.retries = False  # only the caller knows if a request may be repeated
        configuration.connection_pool_maxsize = POOL_SIZE
        self.host: str = configuration.host.rstrip("/")
        self._configuration = configuration
        self._headers = headers or urllib3.HTTPHeaderDict()
        self._token = token
        self._refreshing = threading.Lock()

    def open_pool(self, dead_timeout: float) -> urllib3.PoolManager:
        """Return a pool whose connections end after `dead_timeout` seconds without a packet from the API."""
        self._configuration.socket_options = socket_options(dead_timeout)
        return RESTClientObject(self._configuration).pool_manager

    def credentials(self) -> Mapping[str, str]:
        headers = self._headers.copy()
        if self._token is not None:
            headers["authorization"] = f"Bearer {self._token.read()}"
            return headers
        # If the token is old, the client reads its file again or runs the exec plugin. Only one thread may do
        # this.
        with self._refreshing:
            try:
                auth: Mapping[str, Any] = self._configuration.auth_settings()
            except (ConfigException, OSError) as problem:
                raise NoCredentials(str(problem)) from None
        for setting in auth.values():
            scheme, _, secret = (setting["value"] or "").partition(" ")
            if secret.strip():  # exec plugins and editors put a newline behind a token
                headers[setting["key"]] = f"{scheme} {secret.strip()}"
        return headers


def from_kubeconfig(path: str | Path | None = None, context: str | None = None) -> ClientAccess:
    """Read a kubeconfig file. Raises NoCluster if it is missing or invalid.

    Args:
        path: one file, or several separated by ":". If None, those that kubectl reads.
        context: name of the context in the file. If None, its current context.
    """
    configuration = _new_configuration()
    with _as_no_cluster():
        # `Files` merges the files as kubectl does: `merged` has the entries of each list by their names.
        files = Files(find_files(path))
        if not context and not files.merged["current-context"]:
            raise NoCluster("no current-context is set; `kubectl config use-context` sets one")
        loader = _KubeConfigLoader(
            config_dict=files.config,
            active_context=context,
            config_base_path=None,
            config_persister=files.save_changes,
        )
        loader.load_and_set(configuration)
        chosen = loader.current_context["context"]
        cluster, _ = _find(files, "clusters", "cluster", chosen)
        user, directory = _find(files, "users", "user", chosen)
        if not cluster.get("proxy-url") and _is_loopback(configuration.host):
            configuration.proxy = None  # kubectl never uses the proxy of the environment for such an address
        # The official client would read this file only once, so `TokenFile` reads it instead.
        token = user.get("tokenFile")
        return ClientAccess(
            configuration, _impersonate(user), TokenFile(directory / token) if token else None
        )


def from_service_account() -> ClientAccess:
    """Read the pod's service account with the official client. Raises NoCluster if there is none."""
    configuration = _new_configuration()
    with _as_no_cluster():
        load_incluster_config(client_configuration=configuration)  # type: ignore[no-untyped-call]
    return ClientAccess(configuration)


def _new_configuration() -> Configuration:
    configuration = Configuration()
    configuration.api_key.clear()
    return configuration


@contextmanager
def _as_no_cluster() -> Iterator[None]:
    """Turn each error of a missing or invalid configuration into NoCluster."""
    try:
        yield
    except (ConfigException, yaml.YAMLError, OSError, ValueError, KeyError, TypeError) as problem:
        raise NoCluster(str(problem)) from problem


def _find(files: Files, kind: str, field: str, context: Mapping[str, Any]) -> tuple[Mapping[str, Any], Path]:
    """Return the cluster or the user of a context, and the directory of its file.

    `kind` is the kubeconfig's list, such as "users", and `field` the key in its entries and in the context.
    """
    entry = files.merged[kind].get(context.get(field))
    if entry is None:
        return {}, Path()
    return entry.value.get(field) or {}, Path(os.path.abspath(entry.path)).parent


def _impersonate(user: Mapping[str, Any]) -> urllib3.HTTPHeaderDict:
    """Return the headers with which kubectl asks the API server to act as another user."""
    headers = urllib3.HTTPHeaderDict()
    for field, header in (("as", "Impersonate-User"), ("as-uid", "Impersonate-Uid")):
        if user.get(field):
            headers.add(header, _encode(user[field]))
    for group in user.get("as-groups") or ():
        headers.add("Impersonate-Group", _encode(group))
    for key, values in (user.get("as-user-extra") or {}).items():
        for value in values:
            headers.add(f"Impersonate-Extra-{quote(key, safe='')}", _encode(value))
    return headers


def _encode(value: object) -> str:
    """Return a text that the HTTP library sends as UTF-8."""
    return str(value).encode().decode("latin-1")


def _is_loopback(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
