"""Attaches the avoidance of dead nodes to the control plane.  While no node is gone, its tasks sleep."""

from __future__ import annotations

import random
import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from math import inf
from typing import Final

import msgspec
import trio

from crier.documents.speaker_documents import AvoidedPods, NetfilterUse, SpeakerDocument
from crier.election.cluster_state import ClusterView
from crier.kube.model.addresses import parse_valid_addresses
from crier.kube.model.node import list_addresses
from crier.kube.model.pool import PoolIndex
from crier.net.neighbors import dump_neighbors
from crier.net.netlink import BadNetlink
from crier.ops import heap, logs
from crier.ops.metrics import Family, unlabeled_metric
from crier.ops.pacing import Wakeup, sleep_as_long_as_worked
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.features.dead_nodes import probes, rules
from speaker.features.dead_nodes.idle_plan import IdlePlanInputs, is_idle
from speaker.features.dead_nodes.kernel import Kernel
from speaker.features.dead_nodes.kube_proxy_view import KubeProxyView
from speaker.features.dead_nodes.plan import Plan, make_plan
from speaker.features.dead_nodes.port_pods import Inputs
from speaker.features.dead_nodes.status import DetourStatus, choose_rules
from speaker.features.dead_nodes.timeline import (
    PROBE_INTERVAL,
    Phase,
    Timeline,
    find_forgetting_time,
    select_avoided,
)
from speaker.installation import Installation
from speaker.ipc.messages import SignsOfLife
from speaker.netfilter_bypass import find_netfilter_use

log = logs.get(__name__)

CHECK_PAUSE: Final = 2
"""The pause after a check of the detour, as a multiple of its duration.  K3s has megabytes of metrics."""
MAX_NEIGHBORS: Final = 16_384
ZONE_LABEL: Final = "topology.kubernetes.io/zone"


class DeadNodeAvoidance(Feature):
    """Sends flows past the pods of nodes that are gone."""

    def __init__(self, context: Context) -> None:
        self._context, settings = context, context.settings
        self._timeline = Timeline()
        self._kube_proxy = KubeProxyView(context)
        self._update_due, self._check_due = Wakeup(), Wakeup()
        table = Installation.of(settings).dead_nodes_table
        self._kernel = Kernel(table, self._update_due.set, context.report_connections)
        self._rng = random.Random()
        self._pools = PoolIndex(())
        self._phases: dict[str, Phase] = {}
        self._living: frozenset[bytes] = frozenset()
        self._is_outdated = False
        """True if the inputs of `_plan` have changed."""
        self._plan = Plan()
        self._idle_inputs: IdlePlanInputs | None = None
        """All that `_plan` depends on; None if it is not idle."""
        self._probe_at = 0.0
        self._problem = ""
        self._status = DetourStatus()

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._keep_table_current)
        nursery.start_soon(self._check_detour)
        nursery.start_soon(self._kernel.follow_flows, self._context.is_provisional)

    def handle_members(self) -> None:
        if (dataplane := self._context.dataplane).knows_members:
            self._timeline.handle_absences(dataplane.absences)
            if self._timeline.knows_gone_nodes or self._phases:
                self._update_due.set()

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:  # noqa: ARG002
        if view.configuration is not None:
            self._pools = view.configuration.pools
        if self._timeline.knows_gone_nodes or self._plan.follows_slices:
            cluster, idle = self._context.cluster, self._idle_inputs
            self._is_outdated |= idle is None or idle.have_changed(
                cluster.find_any_service, cluster.slices.objects, cluster.changed_slices
            )
            self._update_due.set()

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        avoided = AvoidedPods(
            tuple(sorted(self._status.claimed.nodes)), tuple(sorted(self._status.claimed.vip_services))
        )
        return msgspec.structs.replace(document, avoided_pods=avoided)

    def list_metrics(self) -> Iterator[Family]:
        yield unlabeled_metric(
            "crier_speaker_avoided_pods",
            "Pod addresses to which this node sends no new connections, because their node is dead.",
            lambda: len({pod for each in self._status.claimed.detours.values() for pod in each.avoided}),
        )
        yield unlabeled_metric(
            "crier_speaker_detour_lapses_total",
            "Times that the rules which avoid a dead node's pods expired, because this speaker was too slow.",
            lambda: self._kernel.lapses,
        )

    async def _keep_table_current(self) -> None:
        try:
            await self._kernel.remove_leftovers()
            while True:
                await self._update_due.wait(self._find_next_update())
                started_at, had_table = trio.current_time(), self._kernel.has_table
                has_new_node = await self._review_nodes()
                lacks_config = bool(self._plan.ports) and self._kube_proxy.config is None
                await (self._read_config_and_plan() if has_new_node or lacks_config else self._update_plan())
                await self._update_kernel()
                if had_table and not self._kernel.has_table:
                    heap.release_free_pages()  # those of the plan and the rules
                await sleep_as_long_as_worked(started_at)
        finally:
            self._context.cluster.follow_all_services(is_needed=False)
            with trio.CancelScope(shield=True):
                await self._kernel.close()

    def _find_next_update(self) -> float:
        """Return the time of the next update, which also renews the table's lease, and repairs it."""
        is_at_rest = self._plan.lingers_since == inf and not self._plan.watched
        return inf if is_at_rest and not self._kernel.has_table else self._probe_at

    async def _listen(self) -> None:
        try:
            heard = await self._kernel.take_heard()
        except OSError:  # another program has removed the table
            self._timeline.handle_deafness()
            return
        for source in self._plan.watched.keys() & heard:
            self._timeline.handle_packet(self._plan.watched[source], source)

    async def _review_nodes(self) -> bool:
        """Update the phases.  Return True if a further node is gone."""
        await self._listen()
        nodes, before = self._context.cluster.nodes.objects, self._phases
        phases = self._timeline.review(nodes, self._plan.list_nodes_with_pods(), trio.current_time())
        if self._timeline.signs_of_life:
            self._context.send(SignsOfLife(self._timeline.signs_of_life))
        if Phase.REBOOTED in phases.values():
            self._update_due.set()
        living = frozenset().union(*self._timeline.living.values())
        self._is_outdated |= (phases, living) != (before, self._living)
        self._phases, self._living = phases, living
        changed = {node: phase for node, phase in phases.items() if before.get(node) is not phase}
        if changed and self._plan.ports:
            log.info("gone_nodes_changed", phases={node: each.name.lower() for node, each in changed.items()})
        self._kube_proxy.handle_dead_nodes([node for node, phase in changed.items() if phase is Phase.DEAD])
        if has_new_node := not select_avoided(phases) <= select_avoided(before):
            self._probe_at = 0.0
        return has_new_node

    async def _read_config_and_plan(self) -> None:
        """Do both at once, because a busy kube-proxy needs 0.1 s to respond."""
        was_ipvs = self._kube_proxy.is_ipvs
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(self._kube_proxy.read_config, is_in_use=self._kernel.has_table))
            await self._update_plan()
        if self._kube_proxy.is_ipvs != was_ipvs:
            self._is_outdated = True
            await self._update_plan()

    async def _update_plan(self) -> None:
        cluster, now = self._context.cluster, trio.current_time()
        forgetting_time = find_forgetting_time(now, self._kube_proxy.written_until)
        if self._is_outdated or self._kernel.finished or self._plan.lingers_since < forgetting_time:
            self._is_outdated, self._idle_inputs = False, None
            cluster.follow_all_services(is_needed=True)
            has_dead_node = not {Phase.DEAD, Phase.REBOOTED}.isdisjoint(self._phases.values())
            has_dead_pod = has_dead_node or any(pods.dead for pods in self._plan.ports.values())
            may_redirect = has_dead_pod and self._context.settings.avoids_in_cluster
            neighbors = await trio.to_thread.run_sync(_read_neighbors) if may_redirect else {}
            inputs, slices = (
                self._collect_inputs(now, forgetting_time, neighbors),
                dict(cluster.slices.objects),
            )
            plan = await trio.to_thread.run_sync(make_plan, inputs)
            if is_idle(plan, inputs):
                self._idle_inputs = IdlePlanInputs(plan, inputs, slices)
            cluster.follow_all_services(is_needed=plan.follows_slices)
            self._plan = self._plan if plan == self._plan else plan

    def _collect_inputs(self, now: float, forgetting_time: float, neighbors: Mapping[bytes, bytes]) -> Inputs:
        cluster, settings = self._context.cluster, self._context.settings
        own_node = cluster.nodes.objects.get(settings.node_name)
        return Inputs(
            node=settings.node_name,
            zone=own_node.labels.get(ZONE_LABEL, "") if own_node else "",
            addresses={
                settings.node_name: [each.packed for each in parse_valid_addresses(list_addresses(own_node))],
                **probes.list_own_addresses(cluster.nodes.objects, self._phases.keys()),
            },
            phases=self._phases,
            living=self._living,
            services=cluster.copy_all_services(),
            slices=tuple(cluster.slices.objects.values()),
            pools=self._pools,
            earlier=self._plan.ports,
            substitutes=self._status.written.substitutes,
            finished=self._kernel.finished,
            now=now,
            forgetting_time=forgetting_time,
            neighbors=neighbors,
            is_listening=bool(self._status.written.watched),
            is_current=cluster.is_current,
            lb_class=settings.lb_class,
            in_cluster=settings.avoids_in_cluster,
            early_resets=settings.early_resets_in_cluster,
            is_ipvs=self._kube_proxy.is_ipvs,
        )

    async def _update_kernel(self) -> None:
        if self._plan.detours and not self._kernel.has_table and not self._context.cluster.is_current:
            await self._kube_proxy.compare()  # with working watches, the first rules do not wait for that
        plan, problem = choose_rules(
            self._plan,
            knows_kube_proxy=self._kube_proxy.config is not None,
            is_kube_proxy_ahead=self._kube_proxy.is_ahead,
        )
        try:
            await self._kernel.write(plan, self._describe_node())
        except OSError as error:
            plan, problem = Plan(), f"nftables: {error.strerror}"
            with suppress(OSError):  # then the lease ends the rules
                await self._kernel.write(plan, rules.Node())
        if problem and problem != self._problem:
            log.warning("dead_nodes_not_avoided", nodes=sorted(self._plan.nodes), reason=problem)
        self._problem = problem
        self._note_written(plan)
        self._kernel.handle_gone_nodes(select_avoided(self._phases).union(self._plan.watched.values()))
        await self._send_probes(plan)

    def _describe_node(self) -> rules.Node:
        node, ranges = self._context.cluster.nodes.objects.get(self._context.settings.node_name), []
        for text in node.pod_ranges if node else ():
            with suppress(ValueError):
                ranges.append(ip_network(text, strict=False))
        config = self._kube_proxy.config
        return rules.Node() if config is None else rules.Node(config, tuple(ranges))

    async def _send_probes(self, plan: Plan) -> None:
        if not plan.watched:
            self._timeline.handle_deafness()
        if (now := trio.current_time()) < self._probe_at:
            return
        self._probe_at, nodes = now + PROBE_INTERVAL, self._context.cluster.nodes.objects
        if chosen := probes.choose_probes(plan, nodes, self._timeline.living, self._rng):
            await trio.to_thread.run_sync(
                probes.send, [each for ports in chosen.values() for each in ports.items()]
            )
            self._timeline.handle_probes(chosen, now)

    def _note_written(self, plan: Plan) -> None:
        if plan.nodes != self._status.written.nodes:
            log.info("avoided_nodes_changed", nodes=sorted(plan.nodes), services=len(plan.services))
        self._report_avoided(self._status.handle_written(plan))
        if self._plan.detours:
            self._check_due.set()

    def _report_avoided(self, nodes: set[str]) -> None:
        for node in sorted(nodes):
            if self._context.dataplane.should_report_node(node):
                self._context.record_event(events.pods_avoided(node, self._context.settings))

    async def _check_detour(self) -> None:
        """Check that the detour is right and takes effect.  That can be slow, so the table does not wait."""
        while True:
            await self._check_due.wait()
            started_at, was_ahead = trio.current_time(), self._kube_proxy.is_ahead
            await self._kube_proxy.compare()
            if self._kube_proxy.is_ahead != was_ahead:
                self._update_due.set()
            if self._status.needs_check:
                takes_effect = not await is_bypassed(self._context)
                self._report_avoided(self._status.handle_check(takes_effect=takes_effect))
            await trio.sleep(max(PROBE_INTERVAL / 2, CHECK_PAUSE * (trio.current_time() - started_at)))


def _read_neighbors() -> dict[bytes, bytes]:
    """Return the MAC address of each neighbor; none if the kernel does not tell them."""
    with suppress(OSError, BadNetlink):
        families = (dump_neighbors(each, most=MAX_NEIGHBORS) for each in (socket.AF_INET, socket.AF_INET6))
        return {each.address: each.mac for neighbors in families for each in neighbors if each.mac}
    return {}


async def is_bypassed(context: Context) -> bool:
    """Return True if this node's Service traffic may be translated before netfilter sees it.

    Beside another tc program, that includes a node that has had no such traffic lately.
    """
    if (addresses := context.dataplane.addresses) is None:
        return False
    installation = Installation.of(context.settings)
    use = await trio.to_thread.run_sync(find_netfilter_use, installation, addresses, abandon_on_cancel=True)
    return use is NetfilterUse.NOT_SEEN
