"""Starts the controller: reads the settings, connects to the API and runs all tasks."""

from __future__ import annotations

import gc
import os
import sys
from functools import partial
from typing import Final, NoReturn

import trio

from allocator.events import COMPONENT
from allocator.feature_set import ReplicaFeatures
from allocator.secrets.gossip_secret import keep_gossip_secret
from allocator.settings import PROGRAM, Settings
from allocator.term import Terms
from crier import __version__
from crier.kube import metrics_server
from crier.kube.access import SHORT_CONNECTION_TIMEOUT, NoCluster
from crier.kube.client import Api, find_access
from crier.kube.events import Recorder, Reference
from crier.kube.official_client import ClientAccess, ClientPodAccess
from crier.kube.transport import Transport
from crier.ops import logs
from crier.ops.containment import Failures
from crier.ops.http.server import Guard, Handler, Request, Response, refuse_foreign_host, serve
from crier.ops.lifecycle import watch_stop_signals
from crier.ops.settings.without_effect import warn_of_mistakes

log = logs.get(__name__)

PROBES: Final[dict[str, Handler]] = {
    "/healthz": lambda: Response.text("ok"),
    "/readyz": lambda: Response.text("ok"),
}
LOCAL: Final = ("127.0.0.1", "::1", "::ffff:127.0.0.1")
"""The client addresses of requests that come through `kubectl port-forward`."""
HINT: Final = Response.text(
    "only for `kubectl port-forward deployment/controller 17472`, or with a token that may get this path\n",
    401,
    metrics_server.CHALLENGE,
)
"""The response to a request without a valid token."""
REQUEST_TIMEOUT: Final = 30.0
"""Seconds for a request to the health port.  The status page queries each of up to a thousand speakers."""

GC_THRESHOLD = 10_000
"""Number of new objects that start a garbage collection.  With Python's default of 700, the start of the
controller takes longer."""


def main(settings: Settings) -> int:
    """Run the program.  Exits with status 0 after a stop signal, and 1 without an API."""
    logs.configure(settings.log_level)
    warn_of_mistakes(settings, os.environ)
    gc.set_threshold(GC_THRESHOLD)
    try:
        api = connect(settings.kubeconfig)
    except NoCluster as problem:
        _exit_with_error(str(problem))
    gc.freeze()  # collections need not scan the imported modules
    try:
        trio.run(run, api, settings)
    except* OSError as problems:
        _exit_with_error("; ".join(str(problem) for problem in problems.exceptions))
    return 0


def connect(kubeconfig: str) -> Api:
    """Return the API, reached through the official client.  Raises NoCluster."""
    access = ClientAccess(find_access(kubeconfig, ClientPodAccess))
    # The timeout ends a connection to an API server that has died.
    return Api(Transport(access, dead_timeout=SHORT_CONNECTION_TIMEOUT))


def _exit_with_error(reason: str) -> NoReturn:
    print(f"{PROGRAM}: {reason}", file=sys.stderr)
    raise SystemExit(1)


async def run(api: Api, settings: Settings) -> None:
    """Run all tasks until a stop signal.  Nothing needs saving, because all state is in the API."""
    only_webhook = settings.webhook_mode == "onlywebhook"
    recorder = Recorder(api, COMPONENT)
    pod = Reference("v1", "Pod", settings.namespace, settings.pod_name, "")
    failures = Failures(lambda failure: recorder.record(pod, "Warning", "InternalError", str(failure)))
    # The optional parts that run in every replica, such as the webhooks and pod failover.
    features = ReplicaFeatures(api, settings, failures)
    # `Terms` runs the leader election and the allocation, and starts both anew after a lost leadership.
    terms = Terms(api, settings, features=features)
    # These two paths are served on the health port and on the metrics port.
    documents: dict[str, Handler] = {"/metrics": terms.show_metrics, "/status": terms.show_status}
    routes = documents | PROBES | features.list_routes()
    log.info("starting", version=__version__, namespace=settings.namespace, lb_class=settings.lb_class)
    async with trio.open_nursery() as nursery:
        stopping = await watch_stop_signals(nursery)
        protected = partial(
            serve,
            routes,
            settings.health_host,
            settings.health_port,
            guard=guard(api),
            timeout=REQUEST_TIMEOUT,
        )
        await features.start(nursery, terms)
        await nursery.start(protected)
        nursery.start_soon(recorder.run)
        # The Secret has the key that encrypts the speakers' gossip (memberlist).
        if settings.ml_secret_name and not only_webhook:
            nursery.start_soon(
                keep_gossip_secret, api, settings.namespace, settings.ml_secret_name, settings.deployment
            )
        nursery.start_soon(metrics_server.serve_metrics, documents, settings, PROGRAM, api)
        if not only_webhook:
            nursery.start_soon(terms.run)
        await stopping.wait()
        await terms.stop()
        nursery.cancel_scope.cancel()
    log.info("stopped")


def guard(api: Api) -> Guard:
    """Return the function that authorizes requests to the health port.

    The kubelet's probes need no permission.  Requests from the pod itself come through `kubectl
    port-forward`, for which the API server has checked the permission, but not which web site has sent them.
    All others need a token, as on the metrics port: any pod could send them, and they cost memory and CPU
    time.
    """
    review = metrics_server.Reviewer(api).review

    async def check(request: Request) -> Response | None:
        if request.path in PROBES:
            return None
        without_token = await refuse_foreign_host(request) if request.client in LOCAL else HINT
        if without_token is None:
            return None
        refusal = await review(request)
        return without_token if refusal is not None and refusal.status == 401 else refusal

    return check
