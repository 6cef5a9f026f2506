"""Fetches the JSON documents of Crier's pods, such as `/status`, for the command `crier` and the status page.

The pods serve them over HTTPS on the metrics port, to clients whose token may `get` them.  `PodClient`
requests from the API server a token of the service account `crier-viewer`, which is valid for ten minutes and
allows nothing else, so the user's own credentials never reach a pod.

By default the requests go through the API server's pod proxy, which needs no route to the nodes.  The proxy
does not forward the `Authorization` header, so the token has a header of its own.  The proxy leads to every
port of the nodes, so the role `crier-viewer` lacks it.  Such a user's requests go directly to the pods.
"""

from __future__ import annotations

import math
import re
import ssl
from collections.abc import Callable
from enum import Enum
from typing import Final
from urllib.parse import urlencode

import msgspec
import trio
import urllib3

from crier.documents import speaker_documents
from crier.documents.speaker_documents import MAX_DOCUMENT, BadResponse
from crier.inspect.objects import ProgramPod
from crier.kube.access import is_header_value
from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden, NotFound
from crier.kube.resources import PODS, SERVICE_ACCOUNTS
from crier.ops.http.headers import PROXIED_TOKEN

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
TOKEN_RETRY: Final = 5.0
"""Seconds until the next request for a token after one that failed."""
REQUEST_TIMEOUT: Final = 8.0
MAX_AT_ONCE: Final = 16
"""Largest number of requests in flight."""
NO_ACCESS: Final = "you may not use the API server's proxy, and this machine cannot connect directly"
"""The reason that says nothing about the pod."""
CONNECT_TIMEOUT: Final = 1.5
"""Seconds for a direct connection that the user has not asked for.  There may well be no route."""


class _TokenStatusWire(msgspec.Struct, frozen=True):
    token: str


class _TokenWire(msgspec.Struct, frozen=True):
    status: _TokenStatusWire


class Unreachable(Exception):
    """A pod did not return the document.  The text has the reason."""


class Via(Enum):
    """How to connect to the pods."""

    PROXY = "proxy"
    """Through the API server's pod proxy."""
    NODE = "node"
    """Directly to the pod's address."""


class PodClient:
    """Fetches documents from Crier's pods.

    `timeout` is the time to wait for a pod's response, in seconds.
    """

    def __init__(
        self, api: Api, namespace: str, via: Via = Via.PROXY, timeout: float = REQUEST_TIMEOUT
    ) -> None:
        # the certificates are self-signed, and urllib3 would log a warning for each request
        urllib3.disable_warnings(urllib3.exceptions.InsecureRequestWarning)
        self._api = api
        self._namespace = namespace
        self.via = via
        self.timeout = timeout
        self.on_progress: Callable[[], None] = lambda: None
        """Called at the end of each request."""
        self._is_proxy_forbidden = False
        self._tries_left: float = MAX_AT_ONCE
        """The direct connections that may fail before the others are not tried; infinite after a success."""
        self._token = ""
        self._token_error = ""
        self._token_until = -math.inf
        """Time at which a new token must be requested, on trio's clock."""
        self._token_lock = trio.Lock()
        self._limiter = trio.CapacityLimiter(MAX_AT_ONCE)
        self._pending: dict[trio.CancelScope, tuple[ProgramPod, float]] = {}
        """The pod and the start time of each request in flight."""
        self._pool = urllib3.PoolManager(
            num_pools=4 * MAX_AT_ONCE,
            cert_reqs="CERT_NONE",
            assert_hostname=False,
            ssl_context=_make_unverified_context(),
        )

    def close(self) -> None:
        self._pool.clear()

    def pending_for(self, seconds: float) -> set[str]:
        """Return the pods that have not responded to a request for at least so long."""
        since = trio.current_time() - seconds
        return {pod.name for pod, sent_at in self._pending.values() if sent_at <= since}

    def give_up_soon(self, is_hopeless: Callable[[ProgramPod], bool]) -> None:
        """Wait only a fifth of the timeout longer for the requests in flight to some pods."""
        for scope, (pod, _) in self._pending.items():
            if is_hopeless(pod):
                scope.deadline = min(scope.deadline, trio.current_time() + self.timeout / 5)

    async def fetch[T](
        self, pod: ProgramPod, path: str, document_type: type[T], timeout: float = math.inf
    ) -> T:
        """Fetch the document `path` from a pod and decode it.  Raises Unreachable.

        `timeout` can shorten the client's timeout.  It starts when the request is sent, not while the request
        is queued.
        """
        async with self._limiter:
            return await self._fetch(pod, path, document_type, timeout)

    async def _fetch[T](self, pod: ProgramPod, path: str, document_type: type[T], timeout: float) -> T:
        timeout = min(timeout, self.timeout)
        token = f"Bearer {await self._get_token()}"
        get = self._through_proxy if self.via is Via.PROXY else self._directly
        sent_at, scope = trio.current_time(), trio.move_on_after(timeout)
        self._pending[scope] = pod, sent_at
        try:
            with scope:
                return speaker_documents.decode(await get(pod, path, token, timeout), document_type)
            raise Unreachable(f"no answer within {round(scope.deadline - sent_at, 1):g} s")
        except ApiError as problem:
            reason = f"through the API server's proxy: {problem.message}"
            if isinstance(problem, NotFound):
                page = path.partition("?")[0]
                reason = f"pod {pod.name} does not serve {page}: it is gone, or it is not Crier's"
            raise Unreachable(reason) from None
        except BadResponse as problem:
            raise Unreachable(str(problem)) from None
        finally:
            del self._pending[scope]
            self.on_progress()

    async def _through_proxy(self, pod: ProgramPod, path: str, token: str, timeout: float) -> bytes:
        if not self._is_proxy_forbidden:
            proxied = PODS.path(self._namespace, f"https:{pod.name}:{pod.metrics_port}", f"proxy{path}")
            try:
                return await self._api.fetch(proxied, headers={PROXIED_TOKEN: token}, timeout=timeout)
            except Forbidden as problem:
                if "pods/proxy" not in problem.message:  # the pod itself has refused
                    raise
                self._is_proxy_forbidden = True
        if self._tries_left <= 0:
            raise Unreachable(NO_ACCESS)
        return await self._directly(pod, path, token, timeout)

    async def _directly(self, pod: ProgramPod, path: str, token: str, timeout: float) -> bytes:
        if not pod.ip:
            raise Unreachable(f"pod {pod.name} has no IP address")
        host, port = f"[{pod.ip}]" if ":" in pod.ip else pod.ip, pod.metrics_port
        connect_timeout = min(CONNECT_TIMEOUT, timeout / 2) if self._is_proxy_forbidden else timeout

        def get() -> tuple[int, bytes]:
            response = self._pool.request(
                "GET",
                f"https://{host}:{port}{path}",
                headers={"Authorization": token},
                retries=False,
                redirect=False,
                timeout=urllib3.Timeout(connect=connect_timeout, read=timeout),
                preload_content=False,
            )
            try:
                return response.status, response.read(MAX_DOCUMENT + 1)
            finally:
                response.close()

        try:
            status, data = await trio.to_thread.run_sync(get, abandon_on_cancel=True)
        except urllib3.exceptions.HTTPError as problem:
            if self._is_proxy_forbidden and isinstance(problem, urllib3.exceptions.ConnectTimeoutError):
                self._tries_left -= 1
                raise Unreachable(NO_ACCESS) from None
            raise Unreachable(f"{host}:{port}: {_describe_error(problem)}") from None
        self._tries_left = math.inf
        if status != 200:
            text = data[:200].decode("utf-8", "replace").strip()
            raise Unreachable(f"{host}:{port} answers {status}{f': {text}' if text else ''}")
        return data

    async def _get_token(self) -> str:
        """Return the token that all requests use.  Request a new one if it is old.  Raises Unreachable."""
        async with self._token_lock:
            if trio.current_time() >= self._token_until:
                # Renew the token long before it expires.  A failure is cached, too, for `TOKEN_RETRY`
                # seconds.
                lifetime = TOKEN_SECONDS / 2
                try:
                    self._token, self._token_error = await self._request_token(), ""
                except Unreachable as problem:
                    self._token_error, lifetime = str(problem), TOKEN_RETRY
                self._token_until = trio.current_time() + lifetime
            if self._token_error:
                raise Unreachable(self._token_error)
            return self._token

    async def _request_token(self) -> str:
        try:
            response = await self._api.create(
                SERVICE_ACCOUNTS, TOKEN_REQUEST, namespace=self._namespace, name=VIEWER, subresource="token"
            )
            token = msgspec.json.decode(response, type=_TokenWire).status.token
            if token and is_header_value(token):
                return token
            reason = "the API server has returned an invalid token"
        except NotFound:
            reason = f"there is no ServiceAccount {self._namespace}/{VIEWER}: apply manifests/base"
        except (ApiError, msgspec.MsgspecError) as problem:
            text = problem.message if isinstance(problem, Forbidden) else problem
            reason = f"cannot get a token of ServiceAccount {VIEWER}: {text}"
        raise Unreachable(reason)


def _make_unverified_context() -> ssl.SSLContext:
    """Return a TLS context that accepts every certificate, because the pods' certificates are self-signed."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _describe_error(problem: urllib3.exceptions.HTTPError) -> str:
    text = str(problem)
    return re.sub(r"^\[Errno \d+\] ", "", text.rpartition(": ")[2] or text)


def add_query(page: str, **parameters: str) -> str:
    """Return a page with further query parameters."""
    return f"{page}{'&' if '?' in page else '?'}{urlencode(parameters)}"
