"""Sends requests to the Kubernetes API for async code.  `Api` has a method for each kind of request.

The HTTP library blocks, so each request runs in a worker thread.  `transport.py` does the HTTP.

`Resource` describes a kind of object and its URL.  Watches run in `watch.py`; this class only keeps their
cancel scopes, so that `restart_watches` can end them.
"""

from __future__ import annotations

import copy
import functools
import os
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from contextlib import contextmanager
from enum import Enum
from typing import Any, Final

import msgspec
import trio

from crier.kube.access import SERVICE_HOST, Access, AnonymousAccess, NoCluster, PodAccess
from crier.kube.errors import unavailable
from crier.kube.pages import PAGE, Page, Pager
from crier.kube.resources import Resource
from crier.kube.retry import repeat_while_busy
from crier.kube.transport import Transport

REQUEST_TIMEOUT: Final = 10.0
MAX_CONCURRENT: Final = 16
"""Limit for requests at the same time. Each one needs a thread."""
MAX_CONCURRENT_IN_BATCH: Final = 3


class PatchType(Enum):
    """The formats of a PATCH request, with their content types."""

    MERGE = "application/merge-patch+json"
    JSON = "application/json-patch+json"
    APPLY = "application/apply-patch+yaml"
    """Server-side apply."""


_DOCUMENT: Final = msgspec.json.Decoder(dict[str, Any])


def decode_document(data: bytes) -> dict[str, Any]:
    """Decode all fields of an object, so that it can be changed and sent back.

    Raises `Unavailable` if the data are not a JSON object.
    """
    try:
        return _DOCUMENT.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as problem:
        raise unavailable(f"not an object: {problem}") from None


def _with_kind(resource: Resource, body: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return an object with its apiVersion and kind, so that no caller needs to write them."""
    return {"apiVersion": resource.api_version, "kind": resource.kind, **body}


def find_access(file: str = "", load_pod: Callable[[], Access] = PodAccess) -> Access:
    """Find the address of the API and the credentials of a speaker or controller, in MetalLB's order.

    Use the first of these that exists: the kubeconfig `file`, the one in the variable KUBECONFIG, the pod's
    service account, the user's own kubeconfig. Raises NoCluster if it is invalid or if there is none.
    """
    given = file or os.environ.get("KUBECONFIG")  # kubectl ignores an empty variable, too
    in_cluster = not given and bool(os.environ.get(SERVICE_HOST))
    if given:
        tried = f"--kubeconfig {given}" if file else f"KUBECONFIG={given}"
    else:
        tried = "the pod's service account" if in_cluster else "kubeconfig"
    try:
        if not in_cluster:
            from crier.kube.kubeconfig import from_kubeconfig  # pods save the memory of PyYAML

            return from_kubeconfig(given)
        return load_pod()
    except NoCluster as problem:
        raise NoCluster(f"no Kubernetes API from {tried}: {problem}") from problem


class Api:
    """Sends requests to the API of one cluster. Most methods return the JSON of the response.

    If a request fails, they raise a subclass of `ApiError`. If there was no response, it is `Unavailable`. In
    this case, and after a cancellation, the request may have had its effect or not.

    While the server is busy, a read is repeated within `timeout` seconds.  A write is repeated only with
    `repeats_writes`: controller and speakers build it anew instead, from the state at that time.
    """

    def __init__(
        self, transport: Transport, *, timeout: float = REQUEST_TIMEOUT, repeats_writes: bool = False
    ) -> None:
        self.url = transport.host
        self.transport = transport
        self._timeout = timeout
        self._repeats_writes = repeats_writes
        self._limiter = trio.CapacityLimiter(MAX_CONCURRENT)
        self._watches: set[trio.CancelScope] = set()

    @classmethod
    def connect(cls, *, timeout: float = REQUEST_TIMEOUT, kubeconfig: str = "") -> Api:
        """Find the address of the API and the credentials for it. Raises NoCluster if there are none.

        `kubeconfig` is the path of a kubeconfig file. No request is sent yet.
        """
        return cls(Transport(find_access(kubeconfig)), timeout=timeout)

    @classmethod
    def at(cls, url: str, *, timeout: float = REQUEST_TIMEOUT) -> Api:
        """Use the API at this URL without credentials. `kubectl proxy` provides such an API."""
        return cls(Transport(AnonymousAccess(url)), timeout=timeout)

    def with_dead_timeout(self, dead_timeout: float) -> Api:
        """Return a client with its own connections, which notices sooner that an API server has died.

        `dead_timeout` is the time without a packet from the server, in seconds.
        """
        return Api(self.transport.with_dead_timeout(dead_timeout), timeout=self._timeout)

    def for_batch(self) -> Api:
        """Return a client for many requests at once, which take turns on a few connections.

        Otherwise each would begin with a TLS handshake, and delay the more urgent requests of this client.
        """
        batch = copy.copy(self)
        batch._limiter = trio.CapacityLimiter(MAX_CONCURRENT_IN_BATCH)
        return batch

    @contextmanager
    def restartable(self) -> Iterator[None]:
        """Run a watch in this context.  `restart_watches` ends the context."""
        with trio.CancelScope() as scope:
            self._watches.add(scope)
            try:
                yield
            finally:
                self._watches.discard(scope)

    def restart_watches(self) -> None:
        """Let all watches start again with new connections.  Call this when the network has returned.

        On the old connections, TCP retransmits what was lost only after its backoff, which can be as long as
        the interruption (RFC 6298 section 5.5).
        """
        for scope in self._watches:
            scope.cancel()

    def close(self) -> None:
        """Close all connections that are not in use.  Later requests open new ones."""
        self.transport.close()

    async def get(self, resource: Resource, name: str, *, namespace: str | None = None) -> bytes:
        return await self._request("GET", resource.path(namespace, name))

    async def fetch(self, path: str, *, headers: Mapping[str, str], timeout: float | None = None) -> bytes:
        """Send a GET request for any path, with additional headers. `timeout` is in seconds."""
        seconds = self._timeout if timeout is None else timeout
        call = functools.partial(self.transport.request, "GET", path, headers=headers, timeout=seconds)
        return await repeat_while_busy(functools.partial(self.in_thread, call), seconds)

    async def list_pages(
        self,
        resource: Resource,
        *,
        namespace: str | None = None,
        label_selector: str = "",
        field_selector: str = "",
        limit: int = PAGE,
    ) -> AsyncGenerator[Page]:
        """List objects, and yield them in pages. If this raises `Gone`, the caller must start again."""
        pager = Pager(
            self.transport,
            resource.path(namespace),
            timeout=self._timeout,
            label_selector=label_selector,
            field_selector=field_selector,
            limit=limit,
        )
        token = ""
        while True:
            fetch = functools.partial(self.in_thread, functools.partial(pager.fetch, token))
            page = await repeat_while_busy(fetch, self._timeout)
            yield page
            token = page.next_page
            if not token:
                return

    async def create(
        self,
        resource: Resource,
        body: Mapping[str, Any],
        *,
        namespace: str | None = None,
        name: str | None = None,
        subresource: str = "",
    ) -> bytes:
        """Send a POST request. `name` is needed only together with `subresource`."""
        body = body if subresource else _with_kind(resource, body)
        return await self._request("POST", resource.path(namespace, name, subresource), body=body)

    async def replace(
        self,
        resource: Resource,
        name: str,
        body: Mapping[str, Any],
        *,
        namespace: str | None = None,
        subresource: str = "",
    ) -> bytes:
        """Send a PUT request.

        If the body has a `metadata.resourceVersion` and the object has changed since, this raises `Conflict`.
        """
        path = resource.path(namespace, name, subresource)
        return await self._request("PUT", path, body=_with_kind(resource, body))

    async def patch(
        self,
        resource: Resource,
        name: str,
        body: Any,
        *,
        namespace: str | None = None,
        subresource: str = "",
        kind: PatchType = PatchType.MERGE,
        field_manager: str = "",
    ) -> bytes:
        """Send a PATCH request."""
        query = {"fieldManager": field_manager} if field_manager else {}
        path = resource.path(namespace, name, subresource)
        return await self._request("PATCH", path, query=query, body=body, content_type=kind.value)

    async def apply(
        self,
        resource: Resource,
        body: Mapping[str, Any],
        *,
        namespace: str | None = None,
        subresource: str = "",
        field_manager: str,
    ) -> bytes:
        """Create or change an object by server-side apply, also fields of other field managers."""
        path = resource.path(namespace, body["metadata"]["name"], subresource)
        query, kind = {"fieldManager": field_manager, "force": "true"}, PatchType.APPLY.value
        body = _with_kind(resource, body)
        return await self._request("PATCH", path, query=query, body=body, content_type=kind)

    async def delete(
        self,
        resource: Resource,
        name: str,
        *,
        namespace: str | None = None,
        uid: str = "",
    ) -> bytes:
        """Send a DELETE request.

        If `uid` is set and a new object has the same name, this raises `Conflict` and deletes nothing.
        """
        body = {"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": uid}} if uid else None
        return await self._request("DELETE", resource.path(namespace, name), body=body)

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        """Run a function in a worker thread. The function can send requests with `call`.

        For several requests this is faster than the async methods, which change the thread for each one.
        """
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._limiter)

    def call(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: Any = None,
        content_type: str = "application/json",
        max_size: int = 0,
    ) -> bytes:
        """Send a request and return the response. This blocks the thread, so use it only with `in_thread`.

        Raises `TooLarge` if the response has more than `max_size` bytes; 0 means the default, 128 MiB.
        """
        encoded = None if body is None else msgspec.json.encode(body)
        return self.transport.request(
            method,
            path,
            query=query,
            body=encoded,
            content_type=content_type,
            timeout=self._timeout,
            max_size=max_size,
        )

    async def _request(self, method: str, path: str, **options: Any) -> bytes:
        request = functools.partial(self.in_thread, functools.partial(self.call, method, path, **options))
        return await repeat_while_busy(
            request, self._timeout if method == "GET" or self._repeats_writes else 0.0
        )
