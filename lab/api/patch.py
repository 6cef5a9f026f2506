"""Applies merge patches (RFC 7396) and JSON patches (RFC 6902), for the lab's small Kubernetes API server."""

from __future__ import annotations

import copy
from typing import Any, Final

from lab.api.errors import RefusedRequest, bad_request

MAX_OPERATIONS: Final = 10_000


def merge_patch(target: Any, patch: Any) -> Any:
    """Return the target with a JSON merge patch applied (RFC 7396)."""
    if not isinstance(patch, dict):
        return patch
    merged = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        if value is None:
            merged.pop(key, None)
        else:
            merged[key] = merge_patch(merged.get(key), value)
    return merged


def has_directives(patch: Any) -> bool:
    """Return whether a strategic merge patch has directives, such as `$setElementOrder/ports`."""
    if isinstance(patch, list):
        return any(map(has_directives, patch))
    return isinstance(patch, dict) and any(
        key.startswith("$") or has_directives(value) for key, value in patch.items()
    )


def json_patch(target: Any, operations: Any) -> Any:
    """Return the target with a JSON patch applied (RFC 6902).

    Raises:
        RefusedRequest: 400, the patch is malformed; 422, it does not fit the object.
    """
    if not isinstance(operations, list):
        raise bad_request("error decoding patch: a JSON patch is an array of operations")
    if len(operations) > MAX_OPERATIONS:
        message = f"The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {len(operations)}"
        raise RefusedRequest(413, message)
    document = copy.deepcopy(target)
    for operation in operations:
        if not isinstance(operation, dict) or not isinstance(operation.get("path"), str):
            raise bad_request("error decoding patch: an operation is an object with op and path")
        document = _operate(document, operation)
    return document


def _operate(document: Any, operation: dict[str, Any]) -> Any:
    path = _pointer(operation["path"])
    match operation.get("op"):
        case "add":
            return _add(document, path, _value(operation))
        case "remove":
            return _remove(document, path)
        case "replace":
            if not path:
                return _value(operation)
            _get(document, path)
            return _add(_remove(document, path), path, _value(operation))
        case "test":
            if _get(document, path) != operation.get("value"):
                raise _unprocessable(f"testing value {operation['path']} failed")
            return document
        case "move" | "copy" as op:
            source = _pointer(operation.get("from"))
            value = copy.deepcopy(_get(document, source))
            if op == "move":
                document = _remove(document, source)
            return _add(document, path, value)
        case other:
            raise bad_request(f"error decoding patch: unknown operation {other!r}")


def _value(operation: dict[str, Any]) -> Any:
    if "value" not in operation:
        raise bad_request(f"error decoding patch: {operation['op']} without value")
    return copy.deepcopy(operation["value"])


def _unprocessable(message: str) -> RefusedRequest:
    return RefusedRequest(422, f"the server rejected our request due to an error in our request: {message}")


def _pointer(text: Any) -> list[str]:
    if not isinstance(text, str) or (text and not text.startswith("/")):
        raise bad_request(f"error decoding patch: {text!r} is not a JSON pointer")
    return [step.replace("~1", "/").replace("~0", "~") for step in text.split("/")[1:]]


def _index(container: list[Any], step: str, *, end: int) -> int:
    if not step.isascii() or not step.isdigit() or len(step) > 9 or int(step) >= end:
        raise _unprocessable(f"no index {step!r} in an array of {len(container)}")
    return int(step)


def _get(document: Any, path: list[str]) -> Any:
    for step in path:
        if isinstance(document, list):
            document = document[_index(document, step, end=len(document))]
        elif isinstance(document, dict) and step in document:
            document = document[step]
        else:
            raise _unprocessable(f"path /{'/'.join(path)} does not exist")
    return document


def _add(document: Any, path: list[str], value: Any) -> Any:
    if not path:
        return value
    container, last = _get(document, path[:-1]), path[-1]
    if isinstance(container, list):
        end = len(container)
        container.insert(end if last == "-" else _index(container, last, end=end + 1), value)
    elif isinstance(container, dict):
        container[last] = value
    else:
        raise _unprocessable(f"path /{'/'.join(path)} does not exist")
    return document


def _remove(document: Any, path: list[str]) -> Any:
    if not path:
        raise _unprocessable("the whole object cannot be removed")
    _get(document, path)
    container, last = _get(document, path[:-1]), path[-1]
    del container[int(last) if isinstance(container, list) else last]
    return document
