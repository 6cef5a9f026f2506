"""The webhook's reviews of a new object beside many of its kind, without HTTPS and the API server."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, cast

import trio

from allocator.features.webhook.admission import RULES
from allocator.features.webhook.app import CONVERT, Webhook
from bench.workloads.workload import Cost, Group, in_own_process, measure_call, require
from crier.kube.resources import BGP_PEERS, NODES, Resource

NAMESPACE: Final = "metallb-system"
CONVERSION: Final = "webhook: convert BGPPeers"
NODE_COUNT: Final = 10
SPECS: Final[dict[str, Callable[[int], dict[str, Any]]]] = {
    "IPAddressPool": lambda n: {
        "addresses": [f"10.{n // 256}.{n % 256}.0/24", f"fd00:{n}::/64"][: 1 + n % 2]
    },
    "L2Advertisement": lambda n: {"ipAddressPools": [f"o{n}"], "nodeSelectors": _select_zone(n)},
    "BGPAdvertisement": lambda n: {
        "ipAddressPools": [f"o{n}"],
        "nodeSelectors": _select_zone(n),
        "localPref": n,
    },
    "Community": lambda n: {"communities": [{"name": f"c{n}", "value": f"64512:{n}"}]},
    "BGPPeer": lambda n: {"myASN": 64512, "peerASN": 64513, "peerAddress": f"10.{n // 256}.{n % 256}.1"},
    "BFDProfile": lambda n: {"receiveInterval": 100 + n},
}


def _select_zone(number: int) -> list[object]:
    return [{"matchLabels": {"zone": str(number % 3)}}]


def _make_object(kind: Resource, number: int) -> dict[str, Any]:
    meta = {"name": f"o{number}", "namespace": NAMESPACE, "labels": {"zone": str(number % 3)}}
    spec = {} if kind is NODES else SPECS[kind.kind](number)
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": meta, "spec": spec}


def measure(count: int) -> dict[str, Cost]:
    stored = {
        kind: [
            json.dumps(_make_object(kind, n)).encode() for n in range(NODE_COUNT if kind is NODES else count)
        ]
        for rule in RULES.values()
        for kind in rule.needs
    }

    async def list_pages(kind: Resource, **_: object) -> AsyncIterator[object]:
        yield SimpleNamespace(items=stored[kind])

    def call(path: str, group: str, request: dict[str, Any]) -> None:
        webhook = Webhook(cast("Any", SimpleNamespace(list_pages=list_pages)), NAMESPACE)
        kind = "ConversionReview" if path == CONVERT else "AdmissionReview"
        body = json.dumps({"apiVersion": f"{group}/v1", "kind": kind, "request": request | {"uid": "1"}})
        response = json.loads(trio.run(webhook.handle_review, path, body.encode()) or b"{}")["response"]
        require(response.get("allowed") or len(response.get("convertedObjects", ())) == count, str(response))

    costs = {}
    for path, rule in RULES.items():
        request = {
            "operation": "CREATE",
            "namespace": NAMESPACE,
            "object": _make_object(rule.resource, count),
        }
        review = partial(call, path, "admission.k8s.io", request)
        review()  # imports what the first call needs
        costs[f"webhook: create {rule.resource.kind}"] = measure_call(review)
    peers = [_make_object(BGP_PEERS, number) for number in range(count)]
    conversion = {"desiredAPIVersion": "metallb.io/v1beta1", "objects": peers}
    return costs | {CONVERSION: measure_call(partial(call, CONVERT, "apiextensions.k8s.io", conversion))}


_NAMES: Final = (*(f"webhook: create {kind}" for kind in SPECS), CONVERSION)
GROUPS: Final = (Group(_NAMES, "objects of each kind", 50, in_own_process(measure)),)
