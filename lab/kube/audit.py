"""Reads each service account's requests from kube-apiserver's audit log, for the tests of RBAC roles."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

FORBIDDEN: Final = 403
_ACCOUNT: Final = "system:serviceaccount:"


@dataclass(frozen=True, slots=True)
class AuditedRequest:
    account: str
    """`namespace:name` of the service account; "" for other users."""
    verb: str
    """The verb as in RBAC rules, such as `get` or `list`."""
    resource: str
    """The resource, such as `services/status` or `bgppeers.metallb.io`."""
    name: str
    code: int
    """HTTP status."""


def requests(log: Path) -> Iterator[AuditedRequest]:
    """Yield the requests for resources in an audit log, if the server has responded to them."""
    for line in log.read_text(encoding="utf-8").splitlines():
        try:
            event = json.loads(line)
        except ValueError:  # the last line is incomplete
            return
        about = event.get("objectRef")
        if about is None or "responseStatus" not in event:
            continue
        username = event["user"].get("username", "")  # a request without valid credentials has none
        yield AuditedRequest(
            account=username.removeprefix(_ACCOUNT) if username.startswith(_ACCOUNT) else "",
            verb=event["verb"],
            resource=full_name(about.get("apiGroup", ""), about["resource"], about.get("subresource", "")),
            name=about.get("name", ""),
            code=event["responseStatus"]["code"],
        )


def full_name(group: str, plural: str, subresource: str = "") -> str:
    name = f"{plural}.{group}" if group else plural
    return f"{name}/{subresource}" if subresource else name
