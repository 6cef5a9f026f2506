"""Parses label and field selectors into predicates, for the lab's small Kubernetes API server."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from lab.api.errors import bad_request
from lab.api.store import Object

Predicate: TypeAlias = Callable[[Object], bool]

MAX_REQUIREMENTS: Final = 256

_KEY = r"[A-Za-z0-9][-A-Za-z0-9_./]*"
_VALUE = r"[-A-Za-z0-9_.]*"
_SET = re.compile(rf"\s*({_KEY})\s+(in|notin)\s+\(([^()]*)\)\s*")
_EQUALITY = re.compile(rf"\s*({_KEY})\s*(==|=|!=)\s*({_VALUE})\s*")
_EXISTS = re.compile(rf"\s*(!?)\s*({_KEY})\s*")


def label_predicate(text: str) -> Predicate | None:
    """Parse a selector such as `app=x,tier notin (a, b),!canary`.  Return None if it selects all objects.

    Raises:
        RefusedRequest: 400, the selector is malformed.
    """
    checks = []
    position = 0
    while position < len(text):
        check, position = _requirement(text, position)
        checks.append(check)
        if position < len(text):
            if text[position] != "," or position + 1 == len(text):
                raise _malformed(text, position)
            position += 1
        if len(checks) > MAX_REQUIREMENTS:
            raise bad_request("unable to parse requirement: too many requirements")
    if not checks:
        return None
    return lambda item: all(check(item["metadata"].get("labels") or {}) for check in checks)


def _requirement(text: str, position: int) -> tuple[Callable[[Mapping[str, str]], bool], int]:
    if found := _SET.match(text, position):
        key, operator, listed = found.groups()
        values = frozenset(value.strip() for value in listed.split(","))
        if operator == "in":
            return (lambda labels: labels.get(key) in values), found.end()
        return (lambda labels: labels.get(key) not in values), found.end()
    if found := _EQUALITY.match(text, position):
        key, operator, value = found.groups()
        if operator in ("=", "=="):
            return (lambda labels: labels.get(key) == value), found.end()
        return (lambda labels: labels.get(key) != value), found.end()
    if found := _EXISTS.match(text, position):
        negated, key = bool(found[1]), found[2]
        return (lambda labels: (key in labels) is not negated), found.end()
    raise _malformed(text, position)


def _malformed(text: str, position: int) -> Exception:
    return bad_request(f"unable to parse requirement: {text!r} at {position}")


COMMON_FIELDS: Final = frozenset({"metadata.name", "metadata.namespace"})
FIELDS: Final[Mapping[str, frozenset[str]]] = {
    "events": frozenset(
        {
            *(
                f"involvedObject.{name}"
                for name in (
                    "kind", "namespace", "name", "uid", "apiVersion", "resourceVersion", "fieldPath",
                )
            ),
            *("reason", "type", "source", "reportingComponent"),
        }
    ),
    "namespaces": frozenset({"status.phase", "name"}),
    "nodes": frozenset({"spec.unschedulable"}),
    "pods": frozenset(
        {
            *("spec.nodeName", "spec.restartPolicy", "spec.schedulerName", "spec.serviceAccountName"),
            *("spec.hostNetwork", "status.phase", "status.podIP", "status.nominatedNodeName"),
        }
    ),
    "secrets": frozenset({"type"}),
    "services": frozenset({"spec.clusterIP", "spec.type"}),
}  # fmt: skip
"""Further selectable fields of each resource, as in the real server."""


def field_predicate(text: str, resource: str, extra: frozenset[str] = frozenset()) -> Predicate | None:
    """Parse a selector such as `spec.nodeName=n1,status.phase!=Running`.

    Return None if it selects all objects.

    Raises:
        RefusedRequest: 400, the selector is malformed or names a field that is not selectable.
    """
    checks = []
    allowed = COMMON_FIELDS | FIELDS.get(resource, frozenset()) | extra
    for part in filter(None, text.split(",")):
        match = re.fullmatch(r"([^=!]+)(==|=|!=)(.*)", part)
        if match is None:
            raise bad_request(f"invalid selector: {text!r}; can't understand {part!r}")
        path, operator, value = match.groups()
        if path not in allowed:
            raise bad_request(f'field label not supported: "{path}"')
        checks.append((path, operator == "!=", value))
        if len(checks) > MAX_REQUIREMENTS:
            raise bad_request("invalid selector: too many requirements")
    if not checks:
        return None
    return lambda item: all((lookup(item, path) == value) is not negated for path, negated, value in checks)


def lookup(item: Object, path: str) -> str:
    """Return the value of a field as text; "" if the object does not have it."""
    if path == "name":
        path = "metadata.name"
    if path == "source":  # an Event has its component in one of two fields
        return str((item.get("source") or {}).get("component") or item.get("reportingComponent") or "")
    value: Any = item
    for step in path.split("."):
        if not isinstance(value, dict):
            return ""
        value = value.get(step)
    if isinstance(value, bool):
        return str(value).lower()
    if value is None:
        return "false" if path in ("spec.unschedulable", "spec.hostNetwork") else ""
    return str(value)
