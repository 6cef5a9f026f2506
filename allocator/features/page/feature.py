"""Adds the status page to the controller's health port: `/` for browsers, and `/page.json`.

The page needs the whole diagnosis.  To let the controller start faster, the first request imports it.
"""

from __future__ import annotations

import functools
import time

from allocator.feature import Leadership, ReplicaFeature
from crier import __version__
from crier.kube.model.timestamps import format_time
from crier.ops.http.server import Handler, Response


class StatusPageRoutes(ReplicaFeature):
    """Passes the requests for the page on to `serve.StatusPage`."""

    def list_routes(self, leadership: Leadership) -> dict[str, Handler]:
        started = {self._settings.pod_name: format_time(time.time())}

        @functools.cache
        def load() -> dict[str, Handler]:
            from allocator.features.page.serve import StatusPage

            namespace = self._settings.namespace
            return StatusPage(
                self._api, namespace, __version__, lambda: leadership.services, started
            ).routes()

        async def respond(path: str) -> Response:
            response = load()[path]()
            return response if isinstance(response, Response) else await response

        return {path: functools.partial(respond, path) for path in ("/", "/page.json")}
