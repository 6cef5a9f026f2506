"""Looks up names in the cluster, before a verb runs: Crier's namespace, and what a shell can complete."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import aclosing, suppress
from typing import Final

import msgspec

from crier.kube.client import Api
from crier.kube.errors import Forbidden
from crier.kube.resources import PODS, Resource

SPEAKER_SELECTORS: Final = ("app=metallb,component=speaker", "app.kubernetes.io/component=speaker")
"""Unlike the component "controller", which many programs have, these labels show where Crier runs."""


class Name(msgspec.Struct, frozen=True):
    name: str
    namespace: str = ""


class _Named(msgspec.Struct, frozen=True):
    metadata: Name


async def list_names(
    api: Api, resource: Resource, namespace: str | None = None, labels: str = ""
) -> list[Name]:
    """Return the names of objects; none if the user may not list them."""
    names: list[Name] = []
    with suppress(Forbidden):
        async with aclosing(api.list_pages(resource, namespace=namespace, label_selector=labels)) as pages:
            async for page in pages:
                names += (msgspec.json.decode(item, type=_Named).metadata for item in page.items)
    return names


async def find_crier(api: Api, likely: Iterable[str]) -> str:
    """Return the first likely namespace with speakers, or else the only one that has some, or else ""."""
    for namespace in (*likely, None):
        for labels in SPEAKER_SELECTORS:
            homes = {pod.namespace for pod in await list_names(api, PODS, namespace, labels)}
            if len(homes) == 1:
                return homes.pop()
    return ""
