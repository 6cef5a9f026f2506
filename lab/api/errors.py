"""Defines the errors of the lab's small Kubernetes API server, with the `Status` body that clients get.

The texts are those of the real server (apimachinery `api/errors`), because clients search for them.
"""

from __future__ import annotations

from typing import Any

_REASONS = {
    400: "BadRequest",
    401: "Unauthorized",
    403: "Forbidden",
    404: "NotFound",
    405: "MethodNotAllowed",
    406: "NotAcceptable",
    409: "Conflict",
    410: "Expired",
    413: "RequestEntityTooLarge",
    415: "UnsupportedMediaType",
    422: "Invalid",
    429: "TooManyRequests",
    500: "InternalError",
    503: "ServiceUnavailable",
    504: "Timeout",
}


class RefusedRequest(Exception):
    """Raised to refuse a request.  `body()` returns the body of the response."""

    def __init__(
        self,
        code: int,
        message: str,
        *,
        reason: str | None = None,
        details: dict[str, Any] | None = None,
        retry_after: int | None = None,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.reason = reason or _REASONS.get(code, "")
        self.details = details or {}
        self.retry_after = retry_after
        if retry_after is not None:
            self.details = {**self.details, "retryAfterSeconds": retry_after}

    def body(self) -> dict[str, Any]:
        status: dict[str, Any] = {
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Failure",
            "message": self.message,
            "reason": self.reason,
        }
        if self.details:
            status["details"] = self.details
        status["code"] = self.code
        return status


def _details(group: str, kind: str, name: str) -> dict[str, Any]:
    details = {"name": name, "group": group, "kind": kind}
    return {key: value for key, value in details.items() if value}


def _resource(group: str, plural: str) -> str:
    return f"{plural}.{group}" if group else plural


def not_found(group: str, plural: str, name: str) -> RefusedRequest:
    message = f'{_resource(group, plural)} "{name}" not found'
    return RefusedRequest(404, message, details=_details(group, plural, name))


def no_such_path() -> RefusedRequest:
    return RefusedRequest(404, "the server could not find the requested resource", details={})


def already_exists(group: str, plural: str, name: str) -> RefusedRequest:
    message = f'{_resource(group, plural)} "{name}" already exists'
    return RefusedRequest(409, message, reason="AlreadyExists", details=_details(group, plural, name))


def conflict(group: str, plural: str, name: str, why: str = "") -> RefusedRequest:
    why = why or (
        "the object has been modified; please apply your changes to the latest version and try again"
    )
    message = f'Operation cannot be fulfilled on {_resource(group, plural)} "{name}": {why}'
    return RefusedRequest(409, message, details=_details(group, plural, name))


def invalid(group: str, kind: str, name: str, *causes: tuple[str, str, str]) -> RefusedRequest:
    """Return the error for an invalid object (422).

    Each cause is (reason, field, text), such as `FieldValueRequired`, `spec.ports`, `Required value`.
    """
    texts = [f"{field}: {text}" for _, field, text in causes]
    listed = texts[0] if len(texts) == 1 else f"[{', '.join(texts)}]"
    full_kind = f"{kind}.{group}" if group else kind
    details = _details(group, kind, name)
    details["causes"] = [
        {"reason": reason, "message": text, "field": field} for reason, field, text in causes
    ]
    return RefusedRequest(422, f'{full_kind} "{name}" is invalid: {listed}', details=details)


def bad_request(message: str) -> RefusedRequest:
    return RefusedRequest(400, message)


def expired(message: str) -> RefusedRequest:
    return RefusedRequest(410, message)


def method_not_allowed() -> RefusedRequest:
    return RefusedRequest(405, "the server does not allow this method on the requested resource")
