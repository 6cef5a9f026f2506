"""Runs the controller again after it has lost the leadership, without a restart of the process.

A *term* begins when the controller becomes a candidate in the leader election.  It ends when the controller
loses the leadership, or when a *rival* appears: a controller that does not take part in the election, such as
MetalLB's (`allocator/leader/rivals.py`).  It also ends when NTP steps the wall clock, because the
controller's timers are Unix times, and it has judged the speakers' reports by the wrong time.

Each term reads all objects from the API again, as a new process would.  The probes and the webhooks, which
every replica serves, continue between two terms: a rolling update ends the rival only when this pod is ready.
"""

from __future__ import annotations

import gc
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence

import trio
from msgspec.structs import replace

from allocator.controller import Controller
from allocator.events import COMPONENT
from allocator.feature_set import ReplicaFeatures
from allocator.leader.driver import LeaderElector
from allocator.leader.fence import Fence, FencedTransport
from allocator.leader.rival_watch import RivalWatch
from allocator.secrets.bgp_password_role import keep_bgp_password_role
from allocator.settings import Settings
from allocator.status.document import list_refusals
from allocator.status.metrics import registry
from allocator.status.writer import ConfigStatusWriter
from crier import __version__
from crier.documents.speaker_documents import ControllerDocument
from crier.election.candidates import ServiceOptions
from crier.kube.client import Api
from crier.kube.events import Recorder
from crier.kube.model.service import Service
from crier.ops import logs
from crier.ops.clock import uptime, wait_for_clock_step
from crier.ops.http.server import Response
from crier.ops.metrics import CONTENT_TYPE

log = logs.get(__name__)


class Term:
    """One candidacy in the leader election, with the `Controller` that runs once the election is won.

    Without leader election, the controller leads as soon as the term runs.  `features` are the optional parts
    that run in every replica, such as the webhooks; a term only shows their metrics and status.
    """

    def __init__(
        self,
        api: Api,
        settings: Settings,
        identity: str,
        *,
        now: Callable[[], float] = uptime,
        features: ReplicaFeatures | None = None,
    ) -> None:
        self.elector: LeaderElector | None = None
        if settings.leader_elect and settings.webhook_mode != "onlywebhook":  # that mode never runs a term
            # The fence refuses this controller's API writes unless it holds the Lease, by the clock `now`.
            fence = Fence(now)
            self.elector = LeaderElector(api, fence, namespace=settings.namespace, identity=identity, now=now)
            api = Api(FencedTransport(api.transport, fence))
        self._now = now
        self._settings = settings
        self._recorder = Recorder(api, COMPONENT)
        self.controller = Controller(
            api,
            self._recorder,
            namespace=settings.namespace,
            options=ServiceOptions(settings.lb_class, settings.ignore_exclude_lb),
            failures=features.failures if features else None,
        )
        self._features = features
        self._metrics = registry(self.controller, self.is_leading, [self.controller.failures.metric])
        if features is not None:
            self._metrics.list_optional = features.list_metrics
        self._allocation = trio.CancelScope()
        """Cancels the allocation, while the election goes on until the Lease is released."""
        self._has_begun = False

    def is_leading(self) -> bool:
        return self.elector.candidate.may_write(self._now()) if self.elector else self._has_begun

    def show_metrics(self) -> Response:
        return Response(200, self._metrics.render(), CONTENT_TYPE)

    def show_status(self, rivals: Sequence[str] = ()) -> Response:
        """Return the document `/status`.  `rivals`: the pods for whose end this controller waits."""
        controller, elector = self.controller, self.elector
        document = ControllerDocument(
            version=__version__,
            synced=controller.synced,
            leading=self.is_leading(),
            leader=elector.candidate.holder if elector else self._settings.pod_name,
            refusals=list_refusals(controller),
            waiting_for=tuple(rivals),
            applied_versions=controller.applied_versions.read(),
        )
        document = self._features.add_status(document) if self._features else document
        return Response.json(replace(document, failures=controller.failures.current))

    async def run(self) -> None:
        """Wait until this controller is the leader, then allocate addresses until it loses the leadership."""
        self._has_begun = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._allocate)
            if self.elector is not None:
                reason = await self.elector.run()
                log.warning("leadership_lost", reason=reason, identity=self.elector.candidate.identity)
                nursery.cancel_scope.cancel()
        if self.elector is not None:
            await self.elector.finish_writes()  # closes the fence, and waits for the writes under way

    async def stop(self) -> None:
        """End the allocation, then release the Lease, so that another controller leads at once."""
        self._allocation.cancel()
        if self.elector is not None:
            await self.elector.stop()

    async def _allocate(self) -> None:
        """Allocate addresses after the election.

        Read no object before the election, so that this controller sees all writes of the previous leader.
        """
        with self._allocation:
            if self.elector is not None:
                await self.elector.elected.wait()
            controller, settings = self.controller, self._settings
            status_writer = ConfigStatusWriter(
                controller.api,
                controller,
                self._recorder,
                namespace=settings.namespace,
                pod_name=settings.pod_name,
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._recorder.run)
                await nursery.start(controller.run)
                gc.unfreeze()
                gc.collect()  # frees the objects of the previous term
                gc.freeze()  # exclude the first lists from garbage collection: most of their objects stay
                nursery.start_soon(status_writer.run)
                # Maintains the Role that lets the speakers read the Secrets of the BGPPeers.
                nursery.start_soon(keep_bgp_password_role, controller.api, settings.namespace)
                log.info(
                    "started",
                    services=len(controller.services.objects),
                    pools=len(controller.pools.objects),
                )


class Terms:
    """Runs one term after the other, and serves the metrics and `/status` of the current one."""

    def __init__(
        self,
        api: Api,
        settings: Settings,
        *,
        now: Callable[[], float] = uptime,
        features: ReplicaFeatures | None = None,
    ) -> None:
        # All terms have the same identity.  So if no other controller has taken the Lease, the next term can
        # take it at once.
        identity = f"{settings.pod_name}_{uuid.uuid4().hex[:12]}"
        self._make_term: Callable[[], Term] = lambda: Term(
            api, settings, identity, now=now, features=features
        )
        self._rivals = RivalWatch(api, settings)
        self._stopping = False
        self._pod_name = settings.pod_name
        self.current = self._make_term()

    async def run(self) -> None:
        """Run until cancelled.  After `stop` no new term begins."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._rivals.run)
            await self._rivals.wait_until_alone()
            while not self._stopping:
                await self._run_term()
                self.current = self._make_term()
                await self._rivals.wait_until_alone()
            nursery.cancel_scope.cancel()

    async def _run_term(self) -> None:
        """Run the current term until it loses the leadership, a rival appears, or the clock is stepped."""
        async with trio.open_nursery() as nursery:

            async def end_term_after(wait: Callable[[], Awaitable[None]]) -> None:
                await wait()
                await self.current.stop()
                nursery.cancel_scope.cancel()

            nursery.start_soon(end_term_after, self._rivals.wait_for_rival)
            nursery.start_soon(end_term_after, wait_for_clock_step)
            await self.current.run()
            nursery.cancel_scope.cancel()

    async def show_metrics(self) -> Response:
        return await self._between_passes(Term.show_metrics)

    async def show_status(self) -> Response:
        return await self._between_passes(lambda term: term.show_status(self._rivals.running))

    async def _between_passes(self, show: Callable[[Term], Response]) -> Response:
        """Build a response while no allocation runs, because the table of addresses is incomplete then."""
        term = self.current
        async with term.controller.table_lock:
            return show(term)

    def is_leading(self) -> bool:
        return self.current.is_leading()

    @property
    def leader(self) -> str:
        """Name of the leader's pod; "" if it is unknown."""
        elector = self.current.elector
        return elector.candidate.holder.rpartition("_")[0] if elector else self._pod_name

    @property
    def services(self) -> Mapping[str, Service]:
        """The Services.  Only the leader reads them."""
        return self.current.controller.services.objects

    async def stop(self) -> None:
        self._stopping = True
        # If `kubectl drain` evicts this pod, go on for a moment to move the VIPs off the cordoned node.
        await self.current.controller.finish_drain()
        await self.current.stop()
