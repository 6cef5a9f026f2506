"""Looks up names in the cluster before a subcommand runs: Crier's namespace, and shell completions."""

from __future__ import annotations

import argparse
from collections.abc import Iterable
from contextlib import aclosing, closing, suppress
from itertools import product

import msgspec
import trio

from crier.kube.access import NoCluster
from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden
from crier.kube.resources import PODS, Resource
from crier_cli.common.flags import SPEAKER_SELECTORS
from crier_cli.common.login import log_in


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


def complete_names(options: argparse.Namespace, resource: Resource, namespace: str | None) -> list[Name]:
    """Return the names of objects for a shell's completion; none after an error."""
    try:
        with closing(Api(log_in(options, may_prompt=False), timeout=options.timeout)) as api:
            return trio.run(list_names, api, resource, namespace)
    except NoCluster, ApiError:
        return []


async def find_crier_namespace(api: Api, likely_namespaces: Iterable[str]) -> str:
    """Return the namespace in which Crier runs, or "".

    It is the first likely namespace with speakers, or else the only namespace of the cluster that has some.
    """
    for namespace, labels in product(likely_namespaces, SPEAKER_SELECTORS):
        with suppress(Forbidden):
            pages = api.list_pages(PODS, namespace=namespace, label_selector=labels, limit=1)
            async with aclosing(pages):
                async for page in pages:
                    if page.items:
                        return namespace
    for labels in SPEAKER_SELECTORS:
        namespaces = {pod.namespace for pod in await list_names(api, PODS, None, labels)}
        if len(namespaces) == 1:
            return namespaces.pop()
    return ""
