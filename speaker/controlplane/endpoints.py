"""Serves the speaker's HTTP endpoints: the kubelet's probes, the metrics, and the JSON documents.

The command `crier` reads the *documents*:

    /status   the Services' addresses, the gossip members and the BGP sessions, as this speaker sees them
    /why      for each Service, which nodes may announce it, and why the rest may not
    /routes   the routes that were sent to BGP peers
    /host     the node's kernel settings and interfaces, and tests of the other speakers' ports
"""

from __future__ import annotations

from typing import Final

from crier.kube import metrics_server
from crier.ops.http.server import REQUEST_TIMEOUT, Handler, refuse_foreign_host, serve_once_port_is_free
from speaker.controlplane.feature import Context
from speaker.controlplane.health import KEY_TIMEOUT, Probes
from speaker.controlplane.pages.handlers import Documents
from speaker.controlplane.pages.lan_check import JudgeMove, LanCheck
from speaker.controlplane.planner import Planner
from speaker.settings import PROBES_HOST

PUBLIC_PATHS: Final = ("/metrics", "/status", "/why", "/routes", "/host")
"""Paths that are also served over HTTPS, to clients whose token allows them to `get` the path."""


class HttpEndpoints:
    """The control plane's two servers: plain HTTP on loopback, and HTTPS with authentication."""

    def __init__(
        self,
        context: Context,
        planner: Planner,
        probes: Probes,
        documents: Documents,
        metrics: Handler,
        judge_move: JudgeMove,
    ) -> None:
        self._context, self._planner, self._judge_move = context, planner, judge_move
        self._documents = documents
        self._handlers: dict[str, Handler] = {
            **probes.handlers(),
            **documents.handlers(),
            "/metrics": metrics,
        }

    async def serve_http(self) -> None:
        """Serve all paths on the health port, until cancelled.  If the port is in use, keep trying."""
        # In a new cluster, /healthz responds only once the Secret with the gossip key exists, or after
        # `KEY_TIMEOUT`.  So a request may take that much longer.
        timeout = KEY_TIMEOUT + REQUEST_TIMEOUT
        await serve_once_port_is_free(
            self._handlers,
            PROBES_HOST,
            self._context.settings.health_port,
            timeout,
            guard=refuse_foreign_host,
        )

    async def serve_https(self) -> None:
        """Serve the public paths on the metrics port, until cancelled."""
        settings, api = self._context.settings, self._context.api
        handlers = {path: self._handlers[path] for path in PUBLIC_PATHS}
        # `LanCheck` adds a query parameter to `/why` (a `Queried` handler) that tests a Service with SYNs to
        # other nodes.  Only authenticated clients may send packets that way, so plain HTTP lacks it.
        why = self._documents.authenticated_why()
        handlers["/why"] = LanCheck(why, self._context, lambda: self._planner.plan, self._judge_move).handler
        await metrics_server.serve_metrics(handlers, settings, settings.node_name, api)
