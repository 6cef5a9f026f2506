"""The controller's status page.  Its modules are imported at the first request, to start faster."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Final

from crier.kube.client import Api
from crier.kube.model.service import Service
from crier.ops.http.server import Handler, Response

TIMEOUT: Final = 30.0
"""Seconds that the server gives a request.  The page queries each speaker, and there can be a thousand."""


def routes(
    api: Api, namespace: str, version: str, services: Callable[[], Mapping[str, Service]]
) -> dict[str, Handler]:
    """Return the handlers of `/` and `/page.json`.  `services` returns the controller's Services."""

    @functools.cache
    def load() -> dict[str, Handler]:
        from allocator.page.serve import StatusPage

        return StatusPage(api, namespace, version, services).routes()

    async def respond(path: str) -> Response:
        response = load()[path]()
        return response if isinstance(response, Response) else await response

    return {path: functools.partial(respond, path) for path in ("/", "/page.json")}
