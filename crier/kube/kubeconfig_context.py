"""Selects the cluster and the user from kubeconfig files and kubectl's flags, as client-go does."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from crier.kube.access import SERVICE_ACCOUNT, SERVICE_HOST, NoCluster, find_server_in_pod
from crier.kube.kubeconfig_files import Entry, Files, find_files

Flags = Mapping[str, Any]
"""The values of kubectl's flags, each under the name of the field that it overrides, such as `server`."""

_CLUSTER_FLAGS: Final = ("server", "certificate-authority", "insecure-skip-tls-verify", "tls-server-name")
_IMPERSONATION: Final = ("as", "as-uid", "as-groups", "as-user-extra")
_USER_FLAGS: Final = ("token", "client-certificate", "client-key", *_IMPERSONATION)
_TRUST: Final = ("certificate-authority", "certificate-authority-data", "insecure-skip-tls-verify")
_DISPLACED_FIELDS: Final = {
    "server": ("tls-server-name",),
    "certificate-authority": _TRUST,
    "insecure-skip-tls-verify": _TRUST,
    "client-certificate": ("client-certificate-data",),
    "client-key": ("client-key-data",),
}
"""The fields of the kubeconfig that no longer apply if a flag is given."""


def needs_kubeconfig(flags: Flags) -> bool:
    """Return whether only a kubeconfig can name the API server."""
    return not flags.get("server") and not os.environ.get(SERVICE_HOST)


def select_cluster_and_user(files: Files, context: str, flags: Flags) -> tuple[Entry, Entry]:
    """Return both entries, with the flags applied.  The user may be empty.  Raises NoCluster and ValueError.

    If nothing names a server, they describe the pod's service account.
    """
    context = context or files.current_context
    names = _find_entry(files, "context", context)
    cluster = _find_entry(files, "cluster", flags.get("cluster"), names.read("cluster", str))
    user = _find_entry(files, "user", flags.get("user"), names.read("user", str))
    stored_server = cluster.read("server", str)
    server = flags.get("server") or stored_server
    if not server:
        if needs_kubeconfig(flags):
            raise NoCluster(
                f"the context {context} has no cluster with a server"
                if context
                else "no current-context is set; `kubectl config use-context` sets one"
            )
        pod = {"server": find_server_in_pod(os.environ), "certificate-authority": f"{SERVICE_ACCOUNT}/ca.crt"}
        cluster = Entry(pod, "")
        user = Entry({} if flags.get("token") else {"tokenFile": f"{SERVICE_ACCOUNT}/token"}, "")
    elif not server.lower().startswith("https://") and not stored_server.startswith("http://"):
        # Credentials that were meant for TLS must not travel unencrypted.
        user = Entry({field: user.fields.get(field) for field in _IMPERSONATION}, "")
    return _apply_flags(cluster, flags, _CLUSTER_FLAGS), _apply_flags(user, flags, _USER_FLAGS)


def find_default_namespace(path: str | None, context: str) -> str:
    """Return the namespace of the context; else, in a pod, that of the pod; else nothing."""
    files = Files(find_files(path, required=False))
    if namespace := _find_entry(files, "context", context or files.current_context).read("namespace", str):
        return namespace
    if os.environ.get(SERVICE_HOST):
        with suppress(OSError):
            return os.environ.get("POD_NAMESPACE") or Path(SERVICE_ACCOUNT, "namespace").read_text().strip()
    return ""


def _find_entry(files: Files, kind: str, required: str | None, fallback: str = "") -> Entry:
    if required and required not in files.entries[kind]:
        raise NoCluster(f"there is no {kind} {required}; `kubectl config get-{kind}s` lists them")
    return files.entries[kind].get(required or fallback, Entry({}, ""))


def _apply_flags(entry: Entry, flags: Flags, names: tuple[str, ...]) -> Entry:
    given = {name: flags[name] for name in names if flags.get(name)}
    displaced = {field: None for name in given for field in _DISPLACED_FIELDS.get(name, ())}
    return Entry(entry.fields | displaced | given, entry.path)
