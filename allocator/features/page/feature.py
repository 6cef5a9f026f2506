"""Adds the status page to the controller's health port: `/` for browsers, and `/page.json`.

The page needs the whole diagnosis.  To let the controller start faster, the first request imports it.
"""

from __future__ import annotations

import functools

from allocator.feature import Leadership, ReplicaFeature
from crier import __version__
from crier.ops.http.server import Handler, Response


class StatusPageRoutes(ReplicaFeature):
    """Passes the requests for the page on to `serve.StatusPage`."""

    def list_routes(self, leadership: Leadership) -> dict[str, Handler]:
        @functools.cache
        def load() -> dict[str, Handler]:
            from allocator.features.page.serve import StatusPage

            namespace = self._settings.namespace
            return StatusPage(self._api, namespace, __version__, lambda: leadership.services).routes()

        async def respond(path: str) -> Response:
            response = load()[path]()
            return response if isinstance(response, Response) else await response

        return {path: functools.partial(respond, path) for path in ("/", "/page.json")}
