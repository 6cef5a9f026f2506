"""Decodes the request bodies of the lab's small Kubernetes API server."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lab.api.errors import RefusedRequest, bad_request

MAX_BODY: Final = 3 * 1024 * 1024
"""Largest request body in bytes, as in the real server."""
APPLY: Final = "application/apply-patch+yaml"
"""Content type of a server-side apply.  Only JSON is supported, which is valid YAML."""


def too_large() -> RefusedRequest:
    return RefusedRequest(413, f"Request entity too large: limit is {MAX_BODY}")


def decode(data: bytes, content_type: str) -> Any:
    """Decode a JSON body.

    Raises:
        RefusedRequest: 400, malformed; 413, too large; 415, another content type.
    """
    if len(data) > MAX_BODY:
        raise too_large()
    if content_type and content_type != APPLY and not content_type.endswith("json"):
        raise RefusedRequest(
            415,
            f"the body of the request was in an unknown format ({content_type}): the lab's own API takes "
            "JSON only; `crier demo --api kube` runs a real API server",
        )
    try:
        return msgspec.json.decode(data)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        raise bad_request(f"the body is not JSON: {error}") from None
