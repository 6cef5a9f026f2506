"""Adds the status page to the controller's health port: `/` for browsers, and `/page.json`.

The page needs the whole diagnosis.  To let the controller start faster, the first request imports it.
"""

from __future__ import annotations

import functools
import time
from typing import TYPE_CHECKING

from allocator.feature import Leadership, ReplicaFeature
from crier import __version__
from crier.kube.model.timestamps import format_time
from crier.ops.http.server import Handler

if TYPE_CHECKING:
    from allocator.features.page.serve import StatusPage


class StatusPageRoutes(ReplicaFeature):
    """Passes the requests for the page on to `serve.StatusPage`."""

    def list_routes(self, leadership: Leadership) -> dict[str, Handler]:
        namespace, started_at = self._settings.namespace, format_time(time.time())

        @functools.cache
        def load() -> StatusPage:
            from allocator.features.page.serve import StatusPage

            return StatusPage(self._api, namespace, __version__, lambda: leadership.services, started_at)

        return {"/": lambda: load().show(), "/page.json": lambda: load().document()}
