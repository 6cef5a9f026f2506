"""The errors of requests to the Kubernetes API."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import msgspec


class ApiError(Exception):
    """The API has refused a request, or it could not be reached."""

    def __init__(self, status: int, reason: str, message: str) -> None:
        super().__init__(f"{status} {reason}: {message}" if status else f"{reason}: {message}")
        self.status = status
        """HTTP status, or 0 if there was no response."""
        self.reason = reason
        """The reason in Kubernetes' words, such as `NotFound`. "Unavailable" if there was no response."""
        self.message = message


class NotFound(ApiError):
    """Status 404: the object or its kind does not exist."""


class AlreadyExists(ApiError):
    """Status 409 after a create request: there is an object with this name."""


class Conflict(ApiError):
    """Status 409 after any other request: the object has changed. Read it again before the next attempt."""


class Gone(ApiError):
    """Status 410: the resourceVersion or the `continue` token is too old. List the objects again."""


class Forbidden(ApiError):
    """Status 401 or 403: the credentials are invalid, or their user may not do this."""


class Invalid(ApiError):
    """Status 422: the object does not match its schema."""


class TooManyRequests(ApiError):
    """Status 429, or 5xx with the header Retry-After: the API server is busy."""

    retry_after: float = 1.0
    """Seconds until the next attempt is allowed."""


class TooLarge(ApiError):
    """The response is longer than the caller accepts."""


class Unavailable(ApiError):
    """There was no valid response. Try again later."""


class LoginFailed(Unavailable):
    """The request was not sent, because a token file is missing or an exec plugin has failed."""


class _DetailsWire(msgspec.Struct, frozen=True, rename="camel"):
    retry_after_seconds: float | None = None


class StatusWire(msgspec.Struct, frozen=True):
    """The body of an error response (metav1.Status)."""

    reason: str | None = None
    message: str | None = None
    code: int | None = None
    details: _DetailsWire | None = None


_STATUS: Final = msgspec.json.Decoder(StatusWire)
_MAX_MESSAGE: Final = 4096
"""Limit for the length of an error text."""
_MAX_RETRY_AFTER: Final = 300.0
"""Longest pause, in seconds, that a server can demand."""
_KINDS: Final[Mapping[int, type[ApiError]]] = {
    401: Forbidden,
    403: Forbidden,
    404: NotFound,
    410: Gone,
    422: Invalid,
    429: TooManyRequests,
    502: Unavailable,
    503: Unavailable,
    504: Unavailable,
}


def unavailable(why: str) -> Unavailable:
    return Unavailable(0, "Unavailable", why)


def api_error(status: int, body: bytes, retry_after: str | None = None) -> ApiError:
    """Return the error for an HTTP response. `retry_after` is the value of the header Retry-After."""
    try:
        return status_error(_STATUS.decode(body), status, retry_after)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        text = body[:_MAX_MESSAGE].decode("utf-8", "replace").strip() or "no explanation"
        return status_error(StatusWire(message=text), status, retry_after)


def status_error(body: StatusWire, status: int = 0, retry_after: str | None = None) -> ApiError:
    """Return the error for the body of an error response.

    `status` is the HTTP status. If it is 0, the one in the body is used.
    """
    status = status or body.code or 500
    reason = body.reason or f"HTTP {status}"
    message = (body.message or "no explanation")[:_MAX_MESSAGE]
    if status == 409:
        return (AlreadyExists if body.reason == "AlreadyExists" else Conflict)(status, reason, message)
    wait = _wait(retry_after, body)
    if status == 429 or (status >= 500 and wait is not None):
        error = TooManyRequests(status, reason, message)
        error.retry_after = 1.0 if wait is None else wait
        return error
    return _KINDS.get(status, ApiError)(status, reason, message)


def _wait(header: str | None, body: StatusWire) -> float | None:
    """Return the seconds that the header Retry-After or the body demands as a pause; None if neither does."""
    if header is not None and header.isascii() and header.isdigit() and len(header) < 6:
        return min(float(header), _MAX_RETRY_AFTER)
    if body.details is not None and body.details.retry_after_seconds:
        return min(max(body.details.retry_after_seconds, 0.0), _MAX_RETRY_AFTER)
    return None


def summarize(problem: ApiError) -> str:
    """Return the kind of an error in a few words, without any address, name or message of the server."""
    if problem.status:
        return f"{problem.status} {problem.reason}"
    if of_system := re.search(r"\[Errno -?\d+\] ([\w ]+)", problem.message):
        return of_system[1]
    timeout = re.search("(connect|read) timeout", problem.message)
    return timeout[0] if timeout else "no valid response"
