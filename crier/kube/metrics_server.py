"""Serves metrics over HTTPS to clients that Kubernetes allows to read them.

A client sends a bearer token. As in MetalLB, a TokenReview finds the user of the token, and a
SubjectAccessReview checks if this user may `get` the path.
"""

from __future__ import annotations

import functools
import hashlib
from collections import OrderedDict
from collections.abc import Mapping
from typing import Any, Final

import msgspec
import trio

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import ApiError, summarize
from crier.ops import logs
from crier.ops.http import server as http
from crier.ops.http.headers import NOT_REVIEWED, PROXIED_TOKEN
from crier.ops.http.server import Handler, Request, Response
from crier.ops.http.tls import BadTls, Tls
from crier.ops.pacing import RateLimit, backoff_seconds
from crier.ops.settings.common import CommonSettings

log = logs.get(__name__)

MAX_REMEMBERED: Final = 256
"""Limit for the tokens whose access decision is cached."""
MAX_CLIENTS: Final = 1024
"""Limit for the clients whose refused tokens are counted."""
CHALLENGE: Final = (("www-authenticate", "Bearer"),)
DECISION_LIFETIME: Final = 60.0
"""Seconds for which the decision is cached whether a token may read a path."""
MAX_REFUSALS: Final = 20
"""Number of invalid tokens that one client may send in quick succession. Further tokens are refused without
asking the API, so that no client can flood it."""
REFUSAL_INTERVAL: Final = 5.0
"""Seconds until the client may send one more invalid token."""
RELOAD_INTERVAL: Final = 60.0
"""Seconds between two checks whether the certificate must be loaded again."""


async def serve(
    routes: Mapping[str, Handler],
    port: int,
    tls: Tls,
    api: Api,
    *,
    host: str = "",
    task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve the pages in `routes` over HTTPS until cancelled.

    Raises BadTls if a TLS setting is invalid, and OSError if the port cannot be used.
    """
    version = tls.read_version()
    context = tls.context()
    await tls.load(context)
    guard = Reviewer(api).review  # the server calls it before each request, which it can refuse
    async with trio.open_nursery() as nursery:
        task_status.started(
            await nursery.start(functools.partial(http.serve, routes, host, port, guard=guard, tls=context))
        )
        while True:
            await trio.sleep(RELOAD_INTERVAL)
            if (new_version := tls.read_version()) not in (version, None):
                try:
                    await tls.load(context)
                except BadTls as problem:  # the old certificate stays in use
                    log.warning("certificate_not_loaded", error=problem)
                else:
                    version = new_version


async def serve_metrics(routes: Mapping[str, Handler], settings: CommonSettings, name: str, api: Api) -> None:
    """Serve the pages in `routes` over HTTPS, on the port in the settings. After a failure, try again.

    If this port is 0, do not serve them.
    If `plain_metrics_port` is set, also serve `/metrics` over plain HTTP there. `name` is the DNS name in a
    self-signed certificate.
    """
    tls = Tls(settings.tls_min_version, settings.tls_cipher_suites, settings.metrics_cert_dir, name)
    port, failures = settings.metrics_port, 0
    async with trio.open_nursery() as nursery:
        if settings.plain_metrics_port:
            plain = {"/metrics": routes["/metrics"]}
            nursery.start_soon(http.serve_once_port_is_free, plain, "", settings.plain_metrics_port)
        if not port:
            return  # the nursery still waits for the plain server
        while True:
            try:
                await serve(routes, port, tls, api)
            except* (OSError, BadTls) as problems:
                failures += 1
                log.warning("metrics_not_served", port=port, error=problems.exceptions[0])
            await trio.sleep(backoff_seconds(failures))


class _UserWire(msgspec.Struct, frozen=True):
    username: str = ""
    uid: str = ""
    groups: tuple[str, ...] = ()
    extra: dict[str, tuple[str, ...]] = {}


class _ReviewStatusWire(msgspec.Struct, frozen=True):
    authenticated: bool = False
    allowed: bool = False
    user: _UserWire = _UserWire()


class _ReviewWire(msgspec.Struct, frozen=True):
    status: _ReviewStatusWire = _ReviewStatusWire()


_REVIEW: Final = msgspec.json.Decoder(_ReviewWire)


class Reviewer:
    """Lets the Kubernetes API decide whether a client may read a path, and caches the decision for each
    token.

    It stores only hashes of the tokens.
    """

    def __init__(self, api: Api) -> None:
        self._api = api
        self._decisions: OrderedDict[bytes, tuple[Response | None, float]] = OrderedDict()
        """For each hash of a path and a token: the refusal, or None for access, and the time at which it
        expires.
        """
        self._refusals = RateLimit(MAX_REFUSALS, REFUSAL_INTERVAL, MAX_CLIENTS)
        self._api_error = ""
        """The response to the last review, if that has failed."""

    async def review(self, request: Request) -> Response | None:
        """Return None to accept a request, or the response that refuses it."""
        header = request.headers.get("authorization") or request.headers.get(PROXIED_TOKEN, "")
        scheme, _, token = header.partition(" ")
        if scheme.lower() != "bearer" or not token.strip():
            return Response.text("a bearer token is needed\n", 401, CHALLENGE)
        key = hashlib.sha256(f"{request.path} {token.strip()}".encode()).digest()
        if key in self._decisions:
            cached_refusal, expires_at = self._decisions[key]
            if trio.current_time() < expires_at:
                return cached_refusal
        # Count the token as refused until the API responds.  Otherwise concurrent requests would bypass the
        # limit.  It also stays counted after an error, so that no client can flood an overloaded API.
        if not self._refusals.try_acquire(request.client, trio.current_time()):
            text = self._api_error or f"too many refused tokens; try again in {REFUSAL_INTERVAL:g} s\n"
            return Response.text(text, 503 if self._api_error else 429)
        try:
            refusal = await self._authorize(token.strip(), request.path)
        except (ApiError, msgspec.MsgspecError) as problem:
            log.warning("scrape_not_reviewed", error=problem)
            reason = summarize(problem) if isinstance(problem, ApiError) else "no valid response"
            self._api_error = f"{NOT_REVIEWED}: {reason}\n"
            return Response.text(self._api_error, 503)
        self._api_error = ""
        if refusal is None:
            self._refusals.refund(request.client)
        self._decisions[key] = (refusal, trio.current_time() + DECISION_LIFETIME)
        while len(self._decisions) > MAX_REMEMBERED:
            self._decisions.popitem(last=False)
        return refusal

    async def _authorize(self, token: str, path: str) -> Response | None:
        """Return None if the token's user may get the path, or else the response that refuses the request."""
        kind = resources.TOKEN_REVIEWS
        user = (await self._post(kind, {"token": token})).user
        if not user.username:
            return Response.text("the token is not valid\n", 401, CHALLENGE)
        spec = {
            "user": user.username,
            "uid": user.uid,
            "groups": user.groups,
            "extra": user.extra,  # such as the scopes that restrict a token
            "nonResourceAttributes": {"path": path, "verb": "get"},
        }
        allowed = (await self._post(resources.SUBJECT_ACCESS_REVIEWS, spec)).allowed
        return None if allowed else Response.text(f"{user.username} may not get {path}\n", 403)

    async def _post(self, kind: resources.Resource, spec: dict[str, Any]) -> _ReviewStatusWire:
        status = _REVIEW.decode(await self._api.create(kind, {"metadata": {}, "spec": spec})).status
        if kind is resources.TOKEN_REVIEWS and not status.authenticated:
            return _ReviewStatusWire()
        return status
