"""Finds the address of the Kubernetes API and the credentials for it in a kubeconfig file.

This module handles certificates and tokens. A context with anything else, such as an exec plugin or a proxy,
goes to `official_client.py`, whose import takes as long as all the rest of `crier status`.
"""

from __future__ import annotations

import atexit
import base64
import ipaddress
import os
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlsplit

import urllib3

from crier.kube.access import POOL_SIZE, Access, NoCluster, TokenFile, is_proxied, socket_options
from crier.kube.kubeconfig_files import Entry, Files, find_files

_OTHER_LOGINS: Final = ("exec", "auth-provider", "username")
"""The fields of a user that need the official client."""


class _StaticAccess:
    """Direct access to the API, with the certificates and the token that a kubeconfig contains."""

    def __init__(self, cluster: Entry, user: Entry) -> None:
        self.host = str(cluster.fields["server"]).rstrip("/")
        self._token = str(user.fields.get("token") or "").strip()
        self._tls: dict[str, Any] = {}
        if urlsplit(self.host).scheme == "https":
            is_insecure = cluster.fields.get("insecure-skip-tls-verify") is True
            self._tls = {
                "cert_reqs": "CERT_NONE" if is_insecure else "CERT_REQUIRED",
                "server_hostname": cluster.fields.get("tls-server-name") or None,
                "ca_certs": _provide_pem_file(cluster, "certificate-authority"),
                "cert_file": _provide_pem_file(user, "client-certificate"),
                "key_file": _provide_pem_file(user, "client-key"),
            }

    def open_pool(self, dead_timeout: float) -> urllib3.PoolManager:
        options = socket_options(dead_timeout)
        return urllib3.PoolManager(retries=False, maxsize=POOL_SIZE, socket_options=options, **self._tls)

    def credentials(self) -> Mapping[str, str]:
        return {"authorization": f"Bearer {self._token}"} if self._token else {}


class _UserAccess:
    """Adds a user's impersonation and `tokenFile` to another access."""

    def __init__(self, inner: Access, user: Entry) -> None:
        self.host = inner.host
        self._inner = inner
        self._headers = _impersonate(user.fields)
        self._token = TokenFile(file) if (file := user.find_file("tokenFile")) else None

    def open_pool(self, dead_timeout: float) -> urllib3.PoolManager:
        return self._inner.open_pool(dead_timeout)

    def credentials(self) -> Mapping[str, str]:
        if self._token is not None:
            return self._headers | {"authorization": f"Bearer {self._token.read()}"}
        return self._headers | self._inner.credentials()


def from_kubeconfig(path: str | Path | None = None, context: str | None = None) -> Access:
    """Read a kubeconfig file. Raises NoCluster if it is missing or invalid.

    Args:
        path: one file, or several separated by ":". If None, those that kubectl reads.
        context: name of the context in the file. If None, its current context.
    """
    try:
        files = Files(find_files(path))
        return _open_context(files, context or files.current_context)
    except (OSError, ValueError, KeyError, TypeError) as problem:
        raise NoCluster(str(problem)) from problem


def _open_context(files: Files, context: str) -> Access:
    cluster, user = files.find_cluster_and_user(context)
    server = str(cluster.fields["server"])
    # kubectl never uses the proxy of the environment for a loopback address.
    has_proxy = bool(cluster.fields.get("proxy-url")) or (
        is_proxied(os.environ, urlsplit(server).scheme) and not _is_loopback(server)
    )
    if not has_proxy and not any(map(user.fields.get, _OTHER_LOGINS)):
        return _UserAccess(_StaticAccess(cluster, user), user)
    from crier.kube.official_client import from_context

    return _UserAccess(from_context(files, context, may_use_proxy=has_proxy), user)


def _provide_pem_file(entry: Entry, field: str) -> str | None:
    """Return the path of a certificate or key; None if the entry has none. Raises NoCluster and ValueError.

    `ssl` loads a key only from a file, so embedded data get one that only this user can read, until the exit.
    """
    if data := entry.fields.get(f"{field}-data"):
        with tempfile.NamedTemporaryFile(delete=False) as copy:
            atexit.register(Path(copy.name).unlink, missing_ok=True)
            copy.write(base64.b64decode(data))
        return copy.name
    file = entry.find_file(field)
    if file and not file.is_file():
        raise NoCluster(f"{field}: no such file: {file}")
    return str(file) if file else None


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
