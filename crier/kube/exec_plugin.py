"""Runs the exec plugin of a kubeconfig, such as kubelogin, by the rules of client-go's `exec.go`."""

from __future__ import annotations

import base64
import json
import math
import os
import shutil
import subprocess
import sys
from datetime import datetime
from typing import Annotated, Any, Final, Literal

import msgspec
import yaml

from crier.kube.access import NoCredentials
from crier.kube.kubeconfig_files import Entry, read_document, without_nulls
from crier.kube.logins import Credential

MAX_OUTPUT: Final = 1024 * 1024
"""Limit for what a plugin prints, in bytes."""
_CLUSTER_FIELDS: Final = (
    "server", "tls-server-name", "insecure-skip-tls-verify", "proxy-url", "disable-compression",
)  # fmt: skip


class _VariableWire(msgspec.Struct):
    name: str
    value: str = ""


class _PluginWire(msgspec.Struct, rename="camel"):
    api_version: Literal["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"]
    command: str
    args: tuple[str, ...] = ()
    env: tuple[_VariableWire, ...] = ()
    install_hint: str = ""
    provide_cluster_info: bool = False
    interactive_mode: Literal["Never", "IfAvailable", "Always", ""] = ""


class _ExtensionWire(msgspec.Struct):
    name: str
    extension: Any = None


class _StatusWire(msgspec.Struct, rename="camel"):
    token: str = ""
    client_certificate_data: str = ""
    client_key_data: str = ""
    expiration_timestamp: Annotated[datetime, msgspec.Meta(tz=True)] | None = None


class _OutputWire(msgspec.Struct, rename="camel"):
    api_version: str
    status: _StatusWire
    kind: Literal["ExecCredential"] = "ExecCredential"


class ExecPlugin:
    """A program that prints a credential.  It inherits standard error and the working directory."""

    def __init__(self, cluster: Entry, user: Entry, *, may_prompt: bool) -> None:
        """Raises ValueError if the kubeconfig describes it wrongly."""
        self._plugin = plugin = user.read("exec", _PluginWire)
        has_directory = bool(os.path.dirname(plugin.command))
        self._command = str(user.directory / plugin.command) if has_directory else plugin.command
        has_terminal = may_prompt and sys.stdin is not None and sys.stdin.isatty()
        self._is_interactive = has_terminal and plugin.interactive_mode != "Never"
        spec: dict[str, Any] = {"interactive": self._is_interactive}
        if plugin.provide_cluster_info:
            spec["cluster"] = _describe_cluster(cluster)
        request = {"kind": "ExecCredential", "apiVersion": plugin.api_version, "spec": spec}
        self._variables = {each.name: each.value for each in plugin.env}
        self._variables["KUBERNETES_EXEC_INFO"] = json.dumps(request, separators=(",", ":"), default=str)

    def log_in(self) -> Credential:
        """Run the plugin, for as long as the user needs.  Raises NoCredentials."""
        try:
            return self._decode(self._run())
        except FileNotFoundError:
            cause = " ".join(["not found.", *self._plugin.install_hint.split()])
        except (OSError, ValueError) as problem:
            cause = str(problem)
        raise NoCredentials(f"exec plugin {self._command}: {cause}")

    def _run(self) -> bytes:
        if self._plugin.interactive_mode == "Always" and not self._is_interactive:
            raise ValueError("it must prompt, but standard input is not a terminal")
        with subprocess.Popen(
            # Unlike Popen, `which` searches our PATH, not the plugin's, and finds Windows' .cmd files.
            [shutil.which(self._command) or self._command, *self._plugin.args],
            env=os.environ | self._variables,
            stdin=None if self._is_interactive else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
        ) as process:
            assert process.stdout is not None
            output = process.stdout.read(MAX_OUTPUT + 1)
            if len(output) > MAX_OUTPUT:
                process.kill()
                raise ValueError(f"it printed more than {MAX_OUTPUT} bytes")
        if process.returncode:
            raise ValueError(f"it failed with exit code {process.returncode}")
        return output

    def _decode(self, data: bytes) -> Credential:
        try:
            output = msgspec.convert(without_nulls(read_document(data)), _OutputWire)
        except msgspec.ValidationError as problem:
            raise ValueError(f"it printed no ExecCredential: {problem}") from None
        except ValueError, yaml.YAMLError, RecursionError:  # their texts may show the token
            raise ValueError("it printed no valid JSON") from None
        if output.api_version != self._plugin.api_version:
            raise ValueError(f"its output does not have the apiVersion {self._plugin.api_version}")
        status = output.status
        token, expiry = status.token.strip(), status.expiration_timestamp
        certificate, key = status.client_certificate_data.encode(), status.client_key_data.encode()
        if bool(certificate) != bool(key) or not (token or certificate):
            raise ValueError("it must print a token, or a certificate with its key")
        # Go writes an unset time as the year 1.
        expires_at = expiry.timestamp() if expiry and expiry.year > 1 else math.inf
        return Credential(token, certificate, key, expires_at)


def _describe_cluster(cluster: Entry) -> dict[str, Any]:
    """Return what a plugin with `provideClusterInfo` learns."""
    described = {field: cluster.fields[field] for field in _CLUSTER_FIELDS if cluster.fields.get(field)}
    if pem := cluster.find_pem("certificate-authority"):
        data = pem if isinstance(pem, bytes) else pem.read_bytes()
        described["certificate-authority-data"] = base64.b64encode(data).decode()
    extensions = {each.name: each.extension for each in cluster.read("extensions", list[_ExtensionWire])}
    return described | {"config": extensions.get("client.authentication.k8s.io/exec")}
