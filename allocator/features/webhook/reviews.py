"""Decodes the API server's AdmissionReview and ConversionReview, and encodes the responses.

These are the JSON bodies with which Kubernetes calls a webhook (`app.py`): to ask whether it may store an
object, and to convert objects to another version.  Any pod can send them, so their size is limited.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

MAX_BODY: Final = 8 * 1024 * 1024
"""Largest request in bytes.  An object has at most 3 MiB, and a request has the new and the old object."""
MAX_OBJECTS: Final = 10_000
"""Largest number of objects in one ConversionReview.  The API server sends one page of a list at a time."""


class InvalidReview(ValueError):
    """The request is not a valid review.  The decoders raise no other exception."""


class AdmissionRequest(msgspec.Struct, frozen=True):
    uid: str
    operation: str
    """CREATE, UPDATE, DELETE or CONNECT."""
    namespace: str = ""
    name: str = ""
    """Name of the object; "" if the API server will generate it."""
    object: msgspec.Raw = msgspec.Raw(b"null")
    """JSON of the new object; `null` for a deletion."""


class ConversionRequest(msgspec.Struct, frozen=True):
    uid: str
    desired: str = msgspec.field(name="desiredAPIVersion")
    """The wanted apiVersion."""
    objects: tuple[dict[str, Any], ...] = ()


class Review[AnyRequest: (AdmissionRequest, ConversionRequest)](msgspec.Struct, frozen=True, rename="camel"):
    api_version: str
    kind: str
    request: AnyRequest


class AdmissionResponse(msgspec.Struct, frozen=True):
    allowed: bool
    message: str = ""
    """The reason for a refusal."""
    warnings: tuple[str, ...] = ()
    """Warnings that kubectl shows."""
    code: int = 403


_ADMISSION: Final = msgspec.json.Decoder(Review[AdmissionRequest])
_CONVERSION: Final = msgspec.json.Decoder(Review[ConversionRequest])


def decode_admission(body: bytes) -> Review[AdmissionRequest]:
    """Decode an AdmissionReview.  Raises InvalidReview."""
    return _decode(_ADMISSION, body, "AdmissionReview", "admission.k8s.io")


def encode_admission(review: Review[AdmissionRequest], decision: AdmissionResponse) -> bytes:
    response: dict[str, Any] = {"allowed": decision.allowed}
    if decision.warnings:
        response["warnings"] = decision.warnings
    if not decision.allowed:
        response["status"] = {"code": decision.code, "message": decision.message}
    return _encode(review, response)


def decode_conversion(body: bytes) -> Review[ConversionRequest]:
    """Decode a ConversionReview.  Raises InvalidReview."""
    review = _decode(_CONVERSION, body, "ConversionReview", "apiextensions.k8s.io")
    if len(review.request.objects) > MAX_OBJECTS:
        raise InvalidReview(f"more than {MAX_OBJECTS} objects")
    return review


def encode_conversion(review: Review[ConversionRequest], objects: Sequence[Mapping[str, Any]]) -> bytes:
    return _encode(review, {"result": {"status": "Success"}, "convertedObjects": objects})


def encode_conversion_failure(review: Review[ConversionRequest], reason: str) -> bytes:
    return _encode(review, {"result": {"status": "Failure", "message": reason}})


def _encode[AnyRequest: (AdmissionRequest, ConversionRequest)](
    review: Review[AnyRequest], response: Mapping[str, Any]
) -> bytes:
    body = {"uid": review.request.uid, **response}
    return msgspec.json.encode({"apiVersion": review.api_version, "kind": review.kind, "response": body})


def _decode[AnyRequest: (AdmissionRequest, ConversionRequest)](
    decoder: msgspec.json.Decoder[Review[AnyRequest]], body: bytes, kind: str, group: str
) -> Review[AnyRequest]:
    if len(body) > MAX_BODY:
        raise InvalidReview(f"{len(body)} bytes; at most {MAX_BODY} are read")
    try:
        review = decoder.decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError) as problem:
        raise InvalidReview(str(problem)) from None
    except RecursionError:
        raise InvalidReview("nested too deeply") from None
    if review.kind != kind or review.api_version not in (f"{group}/v1", f"{group}/v1beta1"):
        raise InvalidReview(f"{review.api_version!r} {review.kind!r} is not {kind} of {group}/v1")
    return review
