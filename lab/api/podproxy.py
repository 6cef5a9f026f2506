"""The pod proxy (`pods/NAME/proxy`) and the service account tokens of the lab's small Kubernetes API server.

The command `crier` uses both to reach Crier's pods.  As in the real server, the pod's certificate is not
verified, and the header `Authorization` is not forwarded.  Only GET is supported.
"""

from __future__ import annotations

import http.client
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from lab.api.errors import RefusedRequest, bad_request
from lab.api.store import Object

TIMEOUT: Final = 10.0
MAX_RESPONSE: Final = 16 * 1024 * 1024
_DROPPED_HEADERS: Final = frozenset(
    {"authorization", "host", "connection", "content-length", "transfer-encoding"}
)


@dataclass(frozen=True, slots=True)
class PodRequest:
    """A request that the server must send to a pod."""

    scheme: str
    address: str
    port: int
    target: str
    headers: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class PodPath:
    """The decoded parts of a proxy URL.  `rest` is the path on the pod."""

    namespace: str
    scheme: str
    name: str
    port: int
    rest: str


def parse_pod_path(path: str) -> PodPath | None:
    """Decode `/api/v1/namespaces/NS/pods/[SCHEME:]NAME[:PORT]/proxy/...`; None for any other path.

    Raises:
        RefusedRequest: 400, the port is invalid.
    """
    match path.split("/"):
        case ["", "api", "v1", "namespaces", namespace, "pods", pod, "proxy", *rest]:
            pass
        case _:
            return None
    scheme, name, port = "http", pod, "80"
    match pod.split(":"):
        case [name, port]:
            pass
        case [scheme, name, port]:
            pass
    if scheme not in ("http", "https") or not port.isdecimal() or not 0 < int(port) < 65536:
        raise bad_request(f"invalid pod request {pod!r}")
    return PodPath(namespace, scheme, name, int(port), "/" + "/".join(rest))


def build_request(path: PodPath, pod: Object, headers: Mapping[str, str], query: str = "") -> PodRequest:
    """Return the request to send to a pod.  Raises RefusedRequest (503) if the pod has no address."""
    address = (pod.get("status") or {}).get("podIP")
    if not address:
        raise RefusedRequest(503, f"pod {path.name!r} has no address")
    passed = {name: value for name, value in headers.items() if name not in _DROPPED_HEADERS}
    target = f"{path.rest}?{query}" if query else path.rest
    return PodRequest(path.scheme, address, path.port, target, passed)


def call(request: PodRequest) -> tuple[int, bytes, str]:
    """Send a request to a pod, and return status, body and content type of the response.

    Raises RefusedRequest (503) if the pod does not respond.
    """
    connection: http.client.HTTPConnection
    if request.scheme == "https":
        unverified = ssl.create_default_context()
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(
            request.address, request.port, timeout=TIMEOUT, context=unverified
        )
    else:
        connection = http.client.HTTPConnection(request.address, request.port, timeout=TIMEOUT)
    try:
        connection.request("GET", request.target, headers=dict(request.headers))
        response = connection.getresponse()
        body = response.read(MAX_RESPONSE)
        return response.status, body, response.headers.get("Content-Type", "text/plain")
    except (OSError, http.client.HTTPException) as problem:
        why = getattr(problem, "strerror", None) or str(problem)
        text = f"error trying to reach service: dial tcp {request.address}:{request.port}: {why}"
        raise RefusedRequest(503, text) from None
    finally:
        connection.close()


def parse_token_path(path: str) -> tuple[str, str] | None:
    """Return namespace and name of `.../serviceaccounts/NAME/token`; None for any other path."""
    match path.split("/"):
        case ["", "api", "v1", "namespaces", namespace, "serviceaccounts", name, "token"]:
            return namespace, name
    return None


def token_request(namespace: str, name: str, body: Any, mint: Callable[[str], str], until: str) -> Object:
    """Return the response to a TokenRequest.  `mint` returns a new token for a user."""
    spec = body.get("spec") if isinstance(body, dict) else None
    return {
        "kind": "TokenRequest",
        "apiVersion": "authentication.k8s.io/v1",
        "metadata": {"name": name, "namespace": namespace},
        "spec": spec or {},
        "status": {
            "token": mint(f"system:serviceaccount:{namespace}:{name}"),
            "expirationTimestamp": until,
        },
    }
