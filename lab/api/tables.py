"""Renders objects as the Table that `kubectl get` prints, for the lab's small Kubernetes API server."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import Final

from lab.api.kinds import ResourceKind
from lab.api.store import Object


def table(kind: ResourceKind, items: Iterable[Object], metadata: Object, now: float) -> Object:
    """Return a `meta.k8s.io/v1` Table.  Its columns are the name, those in `COLUMNS`, and the age."""
    columns = COLUMNS.get(kind.resource, {})
    heads = ["Name", *columns, "Age"]
    return {
        "kind": "Table",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": metadata,
        "columnDefinitions": [
            {"name": head, "type": "string", "format": "name" if head == "Name" else "", "description": "",
             "priority": 0}
            for head in heads
        ],
        "rows": [
            {
                "cells": [
                    item["metadata"]["name"],
                    *(cell(item) for cell in columns.values()),
                    _age(item["metadata"]["creationTimestamp"], now),
                ],
                "object": {
                    "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1",
                    "metadata": item["metadata"],
                },
            }
            for item in items
        ],
    }  # fmt: skip


def _age(timestamp: str, now: float) -> str:
    seconds = int(now - datetime.fromisoformat(timestamp).timestamp())
    return f"{seconds}s" if seconds < 120 else f"{seconds // 60}m"


def _node_status(node: Object) -> str:
    conditions = {
        condition["type"]: condition["status"] for condition in node.get("status", {}).get("conditions", ())
    }
    return "Ready" if conditions.get("Ready") == "True" else "NotReady"


def _external_ip(service: Object) -> str:
    if service["spec"]["type"] != "LoadBalancer":
        return "<none>"
    ingress = service.get("status", {}).get("loadBalancer", {}).get("ingress", ())
    return ",".join(entry.get("ip", "") for entry in ingress) or "<pending>"


def _ports(service: Object) -> str:
    return ",".join(f"{port['port']}/{port['protocol']}" for port in service["spec"].get("ports", ()))


COLUMNS: Final[Mapping[str, Mapping[str, Callable[[Object], str]]]] = {
    "nodes": {"Status": _node_status},
    "services": {
        "Type": lambda service: str(service["spec"]["type"]),
        "Cluster-IP": lambda service: str(service["spec"].get("clusterIP", "<none>")),
        "External-IP": _external_ip,
        "Port(s)": _ports,
    },
}
