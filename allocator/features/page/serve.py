"""Serves the controller's status page, as HTML and as JSON.

The page shows the same overview as `crier status`.  It reads the API and the speakers' `/status` documents
when a request arrives, at most once in `MAX_AGE` seconds.  Only the JSON, which has each speaker's counters,
needs the answers of all speakers of a large cluster.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import msgspec
import trio

from allocator.features.page import html
from crier.diagnosis.message import to_json_type
from crier.diagnosis.overview import Overview, overview
from crier.documents.speaker_documents import SpeakerDocument
from crier.inspect.cluster import ClusterState, Speaker
from crier.inspect.pod_client import PodClient, Unreachable, Via
from crier.inspect.reader import ClusterReader, ReadOptions
from crier.inspect.short_documents import MAX_LISTED
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.model.service import Service
from crier.ops.http.server import REQUEST_TIMEOUT, Response

MAX_AGE: Final = 2.0
"""Seconds for which the state of the cluster is reused."""
SPEAKER_TIMEOUT: Final = 3.0
"""Longest wait in seconds for a speaker's response.  A node that is known to be dead gets a fifth of that."""
MAX_CPU_SHARE: Final = 0.2
"""Part of a core that the page may take.  In a large cluster, it shows the same state for longer."""
API_TIMEOUT: Final = 0.9 * REQUEST_TIMEOUT
"""Longest wait in seconds for the state of the cluster.  It starts again when a request to a pod ends."""
COUNT_INTERVAL: Final = 15.0
"""Least time in seconds between two counts of connections.  A million of them cost a speaker seconds."""
COUNT_TIMEOUT: Final = 1.0
MAX_COUNTED: Final = 64
"""Largest number of nodes whose connections are counted."""
OPTIONS: Final = ReadOptions(
    kinds=frozenset(
        {
            "services", "ipaddresspools", "servicel2statuses", "servicebgpstatuses", "configurationstates",
            "events", "leases", "bgppeers",
        }
    ),
    summary=True,  # only the Events of Services, and few annotations and labels
)  # fmt: skip
"""The kinds of objects to read for the page.  The controller's role allows no others."""


class StatusPage:
    """Handles requests for `/` and `/page.json`, and caches the responses."""

    def __init__(
        self,
        api: Api,
        namespace: str,
        version: str,
        services: Callable[[], Mapping[str, Service]] = dict,
        started_at: str = "",
    ) -> None:
        """`services` returns the leader's Services.  A standby has none, and reads them from the API."""
        self._services, self._started_at = services, started_at
        self._api = api
        self._namespace = namespace
        self._version = version
        self._pods = PodClient(api, namespace, Via.NODE, SPEAKER_TIMEOUT)  # not by the API server's proxy
        self._pods.on_progress = self._adjust_deadlines
        self._request_scopes: set[trio.CancelScope] = set()
        self._lock = trio.Lock()
        self._responses: dict[Callable[[Overview], Response], Response] = {}
        """The responses that were made from `_overview`, by the function that made each of them."""
        self._overview: Overview | None = None
        self._valid_until = 0.0
        self._dead_nodes: set[str] = set()
        """The nodes that no speaker has reached, as of `_overview`."""
        self._connections: dict[str, int] = {}
        """The open connections that each node serves, as of the last count."""
        self._count_at = -math.inf

    async def show(self) -> Response:
        """Return the page.  While the Kubernetes API is unavailable, the page shows the last known state.

        The page's script retries, so a browser recovers even if it opened the page during the outage.
        """
        response_or_error = await self._respond(self._as_page)
        if isinstance(response_or_error, Response):
            return response_or_error
        text = f"{response_or_error} The page tries again every few seconds."
        if self._overview is not None:
            text = f"{response_or_error} This is the state of {self._overview.at.replace('T', ' ')}."
        return await _in_thread(partial(self._as_page, self._overview, text))

    async def document(self) -> Response:
        response_or_error = await self._respond(_as_json)
        if isinstance(response_or_error, Response):
            return response_or_error
        return Response.text(f"{response_or_error}\n", 503)

    async def _respond(self, render: Callable[[Overview], Response]) -> Response | str:
        """Return the response, or why there is none."""
        problem = f"The Kubernetes API has not answered within {API_TIMEOUT:g} s."
        with trio.move_on_after(API_TIMEOUT) as scope:
            self._request_scopes.add(scope)
            try:
                return await self._read(render)
            except* ApiError as problems:
                problem = f"The Kubernetes API does not answer: {problems.exceptions[0]}."
            finally:
                self._request_scopes.remove(scope)
        return problem

    def _adjust_deadlines(self) -> None:
        """Give the browsers' requests more time, and those to dead nodes less.  A pod's request has ended."""
        self._pods.give_up_soon(lambda pod: pod.node in self._dead_nodes)
        for scope in self._request_scopes:
            scope.deadline = trio.current_time() + API_TIMEOUT

    def _as_page(self, state: Overview | None, failure: str = "") -> Response:
        text = html.page(state, self._version, failure, self._connections)
        return Response(503 if failure else 200, text.encode(), "text/html; charset=utf-8", html.headers())

    async def _read(self, render: Callable[[Overview], Response]) -> Response:
        """Return the response that `render` creates from the state of the cluster.

        Any pod can send many requests, so all requests within `MAX_AGE` seconds get the same response.  With
        thousands of Services, the work takes a second.  So threads do it, and the controller goes on.
        """
        async with self._lock:
            asks_everybody = render is _as_json
            is_old = trio.current_time() >= self._valid_until
            if self._overview is None or is_old or (asks_everybody and self._overview.unasked_note):
                cpu_time = time.process_time()
                cluster = await self._read_cluster(replace(OPTIONS, asks_everybody=asks_everybody))
                await self._count_connections(cluster)
                self._overview = await _in_thread(partial(overview, cluster))
                self._responses = {}
                nodes = self._overview.nodes
                self._dead_nodes = {each.name for each in nodes if each.asked and not each.reachable_for}
                pause = (time.process_time() - cpu_time) / MAX_CPU_SHARE
                self._valid_until = trio.current_time() + max(MAX_AGE, pause)
            if render not in self._responses:
                self._responses[render] = await _in_thread(partial(render, self._overview))
            return self._responses[render]

    async def _count_connections(self, cluster: ClusterState) -> None:
        """Let the speakers with connection persistence count their connections, if that is due.

        The longer a count takes, the later the next one is due.
        """
        began = trio.current_time()
        if began < self._count_at:
            return
        counts: dict[str, int] = {}

        async def count(speaker: Speaker) -> None:
            with suppress(Unreachable):
                # `keeping` is the part of the speaker's status about connection persistence, which keeps
                # connections open when a VIP moves, and so tracks them.  `view=own` shortens the document.
                path = "/status?connections=now&view=own"
                document = await self._pods.fetch(speaker.pod, path, SpeakerDocument, COUNT_TIMEOUT)
                if document.keeping.connections is not None:
                    counts[speaker.node] = sum(document.keeping.connections.values())

        with_persistence = [
            each for each in cluster.speakers if each.document and each.document.keeping.enabled
        ]
        try:
            async with trio.open_nursery() as nursery:
                for speaker in with_persistence[:MAX_COUNTED]:
                    nursery.start_soon(count, speaker)
        finally:
            self._connections = counts
            # Counting takes at most 1 % of the time.
            self._count_at = began + max(COUNT_INTERVAL, 100 * (trio.current_time() - began))

    async def _read_cluster(self, options: ReadOptions) -> ClusterState:
        reader = ClusterReader(self._api, self._namespace, self._pods)
        if services := dict(self._services()):
            cluster = await reader.read(replace(options, kinds=options.kinds - {"services"}))
            # Copy them again, because the speakers' reports may show a move that the first copy lacks.
            cluster = cluster.with_services(dict(self._services()) or services)
        else:
            cluster = await reader.read(options)
        return replace(cluster, controller_started_at=self._started_at)


async def _in_thread[T](work: Callable[[], T]) -> T:
    return await trio.to_thread.run_sync(work, abandon_on_cancel=True)


def _as_json(state: Overview) -> Response:
    """Return the document.  In a large cluster, only `crier status --json` lists the nodes for each VIP."""
    # `candidates` are the nodes that may announce a VIP, and `shares` their parts of its connections.
    if len(state.vips) * len(state.nodes) > MAX_LISTED:
        state = replace(state, vips=tuple(replace(vip, candidates=(), shares={}) for vip in state.vips))
    document = msgspec.to_builtins(state, enc_hook=to_json_type)
    return Response.json({"apiVersion": "crier.dev/v1", "kind": "Status", **document})
