"""Reaches the Kubernetes API as kubectl would with the same kubeconfig, environment and flags."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from urllib.parse import quote
from weakref import WeakSet

import urllib3

from crier.kube.access import Access, AnonymousAccess, NoCluster, NoCredentials, TokenFile
from crier.kube.connections import Pool, basic_authorization
from crier.kube.kubeconfig_context import Flags, needs_kubeconfig, select_cluster_and_user
from crier.kube.kubeconfig_files import Entry, Files, find_files
from crier.kube.logins import CachedLogin, Credential
from crier.kube.proxies import choose_proxy
from crier.kube.tls import Tls

LendTerminal = Callable[[], AbstractContextManager[None]]
"""Returns the context in which an exec plugin may use the terminal."""


def from_kubeconfig(
    path: str | Path | None = None,
    context: str | None = None,
    flags: Flags | None = None,
    lend_terminal: LendTerminal | None = None,
) -> Access:
    """Read a kubeconfig, and log in. Raises NoCluster if it is missing or invalid, or if the login fails.

    Args:
        path: one file, or several as in KUBECONFIG. If None, those that kubectl reads.
        context: name of the context in the file. If None, its current context.
        lend_terminal: if None, a plugin cannot prompt.
    """
    flags = flags or {}
    try:
        files = Files(find_files(path, required=bool(path) or needs_kubeconfig(flags)))
        cluster, user = select_cluster_and_user(files, context or "", flags)
        return _UserAccess(cluster, user, _find_login(files, cluster, user, lend_terminal))
    except (OSError, ValueError, TypeError, RecursionError, NoCredentials) as problem:
        raise NoCluster(str(problem)) from None


class _UserAccess(AnonymousAccess):
    """Access to a cluster as a user of a kubeconfig."""

    def __init__(self, cluster: Entry, user: Entry, login: CachedLogin | None) -> None:
        server = _read_server(cluster)
        proxy = choose_proxy(server, os.environ, cluster.read("proxy-url", str))
        super().__init__(server, _read_tls(cluster, user), proxy)
        self._configured_tls = self._tls
        self._login = login
        self._pools: WeakSet[Pool] = WeakSet()
        self._headers = _impersonate(user)
        self._token = user.read("token", str).strip()
        file = user.find_file("tokenFile")
        self._token_file = TokenFile(file) if file and (file.exists() or not self._token) else None
        if name := user.read("username", str):
            if self._token or file:
                raise NoCluster("the user has both a token and a username")
            self._headers["authorization"] = basic_authorization(name, user.read("password", str))
        self.credentials()  # a prompt must not count towards the timeout of a request
        if server.startswith("https://"):
            self._tls.load_context()

    def open_pool(self, dead_timeout: float) -> Pool:
        pool = super().open_pool(dead_timeout)
        self._pools.add(pool)
        return pool

    def credentials(self) -> Mapping[str, str]:
        if self._login:
            credential = self._login.get()
            self._use_certificate(credential)
            token = credential.token
        else:
            token = self._token_file.read() if self._token_file else self._token
        return self._headers | {"authorization": f"Bearer {token}"} if token else self._headers

    def note_refusal(self) -> bool:
        if self._login:
            self._login.renew()
        return self._login is not None

    def _use_certificate(self, credential: Credential) -> None:
        tls = self._configured_tls
        if credential.certificate:
            tls = tls._replace(certificate=credential.certificate, key=credential.key)
        if tls != self._tls:
            self._tls = tls
            for pool in self._pools:  # an open connection would keep the old certificate
                pool.clear()


def _find_login(
    files: Files, cluster: Entry, user: Entry, lend_terminal: LendTerminal | None
) -> CachedLogin | None:
    """Return the user's exec plugin or auth-provider; None if there is none, or other credentials win."""
    if any(map(user.fields.get, ("token", "tokenFile", "username"))):
        return None
    if user.fields.get("auth-provider") is not None:
        from crier.kube.oidc import OidcProvider

        return CachedLogin(OidcProvider(user, files.save_changes).log_in)
    has_certificate = any(map(user.fields.get, ("client-certificate", "client-certificate-data")))
    if user.fields.get("exec") is None or has_certificate:
        return None
    from crier.kube.exec_plugin import ExecPlugin

    plugin = ExecPlugin(cluster, user, may_prompt=lend_terminal is not None)

    def log_in() -> Credential:
        with lend_terminal() if lend_terminal else nullcontext():
            return plugin.log_in()

    return CachedLogin(log_in)


def _read_server(cluster: Entry) -> str:
    server = cluster.read("server", str)
    with suppress(ValueError):  # its text may show a password
        url = urllib3.util.parse_url(server if "://" in server else f"http://{server}")
        if url.host and url.scheme in ("http", "https"):
            return url._replace(auth=None, query=None, fragment=None).url
    raise NoCluster("server: not an https or http URL")


def _read_tls(cluster: Entry, user: Entry) -> Tls:
    certificate = user.find_pem("client-certificate")
    tls = Tls(
        cluster.find_pem("certificate-authority"),
        certificate,
        user.find_pem("client-key") if certificate else None,
        cluster.read("insecure-skip-tls-verify", bool),
        cluster.read("tls-server-name", str),
    )
    if tls.is_insecure and tls.authorities:
        raise NoCluster("certificate-authority and insecure-skip-tls-verify exclude each other")
    return tls


def _impersonate(user: Entry) -> urllib3.HTTPHeaderDict:
    """Return the headers with which kubectl asks the API server to act as another user."""
    headers = urllib3.HTTPHeaderDict()
    for field, header in (("as", "Impersonate-User"), ("as-uid", "Impersonate-Uid")):
        if value := user.read(field, str):
            headers.add(header, _encode(value))
    for group in user.read("as-groups", list[str]):
        headers.add("Impersonate-Group", _encode(group))
    for key, values in user.read("as-user-extra", dict[str, list[str]]).items():
        for value in values:
            headers.add(f"Impersonate-Extra-{quote(key, safe='')}", _encode(value))
    if headers and "Impersonate-User" not in headers:
        raise NoCluster("impersonation needs a user: add --as")
    return headers


def _encode(value: str) -> str:
    """Return a text that the HTTP library sends as UTF-8."""
    return value.encode().decode("latin-1")
