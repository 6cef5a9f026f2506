"""Serves the admission and conversion webhooks over HTTPS.  The API server calls them.

`admission.py` and `conversion.py` decide about each request, which Kubernetes calls a *review*.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Any, Final

import trio

from allocator.config.validation import DECODERS
from allocator.features.webhook import admission, conversion, reviews
from allocator.features.webhook.admission import RULES, Rule
from allocator.features.webhook.certificate_manager import CertificateError, CertificateManager
from allocator.features.webhook.reviews import ConversionRequest, Review
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.model.errors import DecodeError
from crier.kube.resources import NODES, Resource
from crier.ops import logs
from crier.ops.http.server import Request, Response, Server
from crier.ops.http.tls import BadTls, Tls, load_pem
from crier.ops.pacing import RateLimit, backoff_seconds

log = logs.get(__name__)

CONVERT: Final = "/convert"
CHECK_INTERVAL: Final = 30.0
"""Seconds between two checks of the certificate and its registration."""

REQUEST_TIMEOUT: Final = 15.0
"""Longest time in seconds for receiving a request, and for responding.  The API server waits for 10 s."""
MAX_LISTS: Final = 4
"""Largest number of lists that the webhook reads at the same time, because any pod can send it many
requests."""


class Webhook:
    """Handles the admission and conversion reviews of the API server."""

    def __init__(self, api: Api, namespace: str) -> None:
        self._api = api
        self._namespace = namespace
        self._limiter = trio.CapacityLimiter(MAX_LISTS)
        self._log_limit = RateLimit(burst=50, interval=1.0, max_keys=1)

    async def respond(self, request: Request) -> Response:
        """Return the response to an HTTP request."""
        try:
            response = await self.handle_review(request.path, request.body)
        except reviews.InvalidReview as problem:
            return Response.text(f"{problem}\n", 400)
        if response is None:
            return Response.text("not found\n", 404)
        return Response(200, response, "application/json")

    async def handle_review(self, path: str, body: bytes) -> bytes | None:
        """Return the response to a review, or None if the path does not exist.  Raises InvalidReview."""
        if path == CONVERT:
            return _convert(reviews.decode_conversion(body))
        rule = RULES.get(path)
        if rule is None:
            return None
        review = reviews.decode_admission(body)
        request = review.request
        try:
            existing = {resource: await self._list(resource) for resource in _needs(rule, request)}
        except ApiError as problem:
            message = f"existing objects could not be read: {problem}"
            response = reviews.AdmissionResponse(allowed=False, message=message, code=500)
        else:
            response = admission.review(rule, request, existing, self._namespace)
        if not response.allowed and self._log_limit.try_acquire(None, trio.current_time()):
            kind, name = rule.resource.kind, request.name
            log.info("admission_refused", kind=kind, name=name, reason=response.message)
        return reviews.encode_admission(review, response)

    async def _list(self, resource: Resource) -> Sequence[Any]:
        """List the existing objects.  A watch could miss an object that was created a moment ago."""
        namespace = None if resource is NODES else self._namespace
        listed: list[Any] = []
        async with self._limiter:
            pages = [page async for page in self._api.list_pages(resource, namespace=namespace)]
        for item in chain.from_iterable(page.items for page in pages):
            try:
                listed.append(DECODERS[resource](bytes(item)))
            except DecodeError as problem:  # older than the schema; ConfigurationState reports it
                log.warning("object_not_decoded", kind=resource.kind, error=problem)
        return listed


def _needs(rule: Rule, request: reviews.AdmissionRequest) -> Sequence[Resource]:
    """Return the kinds whose existing objects the rule needs to validate this request."""
    return rule.needs if request.operation in rule.operations else ()


def _convert(review: Review[ConversionRequest]) -> bytes:
    try:
        converted = [conversion.convert(obj, review.request.desired) for obj in review.request.objects]
    except conversion.ConversionError as problem:
        return reviews.encode_conversion_failure(review, str(problem))
    return reviews.encode_conversion(review, converted)


async def serve_webhook(
    api: Api, tls: Tls, *, namespace: str, port: int, secret: str, service: str, directory: str
) -> None:
    """Serve until cancelled.  Failures are logged and retried.

    Args:
        directory: contains tls.crt and tls.key, which another program renews.  If "", the controller creates
            a certificate for the Service `service`, and keeps it in the Secret `secret`.
    """
    manager = CertificateManager(api, namespace=namespace, secret=secret, service=service)
    failures = 0
    context = _context(tls)
    loaded = b""
    async with trio.open_nursery() as nursery:
        while True:
            try:
                pem = _read(Path(directory)) if directory else await manager.ensure_certificate()
                if pem != loaded:
                    load_pem(context, pem)
                    # The server starts with the first certificate.  Later ones replace it in `context`.
                    if not loaded:
                        server = server_for(Webhook(api, namespace), context)
                        bound = await nursery.start(server.serve, "", port)
                        log.info("webhook_serving", port=bound)
                    loaded = pem
                failures = 0
            except (ApiError, CertificateError, OSError, ssl.SSLError) as problem:
                failures += 1
                log.warning("webhook_not_served", error=problem, attempt=failures)
            # `backoff_seconds` is 0 without failures.
            await trio.sleep(backoff_seconds(failures) or CHECK_INTERVAL)


def server_for(webhook: Webhook, context: ssl.SSLContext) -> Server:
    """Return the HTTPS server of a webhook."""
    return Server(
        webhook.respond, tls=context, methods=("POST",), max_body=reviews.MAX_BODY, timeout=REQUEST_TIMEOUT
    )


def _context(tls: Tls) -> ssl.SSLContext:
    try:
        return tls.context()
    except BadTls as problem:
        log.warning("tls_settings_not_used", error=problem)
        return Tls().context()


def _read(directory: Path) -> bytes:
    return (directory / "tls.key").read_bytes() + (directory / "tls.crt").read_bytes()
