"""Decodes path, query and headers of a request to the lab's small Kubernetes API server."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from lab.api.body import decode
from lab.api.errors import RefusedRequest, bad_request, method_not_allowed
from lab.api.registry import Write
from lab.api.routes import ResourcePath
from lab.api.selectors import field_predicate, label_predicate
from lab.api.watches import Selection

JSON: Final = "application/json"


@dataclass(frozen=True, slots=True)
class ApiRequest:
    method: str
    target: str
    """Path and query, not decoded."""
    headers: Mapping[str, str]
    """The names are in lower case."""
    body: bytes = b""


@dataclass(slots=True)
class Call:
    """A request and its decoded parts."""

    request: ApiRequest
    path: str
    query: dict[str, str]
    target: ResourcePath | None = None
    verb: str = ""
    user: str = "system:anonymous"
    accept: str = field(init=False)
    content_type: str = field(init=False)

    def __post_init__(self) -> None:
        self.accept = self.request.headers.get("accept", "")
        self.content_type = self.request.headers.get("content-type", "").partition(";")[0].strip().lower()
        if not self.verb:
            self.verb = self.request.method.lower()

    @property
    def resource(self) -> str:
        """The resource in the notation of `FaultRule.resource`."""
        if self.target is None:
            return self.path
        kind, sub = self.target.kind, self.target.subresource
        return f"{kind.resource}/{sub}" if sub else kind.resource

    @property
    def name(self) -> str:
        return self.target.name if self.target else ""


def parse_verb(method: str, target: ResourcePath, query: Mapping[str, str]) -> str:
    watch = query.get("watch", "").lower() in ("true", "1")
    match method, bool(target.name):
        case "GET", _ if watch and not target.subresource:
            return "watch"
        case "GET" | "HEAD", named:
            return "get" if named else "list"
        case "POST", False:
            return "create"
        case "PUT", True:
            return "update"
        case "PATCH", True:
            return "patch"
        case "DELETE", True if not target.subresource:
            return "delete"
    raise method_not_allowed()


def parse_selection(call: Call, target: ResourcePath) -> Selection:
    fields = call.query.get("fieldSelector", "")
    if target.name:  # a watch of one object is a watch of a collection with one
        fields = f"{fields},metadata.name={target.name}"
    return Selection(
        namespace=target.namespace,
        labels=label_predicate(call.query.get("labelSelector", "")),
        fields=field_predicate(fields, target.kind.resource, target.kind.selectable),
    )


def parse_number(query: Mapping[str, str], name: str) -> int | None:
    text = query.get(name, "")
    if not text:
        return None
    if not text.isascii() or not text.isdigit() or len(text) > 18:
        raise bad_request(f"invalid query parameter {name}: {text!r} is not a number")
    return int(text)


def parse_revision(query: Mapping[str, str]) -> int | None:
    text = query.get("resourceVersion", "")
    if text and (not text.isascii() or not text.isdigit() or len(text) > 18):
        cause = {
            "reason": "FieldValueInvalid",
            "field": "resourceVersion",
            "message": f'Invalid value: "{text}"',
        }
        raise RefusedRequest(
            400, f"resourceVersion: Invalid value: {text!r}: is not a number", details={"causes": [cause]}
        )
    return int(text) if text else None


def parse_write(call: Call, now: float) -> Write:
    force = call.query.get("force", "").lower() in ("true", "1")
    manager = call.query.get("fieldManager", "")[:128]
    client = call.request.headers.get("user-agent", "").partition("/")[0][:128]
    is_apply = call.content_type == "application/apply-patch+yaml"
    return Write(now, manager, force, updater="" if is_apply else manager or client or "unknown")


def parse_delete_options(call: Call) -> Mapping[str, Any]:
    options: Any = decode(call.request.body, call.content_type) if call.request.body else {}
    if not isinstance(options, dict):
        raise bad_request("DeleteOptions is not an object")
    return options


def is_table_wanted(call: Call) -> bool:
    """Return True if the client prefers a Table, as `kubectl get` does."""
    first = call.accept.partition(",")[0].replace(" ", "").split(";")
    return first[0] == JSON and "as=Table" in first
