"""Connects the four steps of the speaker's control plane.

1. *Watch* the Kubernetes API (`cluster/watches.py`), and read the reports of the data plane.
2. *Plan* the VIPs and the BGP routes (`planner.py`).
3. *Send* the desired state to the data plane, the parent process that replies to ARP (`sender.py`).
4. *Report* in status objects and Events (`reporter.py`), and over HTTP (`endpoints.py`).

Optional features attach to these steps through the hooks in `feature.py`.

The *desired state* lists all VIPs with the nodes that may own them, and the BFD sessions.  The *seeds* are
the addresses of the other speakers, which the data plane's gossip joins.  The *node facts* are what this
speaker publishes in its node's Lease: addresses, subnets, and pending resets of BGP sessions.  The nodes take
*turns* at such resets, so that routers always have a route.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Final

import trio

from crier.kube.applied_versions import AppliedVersions
from crier.kube.client import Api
from crier.kube.events import Recorder
from crier.kube.model.incidents import Connections
from crier.kube.model.node import list_addresses
from crier.ops import heap, logs, process_metrics
from crier.ops.containment import Failures
from crier.ops.gc_tuning import collect_regularly
from crier.ops.pacing import Wakeup
from speaker.controlplane.bgp import metrics as bgp_metrics
from speaker.controlplane.bgp.alternatives import OtherNodesWatch
from speaker.controlplane.bgp.controller import BgpController
from speaker.controlplane.bgp.new_pods import NewPods
from speaker.controlplane.cluster.partition_timer import PartitionTimer
from speaker.controlplane.cluster.watches import Listeners, Watches
from speaker.controlplane.endpoints import HttpEndpoints
from speaker.controlplane.feature import Context
from speaker.controlplane.feature_set import FeatureSet
from speaker.controlplane.health import Probes
from speaker.controlplane.kube_proxy import KubeProxyWatch
from speaker.controlplane.node_facts.collect import FactCollector
from speaker.controlplane.node_tests.syns import SynRounds
from speaker.controlplane.pages.handlers import Documents
from speaker.controlplane.pages.service_check import connect_half_open
from speaker.controlplane.planner import Planner
from speaker.controlplane.reporter import Reporter
from speaker.controlplane.sender import StateSender
from speaker.controlplane.status import events
from speaker.ipc.connection import DataPlaneConnection
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import (
    BfdStatuses,
    DataPlaneEvent,
    DataPlaneHealth,
    FailingPorts,
    FromPeer,
    Hello,
    MemberPinged,
    Members,
    MessageError,
    NodeAddresses,
    NotSent,
    VipChanges,
    VipStatuses,
)
from speaker.metrics import Metrics
from speaker.node_shutdown import SIGNAL_SPREAD, RebootCheck
from speaker.settings import BgpType, Settings

log = logs.get(__name__)

COLLECT_INTERVAL: Final = 2.0
"""Seconds between two garbage collections."""
PLAN_DELAY: Final = 0.002
"""Seconds from a change to the new plan.  A rollout changes many objects at once, and one plan is enough."""
HTTPS_DELAY: Final = 3.0
"""Longest time in seconds that the HTTPS server waits until the data plane responds for VIPs.  Creating a
certificate takes a second of CPU time on a small node."""
HANDOVER_TIME: Final = 0.25
"""Seconds from the data plane's join until its peers have normally handed its VIPs back."""

_StateReport = Members | NodeAddresses | VipStatuses | VipChanges | BfdStatuses | DataPlaneHealth


class ControlPlane:
    """Runs the tasks of the control plane, and passes each change on to the steps that depend on it."""

    def __init__(self, settings: Settings, link: DataPlaneConnection, hello: Hello, api: Api) -> None:
        self._settings, self._link, self._api = settings, link, api
        self._plan_due = Wakeup()
        self._has_joined = trio.Event()
        """Set when the data plane has reached a peer or has stopped waiting, and so may respond for VIPs."""
        self._partition = PartitionTimer()
        self._recorder = Recorder(api, events.COMPONENT, host=hello.node)
        self._failures = Failures(lambda failure: self._record_event(events.part_failed(hello.node, failure)))
        self._kube_proxy = KubeProxyWatch(
            hello.node,
            self._record_event,
            link.send,
            lambda: list_addresses(self.watches.nodes.objects.get(hello.node)),
        )
        self.reboot_check = RebootCheck()
        self.dataplane = dataplane = DataPlaneState(hello)
        self.watches = watches = Watches(settings)
        self._applied_versions = AppliedVersions(watches.list_plan_inputs(), self._plan_due)
        self.metrics = self._make_metrics()
        self.bgp = bgp = BgpController(
            settings,
            dataplane,
            watches,
            api,
            record=self._record_event,
            sessions_changed=self._handle_bgp_sessions,
            turns_changed=self._publish_node_facts,
            replan=self._plan_due.set,
            kube_proxy_works=lambda: self._kube_proxy.works,
            # Routes depend on whether other nodes can take over, and on whether kube-proxy knows a new pod.
            other_nodes=OtherNodesWatch(dataplane, self._find_persistent_peers, self._plan_due.set),
            new_pods=NewPods(dataplane.hello.node, self._plan_due.set),
            failures=self._failures,
        )
        # The node's facts list only addresses and subnets that lie in a pool, so they follow the pools.
        self.planner = planner = Planner(
            settings, dataplane, watches, bgp, self._failures, on_new_config=self._publish_node_facts
        )
        facts = FactCollector(
            dataplane, watches, lambda: planner.config.in_use, lambda: bgp.sessions_to_renew, api.url
        )
        self.sender = StateSender(
            dataplane,
            watches,
            planner,
            bgp,
            facts,
            send=link.send,
            on_sent=self.metrics.desired_states.add,
            planned_moves=settings.planned_moves,
        )
        self.reporter = Reporter(
            settings,
            api,
            dataplane,
            watches,
            planner=planner,
            sender=self.sender,
            bgp=bgp,
            facts=facts,
            metrics=self.metrics,
            record_event=self._record_event,
        )
        self._syn_rounds = SynRounds(dataplane, balance=settings.balance)
        context = Context(
            settings,
            api,
            watches,
            dataplane,
            bgp,
            self.reporter.announced.services,
            send_test_syns=self._syn_rounds.send,
            connect_half_open=partial(connect_half_open, api),
            find_persistent_peers=self._find_persistent_peers,
            is_provisional=lambda flow: self.features.is_provisional(flow),  # noqa: PLW0108
            take_client_attempts=lambda: self.features.take_client_attempts(),  # noqa: PLW0108
            report_connections=self._report_connections,
            send=link.send,
            record_event=self._record_event,
            count_api_error=self.metrics.api_errors.add,
            replan=self._plan_due.set,
        )
        self.features = FeatureSet(context, self._failures)
        self.metrics.registry.list_optional = self.features.list_metrics
        self.documents = Documents(
            context,
            watches,
            bgp,
            planner,
            self.features,
            self._kube_proxy,
            applied_versions=self._applied_versions,
        )
        probes = Probes(
            settings.gossip_key_file, dataplane, watches, planner.config, bgp, lambda: planner.plan
        )
        self.endpoints = HttpEndpoints(
            context, planner, probes, self.documents, self.metrics.scrape, self.features.judge_move
        )

    def _make_metrics(self) -> Metrics:
        is_native = self._settings.bgp_type is BgpType.NATIVE
        return Metrics(
            self._settings.node_name,
            self.dataplane,
            kube_proxy=lambda: self._kube_proxy.problem,
            configuration=lambda: (self.planner.config.in_use is not None, self.planner.is_config_stale),
            announced=lambda: {
                "layer2": {key: each.addresses for key, each in self.reporter.announced.services.items()},
                "bgp": self.bgp.announced,
            },
            more=(
                self._failures.metric,
                *bgp_metrics.families(lambda: self.bgp.sessions, native=is_native),
                *process_metrics.families(),
                *process_metrics.families("crier_speaker_dataplane", os.getppid()),
            ),
        )

    async def run(self) -> None:
        """Run all tasks until cancelled.

        Raises DataPlaneGone if the data plane ends, and MessageError for a message that cannot be decoded.
        """
        listeners = Listeners(
            plan=self._handle_objects,
            speakers=self._handle_speaker_pods,
            l2_statuses=self.reporter.l2_statuses.wake,
            bgp_statuses=self.reporter.bgp_statuses.wake,
            config_states=self.reporter.config_state.wake,
            node_leases=self._handle_node_leases,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._link.send_waiting)
            nursery.start_soon(self._read_dataplane)
            nursery.start_soon(self.endpoints.serve_http)
            nursery.start_soon(self._recorder.run)
            nursery.start_soon(collect_regularly, COLLECT_INTERVAL)
            nursery.start_soon(self.reporter.run)
            nursery.start_soon(self.bgp.run)
            nursery.start_soon(self._kube_proxy.run, self._settings.balance)  # `--balance`: check more often
            await nursery.start(self.features.run)
            await nursery.start(self.watches.run, self._api, listeners)
            # The line above returns when all objects that a plan needs have been read.
            nursery.start_soon(self._plan_and_send)
            nursery.start_soon(self.documents.profile.run, self._link.send)
            with trio.move_on_after(HTTPS_DELAY):
                await self._has_joined.wait()
                await trio.sleep(HANDOVER_TIME)
            heap.release_free_pages()
            nursery.start_soon(self.endpoints.serve_https)

    async def close(self) -> None:
        """End the BGP sessions cleanly, because the Pod stops, and in a shutdown also the connections."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._close_bgp)
            nursery.start_soon(self._end_connections_at_shutdown)

    async def _close_bgp(self) -> None:
        would_keep_routes, has_kube_proxy = self.bgp.keeps_routes_after_stop, bool(self._kube_proxy.works)
        is_reboot = would_keep_routes and await self.reboot_check.is_reboot(has_kube_proxy=has_kube_proxy)
        await self.bgp.close(is_reboot=is_reboot)

    async def _end_connections_at_shutdown(self) -> None:
        """End them only on the kubelet's word.  That it stops, too, is no proof: it may just restart."""
        await trio.sleep(SIGNAL_SPREAD)  # it stops the pods while it still writes the Node's condition
        if (node := self.watches.nodes.objects.get(self._settings.node_name)) and node.is_shutting_down:
            await self.features.end_connections()

    async def _plan_and_send(self) -> None:
        """Plan, send and report after each change.  Never returns."""
        self._plan_due.set()
        while True:
            await self._plan_due.wait(
                min(self.planner.next_deadline, trio.current_time() + self._failures.retry_interval)
            )
            with self._applied_versions.applying():
                await trio.sleep(PLAN_DELAY)
                await self._plan_once()

    async def _plan_once(self) -> None:
        if self.bgp.needs_own_addresses:
            await self.bgp.read_own_addresses()
        # Load features before the plan, which they can affect, and again for `view`, the cluster as the
        # plan has seen it.  Only the view shows whether a pool offers a node's own address.
        self.features.load_configured()
        view = await self.planner.update(self.features)
        self.features.load_configured(view)
        self.metrics.plans.add()
        self.features.notify(lambda feature: feature.handle_plan(self.planner.plan, view))
        self.sender.send_desired_state()
        self.reporter.handle_plan()

    def _record_event(self, event: events.Event) -> None:
        self._recorder.record(event.about, event.type, event.reason, event.message, event.facts)

    def _handle_bgp_sessions(self) -> None:
        # This method and the next three exist because their targets are created after their callers.
        self.sender.send_bfd_peers()
        self.features.notify(lambda feature: feature.handle_bgp_sessions())

    def _report_connections(self, node: str, service: str, connections: Connections) -> None:
        self.features.notify(lambda feature: feature.handle_affected_connections(node, service, connections))

    def _publish_node_facts(self) -> None:
        self.reporter.publish_node_facts()

    def _find_persistent_peers(self) -> frozenset[str]:
        """Return the nodes that would forward a moved VIP's open connections back to this node."""
        return self.features.find_persistent_peers()

    # --------------------------------------------------------------------------------- changes in Kubernetes

    def _handle_objects(self) -> None:
        self.metrics.updates.add()
        self._plan_due.set()

    def _handle_speaker_pods(self) -> None:
        self._plan_due.set()  # a node without a speaker's pod loses its VIPs
        self.sender.send_seeds()
        self._publish_node_facts()  # the facts say whether this speaker reaches most other speakers
        self.features.notify(lambda feature: feature.handle_speaker_pods())

    def _handle_node_leases(self) -> None:
        self.sender.send_seeds()  # the Leases have the speakers' gossip ports
        self._publish_node_facts()
        self.features.load_configured()
        self.features.notify(lambda feature: feature.handle_node_leases())

    # ----------------------------------------------------------------------------- reports of the data plane

    async def _read_dataplane(self) -> None:
        """Handle the messages of the data plane.  Never returns."""
        while True:
            match message := await self._link.receive():
                case Hello():
                    raise MessageError("a second Hello")
                case DataPlaneEvent():
                    self.reporter.handle_event(message)
                case MemberPinged():
                    self.documents.pings.handle(message)
                case FailingPorts():
                    self._handle_failing_ports(message)
                case FromPeer() | NotSent():
                    self._handle_peer_message(message)
                case _:
                    self._handle_state(message)

    def _handle_peer_message(self, message: FromPeer | NotSent) -> None:
        self.features.notify(lambda feature: feature.handle_peer_message(message))

    def _handle_failing_ports(self, failing: FailingPorts) -> None:
        self.features.notify(lambda feature: feature.handle_failing_ports(failing))

    def _handle_state(self, message: _StateReport) -> None:
        """Store a report of the data plane, and react to it."""
        if isinstance(message, BfdStatuses):
            self.bgp.handle_bfd(message)
        self._store_state(message)
        match message:
            case Members():
                self._handle_members()
            case DataPlaneHealth():
                self._failures.adopt(message.failures)
                self.sender.send_absent_nodes()  # this report is regular, and a broken watch gives no event
            case NodeAddresses():
                self.bgp.knows_own_addresses = False
                if self.bgp.needs_own_addresses:
                    self._plan_due.set()
                self._publish_node_facts()
                self.features.notify(lambda feature: feature.handle_interfaces())
            case VipStatuses() | VipChanges():
                self._handle_vips(message)

    def _handle_vips(self, report: VipStatuses | VipChanges) -> None:
        # The result of an ARP request may confirm that another node has a VIP as its own address.
        if any(vip.anomaly for vip in report.vips):
            self._publish_node_facts()
        if report.generation is not None:  # otherwise, only counters or such results have changed
            self.reporter.handle_owners()
            self.features.notify(lambda feature: feature.handle_vip_statuses())

    def _store_state(self, message: _StateReport) -> None:
        """Store a report, log a changed connectivity, and plan again if the kind of election has changed.

        Normally the controller chooses each VIP's node.  While one speaker is MetalLB's, or has
        `--metallb-election`, all use MetalLB's hash instead.
        """
        had_metallb_election = self.planner.has_metallb_election
        # `side`: whether this speaker reaches a majority of the speakers, half, a minority, few or none.
        partition_side = self.dataplane.connectivity.side
        self.dataplane.store_report(message)
        if self.dataplane.has_joined:
            self._has_joined.set()
        if (now := self.dataplane.connectivity).side is not partition_side:
            log.info("connectivity_changed", side=now.side.value, reached=now.reached, known=now.known)
        if self.planner.has_metallb_election != had_metallb_election:
            log.info("election_changed", metallb=not had_metallb_election)
            self._plan_due.set()

    def _handle_members(self) -> None:
        self._syn_rounds.handle_members()
        self.sender.send_absent_nodes()
        self.reporter.handle_owners()
        self._publish_node_facts()
        self.features.notify(lambda feature: feature.handle_members())
        is_in_minority = self.dataplane.is_in_minority(self.watches.speaker_nodes())
        # On the TCP connections from before a partition, the API server's changes would arrive only after a
        # long retransmission timeout.
        if seconds := self._partition.take_ended_duration(trio.current_time(), is_in_minority=is_in_minority):
            log.info("network_returned", after=round(seconds, 1))
            self._api.restart_watches()
        if self.bgp.handle_members():  # True if the change of members affects the routes
            self._plan_due.set()
