"""Builds the requests for the documents of Crier's pods, and for the token that they need.

`PodClient` sends them.  So does the head start of the command `crier`, which must not wait for the import of
trio.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import urlencode

import msgspec

from crier.inspect.objects import ProgramPod
from crier.kube.access import is_header_value
from crier.kube.resources import PODS

VIEWER: Final = "crier-viewer"
"""Name of the service account; see manifests/chart/files/base/access.yaml."""
TOKEN_SECONDS: Final = 600
"""Lifetime of a token.  The API server does not grant a shorter one."""
TOKEN_REQUEST: Final = {
    "apiVersion": "authentication.k8s.io/v1",
    "kind": "TokenRequest",
    "metadata": {},
    "spec": {"expirationSeconds": TOKEN_SECONDS},
}
DEFAULT_PORT: Final = 9120
"""The pods' metrics port, unless their flag `--port` names another."""
LAN_CHECKERS: Final = 3
"""Number of speakers that ask the LAN for a VIP at once.  A switch may limit the owner's ARP replies."""
STATUS_AFTER_ARP: Final = "/status?lan=now"
"""The page for which a speaker first sends new ARP or NDP requests for the VIPs."""


class _TokenStatusWire(msgspec.Struct, frozen=True):
    token: str


class _TokenWire(msgspec.Struct, frozen=True):
    status: _TokenStatusWire


def decode_token(response: bytes) -> str:
    """Return the token in the response to `TOKEN_REQUEST`; "" if it is invalid.  Raises MsgspecError."""
    token = msgspec.json.decode(response, type=_TokenWire).status.token
    return token if is_header_value(token) else ""


def make_test_path(service: str, *, sends_datagrams: bool) -> str:
    """Return the page for which a speaker first tests a Service, given as `namespace/name`."""
    return f"/why?{urlencode({'service': service})}{'&datagrams=now' if sends_datagrams else ''}"


def make_proxy_path(namespace: str, pod: ProgramPod, page: str) -> str:
    """Return the path at which the API server's proxy serves a page of a pod."""
    return PODS.path(namespace, f"https:{pod.name}:{metrics_port_of(pod)}", f"proxy{page}")


def metrics_port_of(pod: ProgramPod) -> int:
    """Return the port on which a pod serves its documents."""
    given = pod.flag_value("port")
    return int(given) if given.isdecimal() and 0 < int(given) < 65536 else DEFAULT_PORT
