"""The request handler of the lab's small Kubernetes API server: returns a response or a watch.  Does no I/O.

It also decides which faults a test wants injected into a request (a delay or an error); `server.py` injects
them.  If tokens are configured, clients must send one.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import parse_qs, unquote, urlsplit

import msgspec

from lab.api import discovery, podproxy, reviews
from lab.api.body import decode
from lab.api.calls import (
    JSON,
    ApiRequest,
    Call,
    is_table_wanted,
    parse_delete_options,
    parse_number,
    parse_revision,
    parse_selection,
    parse_verb,
    parse_write,
)
from lab.api.errors import RefusedRequest, bad_request, method_not_allowed, no_such_path
from lab.api.faults import Faults, RequestFaults
from lab.api.kinds import Kinds
from lab.api.lists import Pages
from lab.api.registry import ObjectRegistry
from lab.api.routes import ResourcePath, parse_target
from lab.api.store import Object, Store
from lab.api.tables import table
from lab.api.watches import Watch

log = logging.getLogger(__name__)

MIN_WATCH: Final = 1800.0
"""Shortest duration in seconds of a watch without `timeoutSeconds`.

The longest is twice that, as in the real server.
"""


PODS_POLICY: Final = "crier-controller.metallb-system"
"""The admission policy that limits how the controller may change pods.  This server enforces no other one."""
TOKEN_SECONDS: Final = 3600
"""Lifetime in seconds in the response to a TokenRequest.  In fact, the tokens never expire."""


@dataclass(frozen=True, slots=True)
class ApiResponse:
    status: int
    body: bytes
    content_type: str = JSON
    headers: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class WatchResponse:
    watch: Watch
    content_type: str = JSON


AnyResponse = ApiResponse | WatchResponse | podproxy.PodRequest


@dataclass(frozen=True, slots=True)
class Plan:
    """A decoded request: `faults` has the faults to inject, and `run` carries the request out."""

    faults: RequestFaults
    run: Callable[[float], AnyResponse]
    """Function that carries the request out at a Unix time.  It returns an error as a response."""


class Handler:
    """Handles API requests with the objects of one `Store`."""

    def __init__(
        self,
        store: Store,
        kinds: Kinds,
        *,
        rng: random.Random,
        faults: Faults,
        tokens: Mapping[str, str] | None = None,
    ) -> None:
        self._store = store
        self._kinds = kinds
        self._rng = rng
        self._faults = faults
        self._tokens = dict(tokens or {})
        self._minted: dict[str, str] = {}
        """Tokens that this server has issued for service accounts.  They are valid in TokenReviews, but not
        for requests to this server."""
        self.registry = ObjectRegistry(store, kinds, rng=rng)
        self._pages = Pages(store)

    def forget(self) -> None:
        """Delete the history.  Watches and lists can no longer continue from a revision before now."""
        self._store.forget()
        self._pages.forget()

    def plan(self, request: ApiRequest) -> Plan:
        """Decode a request and decide about its faults, without carrying it out."""
        try:
            call = self._parse(request)
        except RefusedRequest as error:
            response = refusal(error)
            return Plan(RequestFaults(), lambda _: response)
        faults = self._faults.judge(call.verb, call.resource, call.name)
        return Plan(faults, lambda now: self._run(call, now))

    def _parse(self, request: ApiRequest) -> Call:
        try:
            url = urlsplit(request.target)
            query = {name: values[-1] for name, values in parse_qs(url.query, keep_blank_values=True).items()}
            path = "/".join(unquote(step, errors="strict") for step in url.path.split("/"))
        except UnicodeDecodeError, ValueError:
            raise bad_request("the request line cannot be understood") from None
        call = Call(request, path, query)
        if path in _OPEN_PATHS:
            return call
        self._authenticate(request, call)
        if path.startswith(("/api/", "/apis/")) and not _is_discovery(path) and not _is_virtual(path):
            call.target = parse_target(path, self._kinds)
            call.verb = parse_verb(request.method, call.target, query)
        return call

    def _authenticate(self, request: ApiRequest, call: Call) -> None:
        if not self._tokens:
            call.user = "system:admin"
            return
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        user = self._tokens.get(token.strip()) if scheme.lower() == "bearer" else None
        if user is None:
            raise RefusedRequest(401, "Unauthorized")
        call.user = user

    def _run(self, call: Call, now: float) -> AnyResponse:
        try:
            return self._dispatch(call, now)
        except RefusedRequest as error:
            return refusal(error)
        except RecursionError:
            return refusal(bad_request("the object is nested too deeply"))
        except Exception:
            # A bug must not end the server.  Return 500, as the real server's panic handler does.
            log.exception("a request failed: %s %s", call.request.method, call.path)
            return refusal(RefusedRequest(500, "Internal error occurred: see the server's log"))

    def _dispatch(self, call: Call, now: float) -> AnyResponse:
        if call.target is not None:
            return self._resource(call, call.target, now)
        if call.path in reviews.KINDS:
            body = decode(call.request.body, call.content_type)
            return json_response(reviews.review(call.path, body, self._tokens | self._minted), 201)
        if (account := podproxy.parse_token_path(call.path)) is not None:
            return self._token(call, account, now)
        if call.request.method not in ("GET", "HEAD"):
            raise (
                method_not_allowed()
                if call.path in _OPEN_PATHS or _is_discovery(call.path)
                else no_such_path()
            )
        return self._document(call)

    def _token(self, call: Call, account: tuple[str, str], now: float) -> ApiResponse:
        if call.request.method != "POST":
            raise method_not_allowed()
        body = decode(call.request.body, call.content_type)
        self._core("serviceaccounts", *account)  # raises 404 if there is none
        until = datetime.fromtimestamp(now + TOKEN_SECONDS, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        return json_response(podproxy.token_request(*account, body, self._mint, until), 201)

    def _mint(self, user: str) -> str:
        token = f"lab-{self._rng.getrandbits(128):032x}"
        self._minted[token] = user
        return token

    def _core(self, plural: str, namespace: str, name: str) -> Object:
        """Return an object of the core group.  Raises RefusedRequest (404) if it does not exist."""
        kind = self._kinds.find("", "v1", plural)
        assert kind is not None, "a core kind"
        return self.registry.get(kind, "v1", namespace, name)

    def _document(self, call: Call) -> ApiResponse | podproxy.PodRequest:
        if (pod := podproxy.parse_pod_path(call.path)) is not None:
            target = self._core("pods", pod.namespace, pod.name)
            return podproxy.build_request(
                pod, target, call.request.headers, urlsplit(call.request.target).query
            )
        match [step for step in call.path.split("/") if step]:
            case ["healthz" | "readyz" | "livez", *_]:
                return ApiResponse(200, b"ok", "text/plain; charset=utf-8")
            case ["version"]:
                return json_response(dict(discovery.VERSION))
            case ["api"]:
                return json_response(discovery.api_versions())
            case ["api", "v1"]:
                return json_response(discovery.api_resources(self._kinds, "", "v1"))
            case ["apis"]:
                return json_response(discovery.api_groups(self._kinds))
            case ["apis", group, version]:
                return json_response(discovery.api_resources(self._kinds, group, version))
            case ["openapi", "v2"]:  # empty, so that `kubectl apply` leaves the validation to this server
                return ApiResponse(200, b"", discovery.OPENAPI_V2)
        raise no_such_path()

    # ---------------------------------------------------------------------------------- resources

    def _resource(self, call: Call, target: ResourcePath, now: float) -> AnyResponse:
        match call.verb:
            case "get":
                stored = self.registry.get(target.kind, target.version, target.namespace, target.name)
                return self._shown(call, target, stored, now)
            case "list":
                return self._list(call, target, now)
            case "watch":
                return self._watch(call, target, now)
            case "create":
                body = decode(call.request.body, call.content_type)
                write = parse_write(call, now)
                made = self.registry.create(target.kind, target.version, target.namespace, body, write)
                return self._shown(call, target, made, now, 201)
            case "update":
                body = decode(call.request.body, call.content_type)
                key = (target.namespace, target.name)
                args = (target.kind, target.version, key, target.subresource, body, parse_write(call, now))
                return self._shown(call, target, self.registry.update(*args), now)
            case "patch":
                return self._patch(call, target, now)
            case "delete":
                return self._delete(call, target)
        raise method_not_allowed()

    def _patch(self, call: Call, target: ResourcePath, now: float) -> ApiResponse:
        if call.query.get("dryRun"):
            return self._try_patch(call, target, now)
        body = decode(call.request.body, call.content_type)
        key = (target.namespace, target.name)
        patched, is_new = self.registry.patch(
            target.kind,
            target.version,
            key,
            target.subresource,
            call.content_type,
            body,
            parse_write(call, now),
        )
        return self._shown(call, target, patched, now, 201 if is_new else 200)

    def _try_patch(self, call: Call, target: ResourcePath, now: float) -> ApiResponse:
        """Handle a dry run.  Only Crier's controller sends one, and its admission policy must refuse it."""
        found = self.registry.get(target.kind, target.version, target.namespace, target.name)
        binding = self._kinds.find("admissionregistration.k8s.io", "v1", "validatingadmissionpolicybindings")
        assert binding is not None, "a built-in kind"
        try:
            self.registry.get(binding, "v1", "", PODS_POLICY)
        except RefusedRequest:
            return self._shown(call, target, found, now)
        raise RefusedRequest(403, f"ValidatingAdmissionPolicy '{PODS_POLICY}' denied request")

    def _delete(self, call: Call, target: ResourcePath) -> ApiResponse:
        options, key = parse_delete_options(call), (target.namespace, target.name)
        return json_response(self.registry.delete(target.kind, target.version, key, options))

    def _list(self, call: Call, target: ResourcePath, now: float) -> ApiResponse:
        limit = parse_number(call.query, "limit") or 0
        parse_revision(call.query)  # a list shows the newest revision; another one only has to be a number
        page = self._pages.page(
            target.kind, parse_selection(call, target), limit, call.query.get("continue", "")
        )
        metadata: Object = {"resourceVersion": str(page.revision)}
        if page.following:
            metadata["continue"] = page.following
            if page.remaining is not None:
                metadata["remainingItemCount"] = page.remaining
        items = [target.kind.to_version(target.version, item) for item in page.items]
        if is_table_wanted(call):
            return json_response(table(target.kind, items, metadata, now))
        return json_response(
            {
                "kind": f"{target.kind.kind}List",
                "apiVersion": target.kind.api_version(target.version),
                "metadata": metadata,
                "items": items,
            }
        )

    def _watch(self, call: Call, target: ResourcePath, now: float) -> WatchResponse:
        revision = parse_revision(call.query)
        timeout = parse_number(call.query, "timeoutSeconds")
        watch = Watch(
            self._store,
            target.kind,
            parse_selection(call, target),
            version=target.version,
            revision=revision,
            bookmarks=call.query.get("allowWatchBookmarks", "").lower() in ("true", "1"),
            now=now,
            timeout=float(timeout) if timeout else self._rng.uniform(MIN_WATCH, 2 * MIN_WATCH),
        )
        return WatchResponse(watch)

    def _shown(
        self, call: Call, target: ResourcePath, item: Object, now: float, status: int = 200
    ) -> ApiResponse:
        if is_table_wanted(call):
            return json_response(table(target.kind, [item], {}, now), status)
        return json_response(item, status)


_OPEN_PATHS: Final = frozenset({"/healthz", "/readyz", "/livez", "/version"})


def json_response(value: Any, status: int = 200) -> ApiResponse:
    return ApiResponse(status, msgspec.json.encode(value) + b"\n")


def refusal(error: RefusedRequest) -> ApiResponse:
    headers: tuple[tuple[str, str], ...] = ()
    if error.retry_after is not None:
        headers = (("Retry-After", str(error.retry_after)),)
    return ApiResponse(error.code, msgspec.json.encode(error.body()) + b"\n", headers=headers)


def _is_discovery(path: str) -> bool:
    steps = [step for step in path.split("/") if step]
    return len(steps) <= (2 if steps[:1] == ["api"] else 3)


def _is_virtual(path: str) -> bool:
    """Return True for paths whose response is not a stored object."""
    return (
        path in reviews.KINDS
        or podproxy.parse_token_path(path) is not None
        or podproxy.parse_pod_path(path) is not None
    )
