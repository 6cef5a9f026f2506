"""Attaches the witness of incidents to the control plane.  While nothing is wrong, its tasks sleep."""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator
from math import inf
from typing import Final

import trio

from crier.election.cluster_state import ClusterView
from crier.kube import resources
from crier.kube.errors import ApiError, NotFound
from crier.kube.model import incidents
from crier.kube.model.errors import DecodeError
from crier.kube.model.incidents import MAX_WITNESSES, RECORD_LEASE, Connections, Incident, IncidentLease, Kind
from crier.kube.model.names import speaker_object_name
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.metrics import Counter, Family
from crier.ops.pacing import Wakeup, backoff_seconds
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.incidents import service_gaps
from speaker.features.incidents.first_start import FirstStart
from speaker.features.incidents.journal import Journal
from speaker.features.incidents.service_gaps import ServiceGaps, find_pod_nodes, judge_service
from speaker.features.incidents.sessions import LostSessions
from speaker.features.incidents.silences import Silences
from speaker.ipc.messages import VipStatus
from speaker.ipc.sorted_vips import find_changed_addresses, find_entries
from speaker.own_lease import annotate_lease

log = logs.get(__name__)

REVIEW_INTERVAL: Final = 0.5
"""Seconds between two reviews while an incident is young."""
REVIEW_DELAY: Final = 0.2
"""Seconds from a change to its review, so that the detour and the BGP routes of a failover come first."""
WRITE_INTERVAL: Final = 2.0
INDEX_DELAY, INDEX_INTERVAL = 60.0, 3600.0
"""Seconds from a start or a write until the index is read, and then while the report has closed incidents."""
MAX_BACKOFF: Final = 5.0
"""Longest pause in seconds after a failed request, so that the report follows the API server's return."""


def _now() -> float:
    return round(unix_time(), 3)


class IncidentWitness(Feature):
    """Reports the incidents that this speaker sees."""

    def __init__(self, context: Context) -> None:
        self._context, me = context, context.settings.node_name
        self._journal = journal = Journal(me)
        self._silences, self._sessions = Silences(me, journal), LostSessions(me, journal)
        self._gaps, self._first_start = ServiceGaps(journal), FirstStart(me)
        self._first_start.is_undecided = context.dataplane.hello.controlplane_starts == 1
        self._review_due, self._write_due, self._has_plan = Wakeup(), Wakeup(), trio.Event()
        self._plan, self._vips = L2Plan(), tuple[VipStatus, ...]()
        self._newly_silent: set[str] = set()
        self._judged: tuple[L2Plan, tuple[VipStatus, ...], frozenset[str]] | None = None
        """The plan, the VIPs and the silent nodes of the last verdicts on Services."""
        self._written: list[Incident] = []
        self._index_due = Wakeup()
        self._connections = Counter(
            "crier_speaker_dead_node_connections_total",
            "Connections that this node has reset, prompted, moved or redirected because a node was silent.",
            ("action",),
        )
        for action in Connections.__struct_fields__:
            self._connections.add(action, amount=0)

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._witness)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:
        if view.configuration is not None:
            self._plan = plan
            self._has_plan.set()
            self._request_review()

    def handle_members(self) -> None:
        dataplane = self._context.dataplane
        if dataplane.members is not None and dataplane.has_joined and dataplane.hello.membership:
            nodes = self._context.cluster.nodes.objects
            self._newly_silent.update(self._silences.handle_members(dataplane.members, nodes, _now()))
            self._first_start.handle_members(dataplane.member_statuses, _now())
            self._review_due.set()

    def handle_vip_statuses(self) -> None:
        before, self._vips = self._vips, self._context.dataplane.vip_statuses
        if self._silences.has_silences:
            self._note_takeovers(before)
        self._request_review()

    def handle_bgp_sessions(self) -> None:
        self._sessions.update(self._context.bgp.sessions, self._context.bgp.announced, _now())
        self._review_due.set()

    def handle_affected_connections(self, node: str, service: str, connections: Connections) -> None:
        if node != self._context.settings.node_name:  # otherwise this node is drained
            counts = dict(zip(Connections.__struct_fields__, connections.numbers, strict=True))
            log.info("dead_node_connections", node=node, service=service, **counts)
            for action, count in counts.items():
                self._connections.add(action, amount=count)
        self._silences.add_connections(node, service, connections, _now())
        self._review_due.set()

    def list_metrics(self) -> Iterator[Family]:
        yield self._connections

    def _request_review(self) -> None:
        if self._follows_services or self._silences.silent_nodes:
            self._review_due.set()

    @property
    def _follows_services(self) -> bool:
        return self._silences.rank < service_gaps.WITNESSES or self._gaps.has_open_gaps

    def _note_takeovers(self, before: tuple[VipStatus, ...]) -> None:
        new_owners: defaultdict[str, dict[str, str]] = defaultdict(dict)
        for address in find_changed_addresses(before, self._vips):
            for old, new in zip(
                find_entries(before, address), find_entries(self._vips, address), strict=False
            ):
                if old.owner and new.owner and old.owner != new.owner:
                    new_owners[old.owner][address] = new.owner
        for node, owners in new_owners.items():
            self._silences.add_takeovers(node, owners, self._find_services(owners), _now())

    def _find_services(self, addresses: Iterable[str]) -> set[str]:
        vips = (vip for address in addresses for vip in find_entries(self._plan.grouped.vips, address))
        return {key for vip in vips for key in vip.services}

    async def _witness(self) -> None:
        await self._has_plan.wait()
        while not self._context.dataplane.has_joined:
            await self._review_due.wait()
        lease = await self._read_lease(speaker_object_name(self._context.settings.node_name))
        self._written = list(lease.incidents)
        self._journal.adopt(lease.incidents)
        self._resume(lease.incidents)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_reports)
            nursery.start_soon(self._follow_index)
            while True:
                is_busy = self._review(lease.created)
                await self._review_due.wait(trio.current_time() + REVIEW_INTERVAL if is_busy else inf)
                await trio.sleep(REVIEW_DELAY)

    def _resume(self, earlier: Iterable[Incident]) -> None:
        """Go on with the open incidents of an earlier witness."""
        for incident in (each for each in earlier if not each.end):
            if incident.kind == Kind.NODE:
                self._silences.resume(incident, _now())
            elif incident.kind == Kind.SERVICE:
                self._gaps.resume(incident)
                self._judged = None
            elif incident.kind == Kind.BGP:
                self._sessions.resume(incident, self._context.bgp.sessions, _now())

    async def _follow_index(self) -> None:
        """Forget what the record has.  After the start, take over what dead witnesses have left open."""
        me, started_at = self._context.settings.node_name, _now()
        while True:
            await trio.sleep(INDEX_DELAY)
            index = await self._read_lease(RECORD_LEASE)
            self._journal.forget(index.receipts, _now())
            left = (each for each in index.incidents if each.begin < started_at and not each.end)
            self._resume(
                each
                for each in left
                if (each.kind, each.subject) == (Kind.NODE, me)
                or (each.kind == Kind.SERVICE and self._follows_services and not self._gaps.follows(each))
            )
            self._review_due.set()
            started_at, is_waiting = 0.0, any(each.end for each in self._journal.incidents)
            await self._index_due.wait(trio.current_time() + INDEX_INTERVAL if is_waiting else inf)

    def _note_pods(self) -> None:
        """Note the Services of any type that have a pod on the nodes that have just gone silent."""
        nodes, self._newly_silent = {hash(name): name for name in self._newly_silent}, set()
        services = defaultdict(set)
        for each in self._context.cluster.slices.objects.values():
            for node in nodes.keys() & array("q", each.ready + each.draining) if each.service_key else ():
                services[nodes[node]].add(each.service_key)
        for name, keys in services.items():
            self._silences.add_services(name, keys)

    def _review(self, lease_created: float) -> bool:
        """Bring the journal up to date.  Return True if that is needed again soon, even without news."""
        now, context = _now(), self._context
        if self._newly_silent and self._silences.rank < MAX_WITNESSES:
            self._note_pods()
        self._silences.review(context.cluster.nodes.objects, now)
        self._judge_services(now)
        self._gaps.review(now)
        if self._sessions.needs_review(now):
            self._sessions.update(context.bgp.sessions, context.bgp.announced, now)
        if self._first_start.is_undecided:
            nodes = context.cluster.nodes.objects
            is_ready = {name: nodes[name].ready for name in nodes.keys() & context.cluster.speaker_nodes()}
            if outage := self._first_start.take_outage(lease_created, is_ready, now):
                self._journal.put(outage)
        if self._journal.incidents != self._written:
            self._write_due.set()
        return (
            self._silences.needs_review(now)
            or self._sessions.needs_review(now)
            or self._gaps.needs_review
            or (self._first_start.is_undecided and context.dataplane.hello.membership)
        )

    def _judge_services(self, now: float) -> None:
        """Judge the Services whose plan or VIPs have changed; all of them if the silent nodes have."""
        plan, vips, silent = self._plan, self._vips, self._silences.silent_nodes
        before, self._judged = self._judged, (plan, vips, silent) if self._follows_services else None
        if self._judged is None:
            return
        if before is None:
            keys = new = set(plan.services)
            self._gaps.remove_except(keys, now)
        else:
            changes = plan.list_changes(before[0])
            self._gaps.remove((each.key for each in changes if each.after is None), now)
            new = {each.key for each in changes if each.before is None}
            keys = {each.key for each in changes} | self._find_services(
                find_changed_addresses(before[1], vips)
            )
            keys = (
                set(plan.services) if silent != before[2] else {key for key in keys if key in plan.services}
            )
        has_bgp = bool(self._context.cluster.bgp_peers.objects)
        owners = () if self._context.dataplane.is_cut_off else vips  # or this node's fault would count
        causes = {key: judge_service(plan.services[key], owners, silent, has_bgp=has_bgp) for key in keys}
        hit = [key for key, cause in causes.items() if cause]
        self._gaps.update(causes, new, now, planned=self._find_drained(hit, before[0] if before else plan))

    def _find_drained(self, keys: Iterable[str], before: L2Plan) -> set[str]:
        """Return the Services whose last pods were all on cordoned nodes."""
        nodes = self._context.cluster.nodes.objects
        last = ((key, find_pod_nodes(before.services[key])) for key in keys if key in before.services)
        return {key for key, names in last if names and all(n in nodes and nodes[n].cordoned for n in names)}

    async def _read_lease(self, name: str) -> IncidentLease:
        settings, failures = self._context.settings, 0
        while True:
            try:
                data = await self._context.api.get(resources.LEASES, name, namespace=settings.namespace)
                return IncidentLease.decode(data)
            except NotFound, DecodeError:
                return IncidentLease()
            except ApiError:
                failures += 1
                await trio.sleep(backoff_seconds(failures))

    async def _write_reports(self) -> None:
        context, failures = self._context, 0
        while True:
            await self._write_due.wait()
            if (report := self._journal.incidents) == self._written:
                continue
            try:
                await annotate_lease(
                    context.api, context.settings, {incidents.ANNOTATION: incidents.encode(report)}
                )
                self._written, failures = report, 0
                self._index_due.set()
            except ApiError as problem:
                failures += 1
                context.count_api_error(resources.LEASES.kind)
                log.debug("incidents_not_reported", error=problem, failures=failures)
                self._write_due.set()
            await trio.sleep(WRITE_INTERVAL + min(MAX_BACKOFF, backoff_seconds(failures)))
