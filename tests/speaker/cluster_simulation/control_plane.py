"""Drives the real cores of a speaker's features, as their drivers do.  No other module calls these cores."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

from crier.kube.model.incidents import Cause, Connections, IncidentLease
from crier.kube.model.incidents import Kind as IncidentKind
from speaker.controlplane.sender import describe_absent_nodes
from speaker.dataplane.reports.members import MemberReport
from speaker.features.bgp_failover.bidder import HIGHEST_MED, Bidder
from speaker.features.bgp_failover.participants import Participants
from speaker.features.bgp_failover.publisher import Publisher
from speaker.features.dead_nodes import probes
from speaker.features.dead_nodes.plan import Plan, make_plan
from speaker.features.dead_nodes.port_pods import Inputs
from speaker.features.dead_nodes.timeline import (
    PROBE_INTERVAL,
    Phase,
    Timeline,
    find_forgetting_time,
    select_avoided,
)
from speaker.features.incidents import service_gaps
from speaker.features.incidents.feature import REVIEW_DELAY, REVIEW_INTERVAL
from speaker.features.incidents.first_start import FirstStart
from speaker.features.incidents.journal import Journal
from speaker.features.incidents.service_gaps import ServiceGaps
from speaker.features.incidents.silences import Silences
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.path_tests import REPLY_DELAY
from speaker.features.persistence.paths import Paths
from speaker.features.waiting_clients import lists
from speaker.features.waiting_clients.backups import Backups
from speaker.features.waiting_clients.feature import SCAN_INTERVAL
from speaker.features.waiting_clients.lists import Request, Update
from speaker.features.waiting_clients.sharing import Sharing
from speaker.ipc.absences import ENDED_STATES, OwnSide
from speaker.ipc.messages import LanLink, Members
from tests.speaker.cluster_simulation.kubernetes import BGP_PEER, POOLS, View, find_node_address, find_vip

if TYPE_CHECKING:
    from tests.speaker.cluster_simulation.world import World
    from tests.speaker.speaker_simulation import Speaker

LINK_INDEX: Final = 2
INSTALLED_AT: Final = 0.5
IPC_DELAY: Final = 0.002
"""Seconds until a report of the data plane reaches the features."""
MEMBER_TIME: Final = 0.001
"""Seconds that the features need for each member in a report.  Changes of that time make one next report."""


class Timer:
    """Calls a function at the earliest requested time, but only while the control plane runs."""

    def __init__(self, plane: ControlPlane, action: Callable[[], None]) -> None:
        self._plane, self._action = plane, action
        self.due_at = inf

    def set(self, at: float = 0.0) -> None:
        if (at := max(at, self._plane.world.now)) < self.due_at:
            self.due_at = at
            self._plane.call_at(at, partial(self._fire, at))

    def _fire(self, at: float) -> None:
        if at == self.due_at:
            self.due_at = inf
            self._action()


class ControlPlane:
    """One run of a speaker's control plane."""

    def __init__(self, world: World, speaker: Speaker, view: View) -> None:
        self.world, self.speaker, self.name, self.view = world, speaker, speaker.name, view
        self.machine = world.machines[self.name]
        self.rng = random.Random(f"{world.seed} {self.name} {world.now}")
        self.started_at, self._has_ended = world.now, False
        self.is_restarted = world.now > speaker.started_at
        self.members: Members | None = None
        self._busy_until = 0.0
        self._member_report = MemberReport(self.name)
        self._members_timer = Timer(self, self._handle_members)
        self.detour, self.record = Detour(self), Record(self)
        self.persistence = Persistence(self) if world.site.has_persistence else None
        self.waiting_clients = WaitingClients(self) if world.site.has_persistence else None
        self.bgp_failover = BgpFailover(self) if world.site.has_bgp else None
        features = (self.detour, self.persistence, self.waiting_clients, self.record, self.bgp_failover)
        self._features = [each for each in features if each is not None]
        self.request_members()

    @property
    def is_running(self) -> bool:
        return not self._has_ended and self.speaker.host.running

    def end(self) -> None:
        self._has_ended = True

    def call_at(self, at: float, action: Callable[[], None]) -> None:
        def call() -> None:
            if self.is_running and self.world.now < self.machine.frozen_until:
                self.call_at(self.machine.frozen_until, action)
            elif self.is_running:
                action()

        self.world.call_at(at, call)

    def request_members(self) -> None:
        self._members_timer.set(max(self.world.now + IPC_DELAY, self._busy_until))

    def _build_members(self) -> Members:
        """Return the report as `StatusReports` builds it."""
        core = self.speaker.core
        view, joined = core.ownership.peers, core.ownership.has_joined
        members, macs = self._member_report.make(view, core.own.metadata)
        return Members(
            members,
            joined,
            complete=joined or core.own.knows_members,
            macs=macs,
            connectivity=view.connectivity,
            shutting_down=view.list_shutting_down(),
            own_side=core.absences.roll_call.side,
            absences=core.absences.list_all(),
            silence_ages=core.peers.away_nodes.silences.list_ages(self.world.now),
        )

    def _handle_members(self) -> None:
        before, self.members = self.members, self._build_members()
        self._busy_until = self.world.now + MEMBER_TIME * len(self.members.members)
        if self.world.is_traced and _describe(before) != (text := _describe(self.members)):
            self.world.trace(f"{self.name} is {text}")
        for feature in self._features:
            feature.handle_members(self.members, self.world.now)
        self.send_absent_nodes()

    def send_absent_nodes(self) -> None:
        if self.members is not None and self.members.absences:
            is_current = self.world.reaches_api(self.name)
            nodes = describe_absent_nodes(self.members.absences, self.view.nodes, is_current=is_current)
            self.speaker.core.absences.handle_kubernetes(nodes)
            self.world.perform(self.speaker, ())

    def handle_view(self, view: View) -> None:
        self.view = view
        self.detour.handle_view()
        self.record.request_review()
        if self.waiting_clients is not None:
            self.waiting_clients.handle_view()

    def list_leftovers(self) -> Iterator[str]:
        """Yield all that would not exist on an ordinary day."""
        if self.members is None or not self.members.joined:
            yield "it has not joined"
        elif self.members.own_side is not OwnSide.CONNECTED:
            yield "it is not connected"
        elif self.speaker.core.absences.pinged_addresses:
            yield "it still pings other nodes"
        else:  # an absence that has ended is reported for a minute, at no cost
            yield from (
                f"{each.node} is {each.state.value}"
                for each in self.members.absences
                if each.state not in ENDED_STATES
            )
        for feature in self._features:
            yield from feature.list_leftovers()


def _describe(members: Members | None) -> str:
    if members is None:
        return ""
    absences = (
        f"{each.node} {each.state.value}{' and overdue' * each.is_overdue}" for each in members.absences
    )
    return "; ".join((members.own_side.value, *absences))


class Detour:
    """Drives `Timeline` and the planner as `DeadNodeAvoidance` does."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane, self._world = plane, plane.world
        self._timeline = Timeline()
        self._timer = Timer(plane, self._update)
        self._plan = Plan()
        self._phases: dict[str, Phase] = {}
        self._planned: object = None
        """The inputs of `_plan`."""
        self._heard: set[bytes] = set()
        self._probe_at = 0.0
        self.backends: dict[bytes, set[bytes]] = {}
        """For each VIP and ClusterIP with a detour, the pods that get its new connections."""
        self.dead: dict[bytes, frozenset[bytes]] = {}
        """For each of them, the pods whose connections are reset."""

    def handle_members(self, members: Members, now: float) -> None:
        if members.complete:
            self._timeline.handle_absences(members.absences)
            if self._timeline.knows_gone_nodes or self._phases:
                self._timer.set()

    def handle_view(self) -> None:
        if self._timeline.knows_gone_nodes or self._plan.follows_slices:
            self._timer.set()

    def handle_packet(self, source: bytes) -> None:
        pod = self._world.kubernetes.pods_by_address.get(source)
        if source in self._plan.watched and (pod is None or pod.exists):
            self._heard.add(source)

    def _update(self) -> None:
        now, before = self._world.now, self._phases
        for source in sorted(self._plan.watched.keys() & self._heard):
            self._timeline.handle_packet(self._plan.watched[source], source)
        self._heard.clear()
        self._phases = self._timeline.review(self._plane.view.nodes, self._plan.list_nodes_with_pods(), now)
        if self._timeline.signs_of_life:
            self._plane.speaker.core.absences.handle_signs_of_life(self._timeline.signs_of_life)
            self._world.perform(self._plane.speaker, ())
        if not select_avoided(self._phases) <= select_avoided(before):
            self._probe_at = 0.0
        if self._phases != before:
            phases = {name: phase.name for name, phase in self._phases.items()}
            self._world.trace(f"{self._plane.name} has the phases {phases}")
        self._update_plan(now)
        self._send_probes(now)
        if Phase.REBOOTED in self._phases.values():
            self._timer.set()
        elif self._plan.lingers_since < inf or self._plan.watched or self._plan.detours:
            self._timer.set(self._probe_at)

    def _update_plan(self, now: float) -> None:
        view, me, living = (
            self._plane.view,
            self._plane.name,
            frozenset().union(*self._timeline.living.values()),
        )
        forgetting_time, planned = find_forgetting_time(now, now), (self._phases, living, view)
        if planned == self._planned and self._plan.lingers_since >= forgetting_time:
            return
        inputs = Inputs(
            node=me,
            zone="",
            addresses={name: [find_node_address(name).packed] for name in (me, *self._phases)},
            phases=self._phases,
            living=living,
            services=view.services,
            slices=view.slices,
            pools=POOLS,
            earlier=self._plan.ports,
            substitutes={},
            finished=frozenset(),
            now=now,
            forgetting_time=forgetting_time,
            is_listening=bool(self._plan.watched),
            is_current=self._world.reaches_api(me),
        )
        self._planned, self._plan = planned, make_plan(inputs)
        detours = {frontend.address: detour for frontend, detour in self._plan.detours.items()}
        self.backends = {key: {address for address, _ in each.backends} for key, each in detours.items()}
        self.dead = {key: each.dead for key, each in detours.items() if each.dead}
        if self.dead:
            self._world.connections.review()

    def _send_probes(self, now: float) -> None:
        if not self._plan.watched:
            self._timeline.handle_deafness()
        if now < self._probe_at:
            return
        self._probe_at, plane = now + PROBE_INTERVAL, self._plane
        chosen = probes.choose_probes(self._plan, plane.view.nodes, self._timeline.living, plane.rng)
        for node, addresses in chosen.items():
            for address in addresses:
                self._world.ask_kernel(plane.name, node, partial(self.handle_packet, address))
        self._timeline.handle_probes(chosen, now)

    def list_leftovers(self) -> Iterator[str]:
        yield from (f"{name} has the phase {phase.name}" for name, phase in self._phases.items())
        if self._plan.detours or self._plan.watched or self._timer.due_at < inf:
            yield "the detour has rules or a timer"


class Persistence:
    """Drives `Paths` as `MapWriter` and `PathTests` do.  The maps and the state file are in the `Machine`."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane, self._world = plane, plane.world
        self.paths = Paths(plane.name, plane.world.site.wait, plane.rng)
        self._timer = Timer(plane, self._test)
        self._replies: list[int] = []
        self._written_version = -1
        self._without_path: frozenset[str] = frozenset()
        self._names = {node_id(name): name for name in plane.view.nodes}
        self.paths.set_links([LanLink(LINK_INDEX, "eth0", plane.name.encode().ljust(6))])
        self.paths.set_nodes(plane.view.nodes)
        self.paths.restore(plane.machine.state_file)

    def handle_members(self, members: Members, now: float) -> None:
        if members.complete:
            self.paths.set_members(members.members, members.macs, now, members.shutting_down)
            self.paths.set_absences(members.absences, members.own_side, now)
            self._timer.set()

    def _test(self) -> None:
        world, me, paths = self._world, self._plane.name, self.paths
        paths.handle_replies(self._replies, world.now)
        self._replies.clear()
        frames = {link.index: world.count_frames(me) for link in paths.find_links_with_silent_paths()}
        for test in paths.tick(world.now, frames):
            if world.machines[peer := test.mac.decode().strip()].has_program:
                world.ask_kernel(me, peer, partial(self._replies.append, test.number))
        self._timer.set(world.now + REPLY_DELAY if self._replies else paths.next_deadline())
        if paths.version != self._written_version:
            self._write()

    def _write(self) -> None:
        machine, paths = self._plane.machine, self.paths
        self._written_version, machine.state_file = paths.version, paths.list_known()
        if (known := {self._names[each.node] for each in machine.state_file}) != machine.paths:
            self._world.trace(f"{self._plane.name} has paths to {sorted(known)}")
        machine.paths, machine.has_silent_path = known, paths.count_up_and_silent()[1] > 0
        machine.met_at = dict.fromkeys(known, self._world.now) | machine.met_at
        if (nodes := paths.find_nodes_without_path()) != self._without_path:
            self._without_path, speaker = nodes, self._plane.speaker
            self._world.perform(speaker, speaker.core.set_peers_without_path(nodes))

    def list_leftovers(self) -> Iterator[str]:
        if self.paths.count_up_and_silent() != (self._world.site.size - 1, 0):
            yield "a path is silent or missing"


class WaitingClients:
    """Drives `Sharing` and `Backups` as the feature of this name does."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane, self._world = plane, plane.world
        self._sharing, self._backups = (
            Sharing(plane.name),
            Backups(plane.name, is_restarted=plane.is_restarted),
        )
        self._scan_timer, self._prompt_timer = Timer(plane, self._share), Timer(plane, self._prompt)
        self._added = -1
        self._scan_timer.set(plane.world.now + plane.rng.uniform(0, SCAN_INTERVAL))

    def handle_members(self, members: Members, now: float) -> None:
        self._send(self._backups.handle_members(members.members, members.absences, members.own_side))
        self._prompt_timer.set()

    def handle_view(self) -> None:
        if self._backups.list_waiting_ports():
            self._prompt_timer.set()

    def _send(self, messages: Iterable[tuple[str, lists.Message]]) -> None:
        for name, message in messages:
            if not self._world.reaches(self._plane.name, name) or not self._world.hosts[name].running:
                self._sharing.handle_lost_list(name)
            elif (peer := self._world.find_control_plane(name)) is not None:
                peer.call_at(self._world.now + IPC_DELAY, partial(peer.waiting_clients.receive, message))

    def receive(self, message: lists.Message) -> None:
        match message:
            case Update(sender) if not self._backups.handle_update(message):
                self._send([(sender, Request(self._plane.name))])
            case Update(sender, is_complete, clients):
                flows = lists.list_replies(dict(clients))
                ports = [flow.destination_port for flow in flows]
                self._world.connections.note_backup(self._plane.name, sender, ports, is_complete=is_complete)
            case Request(sender):
                self._sharing.handle_lost_list(sender)

    def _share(self) -> None:
        plane, sharing = self._plane, self._sharing
        self._scan_timer.set(self._world.now + SCAN_INTERVAL)
        if plane.members is None:
            return
        has_changed, self._added = plane.machine.added_flows != self._added, plane.machine.added_flows
        if has_changed or sharing.has_connections:
            sharing.handle_members(plane.members.members, plane.view.nodes.keys())
        if has_changed or sharing.needs_complete_list:
            keys = self._world.connections.list_flow_keys(plane.name)
            self._send(sharing.end_scan(lists.scan(keys, sharing.begin_scan())))

    def _prompt(self) -> None:
        now, backups, pods = self._world.now, self._backups, self._plane.view.pods
        if waiting := backups.list_waiting_ports():
            pod_nodes = {
                port: {pod.node for pod in pods if find_vip(pod.service).packed == port.vip}
                for port in waiting
            }
            backups.handle_pods(pod_nodes, now)
        for clients in backups.take_due(now):
            ports = [flow.destination_port for flow in lists.list_replies(clients)]
            self._world.connections.prompt(self._plane.name, ports)
        self._prompt_timer.set(backups.find_next_deadline())

    def list_leftovers(self) -> Iterator[str]:
        if self._backups.find_next_deadline() < inf or self._backups.list_waiting_ports():
            yield "prompts are pending"


class Record:
    """Drives the witness's cores as `IncidentWitness` does.  The Lease is in the `Machine`."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane, self._world = plane, plane.world
        self._journal = Journal(plane.name)
        self._silences, self._gaps = Silences(plane.name, self._journal), ServiceGaps(self._journal)
        self._first_start = FirstStart(plane.name)
        self._first_start.is_undecided = not plane.is_restarted
        self._timer = Timer(plane, self._review)
        self._has_resumed = self._has_judged = False

    @property
    def silent_nodes(self) -> frozenset[str]:
        return self._silences.silent_nodes

    def handle_members(self, members: Members, now: float) -> None:
        if members.joined:
            view = self._plane.view
            for name in self._silences.handle_members(members, view.nodes, now):
                self._silences.add_services(
                    name, (f"s{pod.service}" for pod in view.pods if pod.node == name)
                )
            self._first_start.handle_members(members.members, now)
            self.request_review()

    def handle_reset(self, node: str, service: str) -> None:
        self._silences.add_connections(node, service, Connections(reset=1), self._world.now)
        self.request_review()

    def handle_index(self, index: IncidentLease) -> None:
        """Read the index, as the speaker does a minute after its start or a write."""
        self._journal.forget(index.receipts, self._world.now)
        self.request_review()

    def request_review(self) -> None:
        if self._plane.members is not None and self._plane.members.joined:
            self._timer.set(self._world.now + REVIEW_DELAY)

    def _review(self) -> None:
        plane, now = self._plane, self._world.now
        has_api, nodes = self._world.reaches_api(plane.name), plane.view.nodes
        if has_api and not self._has_resumed:
            self._has_resumed = True
            self._journal.adopt(plane.machine.incidents)
            for incident in (each for each in plane.machine.incidents if not each.end):
                resume = (
                    self._gaps.resume
                    if incident.kind == IncidentKind.SERVICE
                    else partial(self._silences.resume, now=now)
                )
                resume(incident)
        if self._has_resumed:
            self._silences.review(nodes, now)
            self._judge_services(now)
            ready = {name: node.ready for name, node in nodes.items()}
            if outage := self._first_start.take_outage(INSTALLED_AT, ready, now):
                self._journal.put(outage)
            if has_api:
                plane.machine.incidents = self._journal.incidents
        is_unwritten = not self._has_resumed or plane.machine.incidents != self._journal.incidents
        if (
            is_unwritten
            or self._silences.needs_review(now)
            or self._gaps.needs_review
            or self._first_start.is_undecided
        ):
            self._timer.set(now + REVIEW_INTERVAL + REVIEW_DELAY)

    def _judge_services(self, now: float) -> None:
        was_following = self._has_judged
        self._has_judged = self._silences.rank < service_gaps.WITNESSES or self._gaps.has_open_gaps
        if self._has_judged:
            served = {pod.service for pod in self._plane.view.pods if pod.node not in self.silent_nodes}
            numbers = range(len(self._world.site.services))
            causes = {f"s{each}": None if each in served else Cause.NO_POD for each in numbers}
            self._gaps.update(causes, set() if was_following else causes.keys(), now)
            self._gaps.review(now)

    def list_leftovers(self) -> Iterator[str]:
        yield from (f"the record calls {name} silent" for name in sorted(self.silent_nodes))
        yield from (
            f"an incident of {each.subject} is open" for each in self._journal.incidents if not each.end
        )
        if self._timer.due_at < inf:
            yield "the record has a timer"


class BgpFailover:
    """Drives `Bidder` and `Publisher` as the feature of this name does."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane, self._world = plane, plane.world
        self._participants = Participants()
        self._participants.set_peers([BGP_PEER])
        self._publisher = Publisher(plane.name, plane.speaker.core.own.bid)
        self._bidder: Bidder | None = None
        self._timer = Timer(plane, self._update)

    @property
    def med(self) -> int | None:
        return self._bidder and self._bidder.meds.get(BGP_PEER.name)

    def handle_members(self, members: Members, now: float) -> None:
        if members.complete and self._bidder is None:
            self._bidder = Bidder(self._plane.name, self._publisher.published, HIGHEST_MED - int(now), now)
        if self._bidder is not None:
            self._timer.set()

    def _update(self) -> None:
        plane, now, participants, bidder = self._plane, self._world.now, self._participants, self._bidder
        nodes, core = plane.view.nodes, plane.speaker.core
        speakers = participants.list_speakers(plane.members.members, nodes.keys(), nodes)
        del speakers[plane.name]
        would_reset = bool(core.own.failover_time.awaited_nodes)
        bidder.update(
            participants.names, speakers, participants.stale_route_time, now, would_reset=would_reset
        )
        if self._publisher.publish_if_due(bidder.bid, speakers, now):
            self._world.perform(plane.speaker, core.set_bid(self._publisher.published, now))
        self._timer.set(min(bidder.next_deadline, self._publisher.due_at))

    def list_leftovers(self) -> Iterator[str]:
        if self._bidder is None or self._bidder.is_outbidding or self._bidder.blocking_nodes:
            yield "failover by gossip still waits for a node"
        elif not self._bidder.bid.is_held_down:  # a hold-down outlasts the story
            lowest = min(plane.bgp_failover.med or inf for plane in self._world.list_control_planes())
            if self.med != lowest:
                yield f"the MED is {self.med} instead of {lowest}"
