"""Runs egress SNAT (`--egress`) in the control plane: feeds the planner, and writes its results.

The pods of a Service with `crier.dev/egress` send from the Service's VIP.  All nodes share that address, so
each *claims* its own source ports, and any node can tell from a reply's port where it must go.  Each change
of Services, pods or Leases leads to three writes:

- this node's claim, to its Kubernetes Lease;
- the nftables table with the SNAT rules.  It expires if no speaker renews it for some minutes;
- the *steering*: the BPF maps with which this node forwards a reply to the node that has its port.

A second task scans conntrack, to count the ports in use and to find lost replies.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import closing, suppress
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from crier.documents.speaker_documents import SpeakerDocument
from crier.election.cluster_state import ClusterView
from crier.election.unready_senders import UnreadySenders
from crier.kube import resources
from crier.kube.model.local_pod import LocalPod
from crier.kube.model.node import Node
from crier.kube.model.pool import PoolIndex
from crier.kube.selected_labels import SelectedLabels
from crier.kube.watch import watch
from crier.net import conntrack
from crier.net.nftables import lease as table_lease
from crier.net.nftables.ruleset import Table
from crier.net.nftables.table import KernelTable
from crier.ops import logs
from crier.ops.metrics import Family
from crier.ops.pacing import Wakeup
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan, ServiceChange
from speaker.features.egress import flows, report, rules
from speaker.features.egress.exhaustion import ExhaustedPorts
from speaker.features.egress.gateway_marks import add_gateway_marks
from speaker.features.egress.lease import ClaimsWriter
from speaker.features.egress.monitor import EgressMonitor
from speaker.features.egress.networks import BoundaryTracker, describe_lan_addresses, find_doubts
from speaker.features.egress.planner import EgressPlanner
from speaker.features.egress.propagation import RestartingSpeakers
from speaker.features.egress.rules import SnatPlan
from speaker.features.egress.scan_schedule import BURST_POLL_INTERVAL, ScanSchedule
from speaker.features.egress.sources import Sources, find_sources
from speaker.features.egress.stale_flows import StaleFlows, WrittenPlan
from speaker.features.egress.stale_owners import StaleNodes, list_verdicts
from speaker.features.persistence.feature import ConnectionPersistence
from speaker.features.persistence.manager import LEASE_MARGIN
from speaker.features.symmetric_routing.feature import SymmetricRouting
from speaker.features.symmetric_routing.marks import Marks
from speaker.features.symmetric_routing.plan import ReturnPath
from speaker.installation import Installation
from speaker.ipc.messages import NodeAddresses, PublishVerdicts

log = logs.get(__name__)

CHECK_INTERVAL: Final = 2.0
"""Seconds between two checks that no other program has deleted the table."""
RENEW_INTERVAL: Final = 60.0
"""Seconds between two renewals of the table's expiry time."""
REVIEW_INTERVAL: Final = 5.0
"""Longest time in seconds between two reviews of the problems."""


class _TimedThread:
    """Runs functions in a thread, and adds up their CPU time, which other processes do not inflate."""

    def __init__(self) -> None:
        self.cpu_time = 0.0

    async def run[T](self, work: Callable[[], T]) -> T:
        def measure() -> T:
            began_at = time.thread_time()
            try:
                return work()
            finally:
                self.cpu_time += time.thread_time() - began_at

        return await trio.to_thread.run_sync(measure)


class Egress(Feature):
    """The driver of egress SNAT: watches this node's pods, writes the nftables table, and scans conntrack.

    It needs connection persistence, whose BPF program forwards each reply to the node of its pod, and
    symmetric routing, because a pool's gateway also carries the egress from that pool.
    """

    def __init__(
        self, context: Context, persistence: ConnectionPersistence, symmetric_routing: SymmetricRouting
    ) -> None:
        settings, dataplane = context.settings, context.dataplane
        self._settings, self._dataplane, self._cluster = settings, dataplane, context.cluster
        self._api, self._send = context.api, context.send
        self._claims = ClaimsWriter(context)
        self._bpf_manager = persistence.manager
        self._node = settings.node_name
        self._planner = EgressPlanner(self._node, random.SystemRandom())
        self._labels = SelectedLabels()
        self._pods = self._labels.mirror(LocalPod.decode, keep_changes=True)
        self._table = KernelTable(Installation.of(settings).egress_table)
        self._monitor = EgressMonitor(
            self._node, self._planner, dataplane, self._bpf_manager, context.record_event
        )
        self._plan_due, self._scan_due = Wakeup(), Wakeup()
        self._sources: Sources | None = None
        """The Services with egress SNAT; None before the first plan."""
        self._l2_plan = L2Plan()
        self._pools: PoolIndex | None = None
        """With `_l2_plan`, the speaker's list of Services and VIPs: the inputs of `_sources`."""
        self._nodes: Mapping[str, Node] = {}
        self._boundary_tracker = BoundaryTracker()
        self._unready_senders = UnreadySenders()
        self._restarting = RestartingSpeakers()
        self._stale_nodes = StaleNodes()
        self._last_interfaces: NodeAddresses | None = None
        self._lan_addresses_annotation = ""
        """This node's LAN addresses for its Lease, so that other nodes do not SNAT packets to them."""
        self._schedule = ScanSchedule()
        self._stale_flows = StaleFlows()
        self._exhausted_ports = ExhaustedPorts()
        self._table_cache: tuple[SnatPlan, Table] | None = None
        self._written: WrittenPlan | None = None
        """The plan in the kernel's table, with this node's ports; None while the planner has a newer one."""
        self._return_paths: Sequence[ReturnPath] = ()
        self._has_claims = False
        """True once all nodes' claims have been read from the Leases."""
        self._kernel_error = ""
        """Why the kernel has refused the last write of the table; "" if it has not."""
        self._renewed_at = -math.inf
        symmetric_routing.set_path_listener(self._set_return_paths)

    # ---------------------------------------------------------------------------------------------- the hooks

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._claims.run)
        nursery.start_soon(self._run)

    def adjust_view(self, view: ClusterView) -> ClusterView:
        """Let speakers announce the VIP of pods that are not ready yet, so that these get their replies."""
        return self._unready_senders.add_endpoints(view)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:
        if view.configuration is None:
            return
        self._nodes, pools = view.nodes, view.configuration.pools
        changes, self._l2_plan = plan.list_changes(self._l2_plan), plan
        if pools is not self._pools or not all(map(_is_only_about_endpoints, changes)):
            self._pools = pools
            sources = find_sources(plan, pools, self._settings.egress_pool_names)
            # Keep the old object if nothing has changed, because `_plan` compares by identity.
            self._sources = self._sources if sources == self._sources else sources
        self._plan_due.set()

    def handle_members(self) -> None:
        self._plan_due.set()

    def handle_interfaces(self) -> None:
        self._plan_due.set()

    def handle_node_leases(self) -> None:
        self._claims.wake()
        self._plan_due.set()

    def list_metrics(self) -> Iterator[Family]:
        return report.list_metrics(self._list_facts)

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        return replace(document, egress=report.describe(self._list_facts()))

    def _set_return_paths(self, paths: Sequence[ReturnPath]) -> None:
        if paths != self._return_paths:
            self._return_paths, self._table_cache = paths, None
            self._plan_due.set()

    async def _run(self) -> None:
        """Plan and write after each change, until cancelled.  The table outlives this process."""
        own_pods = partial(watch, field_selector=f"spec.nodeName={self._node}")
        with closing(self._table):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(own_pods, self._api, resources.PODS, self._pods, self._plan_due.set)
                nursery.start_soon(self._scan_regularly)
                while True:
                    await self._read_lan_addresses()
                    self._plan()
                    await self._write_table()
                    self._update_steering()
                    now = trio.current_time()
                    await self._plan_due.wait(min(now + CHECK_INTERVAL, self._planner.next_deadline(now)))

    # ----------------------------------------------------------------------------------------------- the plan

    def _plan(self) -> None:
        """Give the planner the newest claims and pods, and publish this node's claims."""
        planner, sources, leases = self._planner, self._sources, self._cluster.node_leases
        if sources is None or not leases.synced:
            return
        planner.claims.update(leases.objects.values())
        self._has_claims = True
        # The watch stores only the pod labels that selectors use.  `keep_keys` is False until it has these.
        has_pods = self._labels.keep_keys(sources.list_labels()) and self._pods.synced
        is_ready = has_pods and self._dataplane.addresses is not None
        if is_ready and (self._pods.take_changes() or sources is not planner.sources):
            planner.sources = sources
            planner.set_pods(self._pods.objects.values())
        if planner.knows_pods:
            self._monitor.reset_if_idle()  # without ports, it forgets its evidence about lost replies
            now = trio.current_time()
            restarting = self._find_restarting(now)
            planner.update_ports(self._find_dead(), now, restarting)
            self._claims.publish(planner.describe_claims(), self._lan_addresses_annotation)
            self._replace_stale_owners(restarting, now)

    def _replace_stale_owners(self, restarting: AbstractSet[str], now: float) -> None:
        """Move each VIP whose owner would lose the replies to this node's ports."""
        planner, dataplane = self._planner, self._dataplane
        if not dataplane.knows_members or (reachable := dataplane.availability.reachable) is None:
            return
        self._stale_nodes.update(
            planner.list_held_blocks(), planner.claims.nodes - reachable | restarting, now
        )
        owners = self._stale_nodes.find_owners(dataplane)
        for addresses in {each.source.addresses for each in planner.pods.of_services.values()}:
            owner = next(filter(None, map(owners.get, addresses)), "")
            if owner and (verdicts := tuple(list_verdicts(addresses, owner, self._l2_plan, dataplane))):
                self._send(PublishVerdicts(verdicts))

    def _update_steering(self) -> None:
        """Update the BPF maps.  Write the table first: a new pod cannot send until it has its SNAT rule."""
        if self._sources is not None and self._has_claims:
            self._bpf_manager.set_steering(self._planner.plan_steering(self._sources, self._find_dead()))

    def _find_dead(self) -> set[str]:
        """Return the nodes that both the API and gossip have lost.  Their claims are void."""
        working = self._dataplane.availability.working_nodes if self._dataplane.knows_members else None
        return self._planner.find_dead_nodes(self._nodes, working)

    def _find_restarting(self, now: float) -> AbstractSet[str]:
        """Return the nodes whose speakers restart, and so miss new claims; all until gossip has joined."""
        if not self._dataplane.knows_members or (members := self._dataplane.members) is None:
            return self._planner.claims.nodes
        return self._restarting.update(members.members, now)

    async def _read_lan_addresses(self) -> None:
        if (own := self._dataplane.addresses) is not None and own != self._last_interfaces:
            self._lan_addresses_annotation = await trio.to_thread.run_sync(describe_lan_addresses, own)
            self._last_interfaces = own

    # ---------------------------------------------------------------------------------------------- the table

    def _plan_snat(self) -> SnatPlan:
        if self._planner.needs_table and (own := self._dataplane.addresses) is not None:
            self._boundary_tracker.update(self._nodes, self._cluster.node_leases.objects.values(), own)
        return self._planner.plan_snat(self._boundary_tracker.boundary)

    def _build_table(self, wanted: SnatPlan) -> Table:
        if self._table_cache is None or self._table_cache[0] != wanted:
            # The table outlasts `stand_in_time`, for which a node keeps its VIPs without its speaker.
            table = rules.build_table(wanted, self._settings.stand_in_time + LEASE_MARGIN)
            marks = Marks(self._settings.return_path_mask)
            self._table_cache = wanted, add_gateway_marks(table, wanted, self._return_paths, marks)
        return self._table_cache[1]

    async def _renew_table_expiry(self) -> None:
        """Keep the table from expiring.  Even the previous speaker's must work until the API is back."""
        if trio.current_time() >= self._renewed_at + RENEW_INTERVAL:
            self._renewed_at = trio.current_time()
            with suppress(FileNotFoundError):
                # The rules match only while this nftables set, whose elements time out, is not empty.
                await trio.to_thread.run_sync(self._table.refill, table_lease.NAME, table_lease.ELEMENTS)

    async def _write_table(self) -> None:
        """Write the table, or remove it if no pod needs SNAT.  Record the result in `_written`."""
        planner, wanted = self._planner, self._plan_snat()
        plan = WrittenPlan(wanted, planner.list_held_blocks()) if planner.knows_pods else None
        if plan != self._written:
            self._written = None
        try:
            if planner.needs_table:
                await trio.to_thread.run_sync(self._table.write, self._build_table(wanted))
                await self._renew_table_expiry()
            elif planner.knows_pods:
                await trio.to_thread.run_sync(self._table.remove)
            else:  # the previous speaker's table must stay until the pods are known
                await self._renew_table_expiry()
        except OSError as problem:
            if str(problem.strerror) != self._kernel_error:
                log.warning("egress_table_not_written", error=problem)
            self._kernel_error = str(problem.strerror)
            self._written = None
            return
        self._kernel_error, self._written = "", plan
        if self._is_scan_due():
            self._scan_due.set()

    # ---------------------------------------------------------------------------------------------- the flows

    async def _scan_regularly(self) -> None:
        """Scan conntrack and review the problems until cancelled."""
        review_at = trio.current_time() + REVIEW_INTERVAL
        while True:
            # `fewest_shared_ports` is this node's smallest port count of a VIP that other nodes use, too.
            # With such a VIP, a burst of flows must soon lead to a larger claim.
            poll_interval = BURST_POLL_INTERVAL if self._planner.fewest_shared_ports else math.inf
            await self._scan_due.wait(min(review_at, trio.current_time() + poll_interval))
            if self._is_scan_due():
                await self._scan()
            elif trio.current_time() < review_at:
                continue
            review_at = trio.current_time() + REVIEW_INTERVAL
            await self._review()

    def _is_scan_due(self) -> bool:
        """Return whether the schedule calls for a scan, or ports can be released if they are idle."""
        planner = self._planner
        if not planner.claimers or self._written is None:
            return False
        if any(each.needs_scan for each in planner.claimers.values()):
            return True
        return self._schedule.is_due(flows.count_entries(), planner.fewest_shared_ports, trio.current_time())

    async def _scan(self) -> None:
        entries, worker = flows.count_entries(), _TimedThread()
        try:
            await self._count_flows(worker)
            self._plan_due.set()  # more ports must not wait for the sweep
            if self._schedule.begin_sweep_if_due(trio.current_time()):
                await self._sweep(worker)
        except OSError as problem:
            log.warning("egress_flows_not_counted", error=problem)
        self._schedule.note_scan(worker.cpu_time, entries, trio.current_time())

    async def _sweep(self, worker: _TimedThread) -> None:
        """Delete the UDP entries of conntrack whose SNAT is outdated."""
        if deleted := await worker.run(partial(self._stale_flows.delete_stale, lambda: self._written)):
            log.info("egress_stale_flows_deleted", count=deleted)

    async def _count_flows(self, worker: _TimedThread) -> None:
        """Scan conntrack, and give the result to the port claims, the exhaustion check and the monitor."""
        planner = self._planner
        claimers = dict(planner.claimers)
        for each in claimers.values():
            each.begin_scan()
        scan = self._monitor.begin_scan()
        failed_inserts = await worker.run(conntrack.count_failed_inserts)
        # The scan also deletes the flows of pods that may no longer send from their VIP.
        usage = await worker.run(partial(flows.scan, claimers, planner.may_keep_flows, scan.sample.add))
        for address, each in claimers.items():
            each.end_scan(usage[address].ports, usage[address].most_to_one_destination)
        ports = {address: each.total for address, each in planner.ports.items()}
        self._exhausted_ports.update(usage, ports, failed_inserts, trio.current_time())
        self._monitor.end_scan(scan, self._boundary_tracker.boundary)

    # -------------------------------------------------------------------------------------------- the reports

    async def _review(self) -> None:
        """Look for problems, and record an Event for each new one."""
        pods, boundary = self._planner.pods, self._boundary_tracker.boundary
        find_networks_without_return_path = partial(find_doubts, pods, boundary, self._return_paths)
        doubts = await trio.to_thread.run_sync(find_networks_without_return_path) if pods.of_services else {}
        stale_owners = self._stale_nodes.find_owners(self._dataplane)
        await self._monitor.review(boundary, self._kernel_error, doubts, self._exhausted_ports, stale_owners)

    def _list_facts(self) -> report.Facts:
        return self._monitor.list_facts(has_table=not self._kernel_error)


def _is_only_about_endpoints(change: ServiceChange) -> bool:
    """Return whether a change leaves all that `find_sources` reads of a Service as it was."""
    _, before, after = change
    if before is None or after is None:
        return False
    # `objection`: the reason, if any, why no node can announce the Service.
    return (before.service, before.objection) == (after.service, after.objection)
