"""The speaker's control plane: plans VIPs and BGP routes from the objects in Kubernetes, and reports on them.

It is a child process of the data plane.  If it ends, hangs or cannot reach the API, the data plane keeps its
last desired state and goes on responding for VIPs.
"""

from __future__ import annotations

import math
import os
import signal
import sys
from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING, Final, cast

import trio

from crier.election.candidates import ServiceOptions
from crier.inspect.speaker_documents import EgressStatus
from crier.kube import metrics_server
from crier.kube.client import Api
from crier.kube.events import Recorder
from crier.kube.model.service import Service
from crier.kube.model.states import Condition
from crier.kube.transport import NoCluster
from crier.ops import capabilities, logs, process_metrics
from crier.ops.capabilities import Capability
from crier.ops.gc_tuning import collect_regularly, freeze_after_slow_collections
from crier.ops.http.server import REQUEST_TIMEOUT, Handler, Queried, Response, serve_when_free
from crier.ops.lifecycle import stop_on_signal
from crier.ops.metrics import CONTENT_TYPE
from crier.ops.pacing import Wakeup
from crier.ops.settings.flags import USAGE_STATUS
from crier.ops.settings.without_effect import warn_of_mistakes
from speaker import settings as speaker_settings
from speaker.controlplane import health as probes
from speaker.controlplane.active_config import ActiveConfig
from speaker.controlplane.bgp import metrics
from speaker.controlplane.bgp.controller import BgpController
from speaker.controlplane.cluster.missing_speakers import MissingSpeakers
from speaker.controlplane.cluster.watches import Listeners, Watches
from speaker.controlplane.health import Probes
from speaker.controlplane.kube_proxy import KubeProxyWatch
from speaker.controlplane.l2.announced_services import AnnouncedServices
from speaker.controlplane.l2.plan import L2Plan, L2Planner
from speaker.controlplane.node_facts.collect import FactCollector
from speaker.controlplane.node_facts.writer import NodeLeaseWriter
from speaker.controlplane.pages.handlers import Documents, Planned
from speaker.controlplane.pages.lan_check import LanCheck
from speaker.controlplane.status import configuration_state as configstate
from speaker.controlplane.status import events
from speaker.controlplane.status.service_changes import report_change
from speaker.controlplane.status.service_statuses import BGP_STATUS, L2_STATUS
from speaker.controlplane.status.writers import ConfigurationStateWriter, ServiceStatusWriter, find_pod
from speaker.features.egress.lease import ClaimsWriter
from speaker.features.persistence import local_sharing
from speaker.features.persistence.duties import find_duties
from speaker.features.persistence.keeper import Keeper
from speaker.features.persistence.report import Report
from speaker.features.pod_failover.driver import NodeReportWriter
from speaker.features.symmetric_routing.driver import SymmetricRouting
from speaker.ipc.connection import DataPlaneConnection, DataPlaneGone
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import (
    BfdStatuses,
    DataPlaneEvent,
    DataPlaneHealth,
    DesiredState,
    GroupedVip,
    Hello,
    MemberPinged,
    Members,
    MessageError,
    NodeAddresses,
    Seeds,
    Vip,
    VipChanges,
    VipStatuses,
)
from speaker.metrics import Metrics
from speaker.settings import PROBES_HOST, BgpType, Settings

if TYPE_CHECKING:
    from speaker.features.egress.driver import Egress

log = logs.get(__name__)

PUBLIC_PATHS: Final = ("/metrics", "/status", "/why", "/routes", "/host")
"""Paths that are also served over HTTPS, to clients whose token allows them to `get` the path."""
COLLECT_INTERVAL: Final = 2.0
"""Seconds between two garbage collections."""
MIN_CUT: Final = 2.0
"""If this node was cut off from most others for this many seconds, the watches start again afterwards."""
BGP_HEAD_START: Final = 0.005
"""Longest time in seconds that the layer 2 plan waits until the BGP sessions have sent their changes."""
COALESCE: Final = 0.002
"""Seconds from a change to the new plan.  A rollout changes many objects at once, and one plan is enough."""


class ControlPlane:
    """Runs the tasks of the control plane, and holds the state that they share."""

    def __init__(self, settings: Settings, link: DataPlaneConnection, hello: Hello, api: Api) -> None:
        self._settings = settings
        self._node = hello.node
        self._link = link
        self._api = api
        self._plan_due, self._report_due = Wakeup(), Wakeup()
        self._recorder = Recorder(api, events.COMPONENT, host=hello.node)
        self._config = ActiveConfig()
        self._condition: Condition | None = None
        self._planner = L2Planner(hello.node, ServiceOptions(settings.lb_class, settings.ignore_exclude_lb))
        self.plan = L2Plan()
        self.desired_state: DesiredState | None = None
        """The last desired state that was sent.  None before the first one: the data plane then still uses
        the desired state of an earlier control plane."""
        self._generation = hello.generation
        self._seeds: tuple[str, ...] = ()
        self.dataplane = DataPlaneState(hello)
        self._cut_off_since = math.inf
        self._announced = AnnouncedServices(hello.node)
        self._conflicts = events.ConflictFilter()
        self.watches = Watches(settings)
        self._missing_speakers = MissingSpeakers(hello.node)
        self.bgp = BgpController(
            settings,
            self.dataplane,
            self.watches,
            api,
            record=self._record,
            sessions_changed=self._send_bfd_peers,
            turns_changed=self._wake_fact_writers,
        )
        self._kube_proxy = KubeProxyWatch(hello.node, self._record, link.send)
        self._keeper = Keeper(
            settings,
            self.dataplane,
            find_routed=lambda: chain.from_iterable(self.bgp.announced.values()),
            send=link.send,
            record=self._record,
            on_ready=self._plan_due.set,
        )
        self._keeping = Report(settings, self.dataplane, self._keeper)
        self._egress = self._make_egress() if settings.egress else None
        on_paths = self._egress.set_return_paths if self._egress else None
        self._symmetric = SymmetricRouting(settings, self.dataplane, record=self._record, on_paths=on_paths)
        self._documents = Documents(
            settings,
            api,
            self.dataplane,
            self.watches,
            self.bgp,
            planned=lambda: Planned(self.plan, self._generation, self._problem, self._config.waiting),
            send=link.send,
            kube_proxy=self._kube_proxy,
            keeper=self._keeper,
            report=self._keeping,
            describe_egress=self._egress.describe if self._egress else EgressStatus,
            list_gateways=lambda: self._symmetric.statuses,
        )
        self._probes = Probes(
            settings.gossip_key_file, self.dataplane, self.watches, self._config, self.bgp, lambda: self.plan
        )
        self.metrics = self._make_metrics()
        on_error = self.metrics.api_errors.add
        self._l2_statuses = ServiceStatusWriter(
            api,
            settings,
            L2_STATUS,
            self.watches.l2_statuses,
            lambda: self._announced.interfaces if self._announced.is_current else None,
            on_error,
            lambda: self._announced.stand_ins,
        )
        self._bgp_statuses = ServiceStatusWriter(
            api, settings, BGP_STATUS, self.watches.bgp_statuses, self.bgp.wanted_statuses, on_error
        )
        self._facts = FactCollector(
            self.dataplane,
            self.watches,
            lambda: self._config.in_use,
            lambda: self.bgp.sessions_to_renew,
            api.url,
        )
        self._config_state = ConfigurationStateWriter(
            api,
            settings,
            self.watches.config_states,
            lambda: self._condition,
            lambda: configstate.summarize(self._config.condition, self.bgp.summary),
            lambda: self._facts.annotate(is_needed=self._node_record.needs_annotations),
            on_error,
        )
        self._node_record = NodeLeaseWriter(
            api,
            settings,
            self.dataplane,
            self.watches,
            self._facts,
            on_change=self._config_state.wake,
            on_error=on_error,
        )
        self._node_reports = NodeReportWriter(api, settings, self.dataplane, self.watches, on_error)
        self._claims = ClaimsWriter(api, settings, self.watches.node_leases, on_error)

    def _make_egress(self) -> Egress:
        from speaker.features.egress.driver import Egress  # other speakers need no memory for it

        return Egress(self._settings, self.dataplane, self.watches, self._keeper, record=self._record)

    def _make_metrics(self) -> Metrics:
        is_native = self._settings.bgp_type is BgpType.NATIVE
        return Metrics(
            self._node,
            self.dataplane,
            kube_proxy=lambda: self._kube_proxy.problem,
            configuration=lambda: (self._config.in_use is not None, self._is_config_stale),
            announced=lambda: {
                "layer2": {key: service.addresses for key, service in self._announced.services.items()},
                "bgp": self.bgp.announced,
            },
            more=(
                *metrics.families(lambda: self.bgp.sessions, native=is_native),
                *self._keeping.metrics(),
                *(self._egress.metrics() if self._egress else ()),
                *process_metrics.families(),
                *process_metrics.families("crier_speaker_dataplane", os.getppid()),
            ),
        )

    async def run(self) -> None:
        """Run all tasks until cancelled.

        Raises DataPlaneGone if the data plane ends, and MessageError for a message that cannot be decoded.
        """
        handlers = self._handlers()
        listeners = Listeners(
            plan=self._on_change,
            speakers=self._send_seeds,
            l2_statuses=self._l2_statuses.wake,
            bgp_statuses=self._bgp_statuses.wake,
            config_states=self._config_state.wake,
            node_leases=self._on_node_leases,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._link.send_waiting)
            nursery.start_soon(self._receive)
            # /healthz may wait for the gossip key.
            timeout = probes.KEY_TIMEOUT + REQUEST_TIMEOUT
            nursery.start_soon(serve_when_free, handlers, PROBES_HOST, self._settings.health_port, timeout)
            nursery.start_soon(self._recorder.run)
            nursery.start_soon(collect_regularly, COLLECT_INTERVAL)
            nursery.start_soon(self._write_statuses)
            nursery.start_soon(self._update_announced)
            nursery.start_soon(self.bgp.run)
            nursery.start_soon(self._keeper.run)
            nursery.start_soon(self._warn_of_local_sharing)
            nursery.start_soon(self._kube_proxy.run, self._settings.balance)
            nursery.start_soon(self._claims.run)
            if self._egress is not None:
                nursery.start_soon(self._egress.run, self._api, self._claims)
            await nursery.start(self._symmetric.run)
            await nursery.start(self.watches.run, self._api, listeners)
            nursery.start_soon(self._make_plans)
            if self._settings.pod_failover:
                nursery.start_soon(self._node_reports.ask_nodes)
                nursery.start_soon(self._node_reports.run)
            # last, because it may take a second to create a certificate
            documents = {path: handlers[path] for path in PUBLIC_PATHS}
            # only here, where requests are authenticated, can one make this speaker send SYNs to other nodes
            why, balance = cast("Queried", handlers["/why"]), self._settings.balance
            check = LanCheck(why, self._api, self.dataplane, lambda: self.plan, balance=balance)
            documents["/why"] = check.handler
            name = self._settings.node_name
            nursery.start_soon(metrics_server.serve_metrics, documents, self._settings, name, self._api)

    async def close(self) -> None:
        """End the BGP sessions cleanly, because the Pod stops."""
        await self.bgp.close()

    # ------------------------------------------------------------- from Kubernetes to the desired state

    @property
    def _has_metallb_election(self) -> bool:
        """True if all speakers must elect owners as MetalLB does."""
        nodes = self.watches.nodes.objects
        return self._settings.metallb_election or self.dataplane.has_metallb_election(nodes)

    def _on_change(self) -> None:
        self.metrics.updates.add()
        self._plan_due.set()

    async def _make_plans(self) -> None:
        self._plan_due.set()
        while True:
            await self._plan_due.wait(self._missing_speakers.next_at)
            await trio.sleep(COALESCE)
            if self.watches.read_selected_labels():
                self._update_config()
            # BGP first: its plan takes less time, and the routers get the routes during the layer 2 plan
            view = self.watches.view(
                self._config.in_use,
                metallb_election=self._has_metallb_election,
                without_speaker=self._missing_speakers.find(
                    self.watches.nodes.objects, self.watches.pods.objects.values(), trio.current_time()
                ),
            )
            if self._keeper.is_ready:  # a new route moves connections of other nodes to this one
                self.bgp.replan(view)
            with trio.move_on_after(BGP_HEAD_START):
                await self.bgp.backend.flush()
            self.bgp.report(view)
            self._update_condition()
            self.plan = self._planner.plan(view)
            self.metrics.plans.add()
            self._bgp_statuses.wake()
            self._node_reports.wake()
            if self._config.in_use is not None:
                node = view.nodes.get(self._settings.node_name)
                duties = find_duties(self._config.in_use, node, has_routers=self.bgp.has_peers(node))
                self._keeper.set_duties(duties)
                self._keeper.set_plan(self.plan)
                self._symmetric.set_view(view, self.watches.pools.objects.values())
                if self._egress is not None:
                    self._egress.set_plan(self.plan, self._config.in_use.pools, view.nodes)
            self._send_desired_state()
            self._report_due.set()

    def _update_config(self) -> None:
        """Use the newest configuration, as far as it is valid."""
        watches, before = self.watches, self._config.in_use
        self._config.update(
            watches.pools.objects.values(),
            watches.advertisements.objects.values(),
            watches.configuration_errors(),
            self._find_announced(),
        )
        if self._config.in_use is not before:
            self._wake_fact_writers()  # only addresses and subnets that lie in a pool are published
        self.bgp.update(self._config.in_use, watches.nodes.objects)

    def _update_condition(self) -> None:
        if self._config.condition is None:
            return
        condition = configstate.with_problems(self._config.condition, self.bgp.problems)
        if condition != self._condition:
            self._condition = condition
            self._report_condition(condition)

    def _find_announced(self) -> Iterator[Service]:
        """Yield the Services that any node announces, except those whose status others have overwritten.

        This takes long, and is only needed for new pools.
        """
        for vip in filter(self.plan.find_candidates, self.plan.grouped.vips):
            for service in self._find_services(vip):
                if not self.watches.has_overwritten_status(service.key):
                    yield service

    def _find_services(self, vip: Vip | GroupedVip) -> Iterator[Service]:
        """Yield the Services of a VIP that still exist."""
        return filter(None, map(self.watches.services.objects.get, vip.services))

    @property
    def _is_config_stale(self) -> bool:
        return self._condition is not None and self._condition.status != "True"

    def _report_condition(self, condition: Condition) -> None:
        if self._is_config_stale:
            self.metrics.update_errors.add()
            log.error("configuration_not_used", reason=condition.reason, why=condition.message)
        else:
            log.info("configuration_in_use")
        self._config_state.wake()

    def _send_desired_state(self) -> None:
        """Send the plan to the data plane if it changed."""
        if self._config.in_use is None:
            return
        if self._config.unusable and self.desired_state is None and self._generation:
            return  # the data plane keeps the desired state of the previous control plane
        has_bfd = self.dataplane.bfd is not None and self.dataplane.bfd.peers
        if has_bfd and not self.bgp.planned:
            return  # keep the BFD sessions of the previous control plane until the BGP peers are known
        before, grouped, bfd = self.desired_state, self.plan.grouped, self.bgp.bfd_peers
        leaving = tuple(sorted(name for name, node in self.watches.nodes.objects.items() if node.leaving))
        parts = (bfd, leaving, grouped, self._facts.find_claimed(self.plan))
        if before is not None and (before.bfd, before.leaving, before.grouped, before.claimed) == parts:
            return
        self._generation += 1
        self.desired_state = DesiredState(self._generation, (), *parts)
        self._link.send(self.desired_state)
        self.metrics.desired_states.add()
        log.info("desired_state_sent", generation=self._generation, vips=len(grouped.vips))

    def _send_bfd_peers(self) -> None:
        """Send the BFD peers to the data plane if they changed.

        For example, the address of an unnumbered peer is only known when its BGP session is up.
        """
        if self.desired_state is not None and self.bgp.bfd_peers != self.desired_state.bfd:
            self._send_desired_state()

    def _send_seeds(self) -> None:
        """Send the addresses of the other speakers to the data plane if they changed."""
        self._wake_fact_writers()  # they say whether this speaker reaches most others
        self._plan_due.set()  # a node without a speaker's pod loses its VIPs
        self._node_reports.update()
        seeds = self.watches.seeds()
        if seeds != self._seeds:
            self._seeds = seeds
            self._link.send(Seeds(seeds))

    # --------------------------------------------------- from the data plane to statuses, Events and logs

    async def _receive(self) -> None:
        while True:
            message = await self._link.receive()
            match message:
                case Hello():
                    raise MessageError("a second Hello")
                case DataPlaneEvent():
                    self._on_event(message)
                    continue
                case MemberPinged():
                    self._documents.pings.handle(message)
                    continue
                case BfdStatuses():
                    self.bgp.handle_bfd(message)
                case NodeAddresses():
                    self._wake_fact_writers()
                case DataPlaneHealth():
                    pass
                case VipChanges():
                    self._node_record.wake()  # it may confirm the claim of another node
                case Members() | VipStatuses():
                    self._report_due.set()
                    self._node_record.wake()
            self._update_dataplane_state(message)

    def _update_dataplane_state(
        self, message: Members | NodeAddresses | VipStatuses | VipChanges | BfdStatuses | DataPlaneHealth
    ) -> None:
        """Record what the data plane reports, and react to what has changed."""
        had_metallb_election = self._has_metallb_election
        side = self.dataplane.connectivity.side
        self.dataplane.record(message)
        if (count := self.dataplane.connectivity).side is not side:
            log.info("connectivity_changed", side=count.side.value, reached=count.reached, known=count.known)
        if isinstance(message, Members | NodeAddresses | VipStatuses):
            self._keeper.update()
        if isinstance(message, NodeAddresses):
            self._symmetric.wake()
        if isinstance(message, Members | NodeAddresses) and self._egress is not None:
            self._egress.wake()
        if self._has_metallb_election != had_metallb_election:
            log.info("election_changed", metallb=not had_metallb_election)
            self._plan_due.set()
        if isinstance(message, Members):
            self._on_members()

    def _on_members(self) -> None:
        self._node_reports.update()
        self._wake_fact_writers()
        self._restart_watches_if_network_returned()
        if self.bgp.handle_members():
            self._plan_due.set()

    def _restart_watches_if_network_returned(self) -> None:
        """Restart the watches if this node was cut off from most others, and reaches them again."""
        if self.dataplane.is_in_minority(self.watches.speaker_nodes()):
            self._cut_off_since = min(self._cut_off_since, trio.current_time())
            return
        seconds, self._cut_off_since = trio.current_time() - self._cut_off_since, math.inf
        if seconds >= MIN_CUT:
            log.info("network_returned", after=round(seconds, 1))
            self._api.restart_watches()

    def _on_event(self, event: DataPlaneEvent) -> None:
        log.debug("dataplane_event", what=event.what, subject=event.subject, why=event.why, at=event.at)
        self.metrics.count(event)
        if event.what in ("conflict", "taken"):
            self._on_other_host(event)
        if event.what == "stands_in":
            for vip in self.plan.find_vips(event.subject):
                for service in self._find_services(vip):
                    self._record(events.stands_in(service, event.subject, self._node, event.why))
        if event.what in events.VIP_CHECKS:
            for vip in self.plan.find_vips(event.subject):
                if self.dataplane.reports_vip(vip):
                    for service in self._find_services(vip):
                        self._record(
                            events.vip_checked(service, event.what, event.subject, self._node, event.why)
                        )

    def _on_other_host(self, event: DataPlaneEvent) -> None:
        self._node_record.identify(event.mac)
        if event.what == "taken":
            self._node_record.add_taken(event.subject, event.mac)
        elif self._conflicts.is_lasting(event.subject, trio.current_time()):
            services, node = (
                self.watches.services.objects,
                self._node_record.node_macs.nodes.get(event.mac, ""),
            )
            for key, announced in sorted(self._announced.services.items()):
                if event.subject in announced.addresses and key in services:
                    self._record(events.conflict(services[key], event.subject, event.why, node))

    async def _update_announced(self) -> None:
        """Update the Services that this node announces, and report them, after each change.  Never
        returns."""
        while True:
            await self._report_due.wait()
            if self.desired_state is not None:
                generation = self.desired_state.generation
                for change in self._announced.update(self.plan, generation, self.dataplane):
                    service = self.watches.services.objects.get(change.service)
                    if event := report_change(change, service, self.dataplane):
                        self._record(event)
                self._l2_statuses.wake()

    async def _warn_of_local_sharing(self) -> None:
        sharing, spreading = local_sharing.LocalSharing(), self._keeper.spreading
        while True:
            await trio.sleep(local_sharing.REVIEW_INTERVAL)
            node = local_sharing.NodeState(
                self._node,
                self._announced.services,
                self.bgp.announced,
                self._keeper.works,
                spreading.find_weights if spreading else None,
            )
            for service, why in sharing.review(self.plan.services, node):
                self._record(events.sharing_fails(service, why))

    def _record(self, event: events.Event) -> None:
        self._recorder.record(event.about, event.type, event.reason, event.message, event.facts)

    async def _write_statuses(self) -> None:
        pod = await find_pod(self._api, self._settings)
        async with trio.open_nursery() as nursery:
            for writer in (self._l2_statuses, self._bgp_statuses, self._config_state, self._node_record):
                writer.pod = pod
                nursery.start_soon(writer.run)
                writer.wake()

    def _on_node_leases(self) -> None:
        self._wake_fact_writers()
        self._claims.wake()
        if self._egress is not None:
            self._egress.wake()

    def _wake_fact_writers(self) -> None:
        self._node_record.wake()
        self._config_state.wake()

    # -------------------------------------------------------------------------------------- the HTTP pages

    @property
    def _problem(self) -> str:
        return self._condition.message if self._condition else "not seen yet"

    def _handlers(self) -> dict[str, Handler]:
        return {
            **self._probes.handlers(),
            **self._documents.handlers(),
            "/metrics": lambda: Response(200, self.metrics.registry.render(), CONTENT_TYPE),
        }


async def run(settings: Settings, fd: int) -> None:
    """Run the control plane with the data plane at the other end of the socket `fd`.

    Raises exception groups with DataPlaneGone, MessageError or NoCluster, and OSError if `fd` is not a
    socket.
    """
    link = DataPlaneConnection.inherit(fd)
    hello = await link.hello()
    if hello.node != settings.node_name:
        raise MessageError(
            f"the data plane is {hello.node!r}, this control plane was started for {settings.node_name!r}"
        )
    controlplane = ControlPlane(settings, link, hello, Api.connect(kubeconfig=settings.kubeconfig))
    asked_to_stop = trio.Event()
    async with trio.open_nursery() as nursery:

        async def stop() -> None:
            await asked_to_stop.wait()
            await controlplane.close()
            nursery.cancel_scope.cancel()

        await nursery.start(stop_on_signal, lambda _: asked_to_stop.set(), (signal.SIGTERM,))
        nursery.start_soon(stop)
        await controlplane.run()


def main() -> None:
    """Start the control plane.  The data plane runs this as `python -m speaker.controlplane`."""
    capabilities.drop(Capability.PERFMON)  # outside a pod, root gets it back with each new program
    settings = speaker_settings.parse_or_exit()
    logs.configure(settings.log_level, blocking=False)
    warn_of_mistakes(speaker_settings.parse_as_given(sys.argv[1:], os.environ), os.environ)
    if settings.dataplane_fd is None:
        sys.stderr.write(
            "speaker.controlplane: CRIER_DATAPLANE_FD: not set; crier-speaker starts this program\n"
        )
        raise SystemExit(USAGE_STATUS)
    # Ctrl-C reaches all processes of a terminal, but only the data plane decides when this process stops
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGQUIT, signal.SIG_IGN)
    freeze_after_slow_collections()
    failed = False
    try:
        trio.run(run, settings, settings.dataplane_fd)
    except* DataPlaneGone:
        log.info("dataplane_gone")
    except* (MessageError, NoCluster, OSError) as problems:
        failed = True
        for problem in problems.exceptions:
            log.error("controlplane_failed", error=problem)
    if failed:
        raise SystemExit(1)
