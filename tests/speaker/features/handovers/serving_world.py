"""Adds speakers, pods and clients to the controller's `World`, on trio's virtual clock.

The controller's placement, the layer 2 planner and the whole feature `handovers` are real.  The network is
`find_outcomes`: it says what becomes of a SYN that enters through a node.  A VIP is on its first candidate.
"""

from __future__ import annotations

import random
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from socket import inet_aton
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgspec
import pytest
import trio

from allocator.placement.endpoint_index import PodNodes, SliceSummary
from crier.documents.lan_document import LanConnection
from crier.election.candidates import ServiceOptions
from crier.kube.model.states import ServiceL2Status
from crier.ops.clock import unix_time
from speaker.controlplane.l2.plan import L2Planner
from speaker.features.handovers import attempts, former_owner
from speaker.features.handovers.feature import Handovers
from speaker.features.handovers.probation import Attempt, ClientKind, describe_client
from speaker.ipc.availability import Availability
from tests.allocator.placement.world import World
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    cordoned,
    endpoint,
    node,
    slice_of,
    view,
)

NODES = ("node-1", "node-2", "node-3", "node-4")
VIP = "10.20.30.1"
LAN_CLIENT = "10.20.30.200"
CLIENTS = (LAN_CLIENT, "192.0.2.7", "198.51.100.7")
TICK = 0.25
"""Seconds between two passes of the controller, and between two attempts of each client on each port."""
ACCEPTED, REFUSED, LOST = "accepted", "refused", "lost"
_CONFIGURATION = configuration(ad_object())
_this_speaker: ContextVar[Speaker] = ContextVar("speaker")


@dataclass(eq=False)
class Pod:
    node: str
    state: str = "ready"
    """`unready`, `ready` or `terminating`."""
    closed_ports: set[int] = field(default_factory=set)


class Fault(NamedTuple):
    """What a node fails."""

    ports: tuple[int, ...] = ()
    pods_on: tuple[str, ...] = ()
    clients: tuple[str, ...] = ()


class _SampledSyn(NamedTuple):
    source: bytes
    destination: bytes
    attempt: Attempt


class Speaker:
    """The feature `handovers` of one node, with the packet socket and the conntrack table that it reads."""

    def __init__(self, world: ServingWorld, name: str, *, planned_moves: bool) -> None:
        self.announced: set[str] = set()
        self.served: set[tuple[str, Pod]] = set()
        """The conntrack entries.  They vanish with their pod."""
        self.sampled: list[_SampledSyn] | None = None
        self.dataplane = SimpleNamespace(
            availability=Availability(frozenset(NODES)),
            member_statuses=(),
            vip_statuses=(),
            list_failed_nodes=lambda _: (),
            list_doubts=lambda _: [],
        )
        self.l2_statuses = SimpleNamespace(objects={}, synced=True)
        self.nodes = SimpleNamespace(objects={})
        context: Any = SimpleNamespace(
            settings=SimpleNamespace(node_name=name, planned_moves=planned_moves),
            api=SimpleNamespace(patch=world.annotate_status),
            cluster=self,
            dataplane=self.dataplane,
            announced_in_layer2=self.announced,
            send_test_syns=world.send_syns,
            connect_half_open=lambda _, targets, timeout, syns: world.send_syns(
                dict.fromkeys(targets, syns), timeout, through=name
            ),
            find_persistent_peers=partial(frozenset, NODES),
            send=lambda _: None,
        )
        _this_speaker.set(self)
        self.feature = Handovers(context)

    def watch(self, interfaces: dict) -> None:
        self.sampled = (self.sampled or []) if interfaces else None

    def take(self) -> list[_SampledSyn]:
        taken, self.sampled = self.sampled or [], self.sampled and []
        return taken

    def close(self) -> None:
        self.sampled = None


def replace_kernel(patch: pytest.MonkeyPatch) -> None:
    """Let the feature read a `Speaker` instead of the kernel."""

    async def run_without_thread(function, *arguments, **_):
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    patch.setattr(trio.to_thread, "run_sync", run_without_thread)
    patch.setattr(attempts, "AttemptSampler", _this_speaker.get)
    patch.setattr(attempts, "look_up_outcomes", lambda syns: [each.attempt for each in syns])
    patch.setattr(
        former_owner, "find_served", lambda *_: {VIP: {client for client, _ in _this_speaker.get().served}}
    )


class ServingWorld(World):
    """Services that share `VIP`, which is on node-1 at first."""

    def __init__(self, ports: dict[str, tuple[int, ...]], faults: dict[str, Fault], *, local: bool) -> None:
        """`ports`: those of each Service, by its name."""
        super().__init__(now=unix_time())
        self.ports, self.faults, self.is_local = ports, faults, local
        self.pods = {name: [Pod(NODES[0])] for name in ports}
        self.cordoned: set[str] = set()
        self.owner, self.has_failed_over = "", False
        self.speakers: dict[str, Speaker] = {}
        self._service_of_port = {port: name for name in ports for port in ports[name]}
        self._rng, self._planner = random.Random(), L2Planner("", ServiceOptions())
        self._annotations: dict[str, dict] = {}
        self._published: object = None
        self.configure(*map(node, NODES))
        for name in ports:
            self.set_pods(name, node_1="ready")
            self.allocate(name, VIP, local=local)
            self.put(replace(self.services[f"default/{name}"], tcp_ports=ports[name]))

    async def start_speakers(self, nursery: trio.Nursery, *, planned_moves: bool) -> None:
        for name in NODES:
            self.speakers[name] = Speaker(self, name, planned_moves=planned_moves)
            await self.speakers[name].feature.start(nursery)

    def find_outcomes(self, through: str, port: int, client: str = "") -> list[tuple[str, Pod | None]]:
        """Return the equally likely outcomes of a SYN: one for each pod that kube-proxy may choose."""
        fault = self.faults.get(through, Fault())
        pods = [
            pod for pod in self.pods[self._service_of_port[port]] if pod.node == through or not self.is_local
        ]
        pods = [pod for pod in pods if pod.state == "ready"] or [
            pod for pod in pods if pod.state == "terminating"
        ]
        if not through or not pods or port in fault.ports or client in fault.clients:
            return [(LOST, None)]
        return [
            (LOST if pod.node in fault.pods_on else REFUSED if port in pod.closed_ports else ACCEPTED, pod)
            for pod in pods
        ]

    async def send_syns(
        self, targets: dict[LanConnection, int], timeout: float, through: str = "", **_
    ) -> list[LanConnection]:
        results = []
        for target, syns in targets.items():
            found = [
                each
                for each, _ in self._rng.choices(
                    self.find_outcomes(through or target.node, target.port), k=syns
                )
            ]
            results.append(
                msgspec.structs.replace(
                    target, sent=syns, accepted=found.count(ACCEPTED), refused=found.count(REFUSED)
                )
            )
        await trio.sleep(
            timeout if any(each.accepted + each.refused < each.sent for each in results) else 0.01
        )
        return results

    async def annotate_status(self, _: object, name: str, patch: dict, namespace: str) -> None:
        await trio.sleep(0.01)
        if (before := self.statuses.get(name)) is None:
            return
        merged = self._annotations.get(name, {}) | patch["metadata"]["annotations"]
        self._annotations[name] = {key: value for key, value in merged.items() if value}
        metadata = {"name": name, "namespace": namespace, "annotations": self._annotations[name]}
        decoded = ServiceL2Status.decode(msgspec.json.encode({"metadata": metadata}))
        self.statuses[name] = replace(
            decoded, node=before.node, node_label=before.node, service_key=before.service_key
        )
        self.placement.read_statuses([name], self.statuses)

    def tick(self) -> dict[tuple[int, str], float]:
        """Let everybody act once.  Return the chance of success for each port and client."""
        self._publish_changes()
        self.wait(unix_time() - self.now)
        self._publish_changes()
        return {
            (port, client): self._connect(port, client)
            for port in self._service_of_port
            for client in CLIENTS
        }

    def _connect(self, port: int, client: str) -> float:
        outcomes = self.find_outcomes(self.owner, port, client)
        (outcome, pod), speaker = self._rng.choice(outcomes), self.speakers.get(self.owner)
        if speaker and pod and outcome == ACCEPTED:
            speaker.served.add((describe_client("TCP", port, client), pod))
        if speaker and speaker.sampled is not None:
            attempt = Attempt(ClientKind(VIP, "TCP", port, client != LAN_CLIENT), client, outcome == ACCEPTED)
            speaker.sampled.append(_SampledSyn(inet_aton(client), inet_aton(VIP), attempt))
        return sum(each == ACCEPTED for each, _ in outcomes) / len(outcomes)

    def _publish_changes(self) -> None:
        all_pods = [pod for pods in self.pods.values() for pod in pods]
        state = [(pod, pod.state) for pod in all_pods], set(self.cordoned), len(self.writes)
        if state == self._published:
            return
        self._published = state
        nodes = [cordoned(name) if name in self.cordoned else node(name) for name in NODES]
        slices = [slice_of(name, *map(_make_endpoint, pods)) for name, pods in self.pods.items()]
        self.set_nodes(*nodes)
        summaries = {each.service_key: _summarize(each) for each in slices}
        self.placement.read_slices(summaries, summaries)
        cluster = view(self.services.values(), slices, nodes, _CONFIGURATION)
        plan = self._planner.plan(cluster)
        announced = self._elect({key: each.candidates for key, each in plan.decisions.items()})
        for name, speaker in self.speakers.items():
            speaker.announced.clear()
            speaker.announced.update(announced if name == self.owner else ())
            speaker.served = {(client, pod) for client, pod in speaker.served if pod in all_pods}
            speaker.l2_statuses.objects = self.statuses
            speaker.dataplane.vip_statuses = (
                SimpleNamespace(address=VIP, announces=speaker.announced, interfaces=("eth0",)),
            )
            speaker.feature.handle_plan(plan, cluster)

    def _elect(self, candidates: dict[str, Any]) -> set[str]:
        """Choose the owner, and update the ServiceL2Statuses.  Return the Services that it announces."""
        self.owner = next((each[0] for _, each in sorted(candidates.items()) if each), "")
        self.has_failed_over |= self.owner not in ("", self.node_of("web"))
        announced = {key for key, each in candidates.items() if self.owner in each}
        for name in self.ports:
            if f"default/{name}" not in announced:
                self.report_owner(name)
            elif (status := f"{name}-{self.owner}") not in self.statuses:
                self._annotations.pop(status, None)
                self.report_owner(name, self.owner)
        return announced


def _summarize(part):
    pods = ((each.node_name, each.ready) for each in part.endpoints if not each.terminating)
    return SliceSummary(part.service_key, PodNodes.of(pods))


def _make_endpoint(pod: Pod):
    return endpoint(
        pod.node,
        ready=pod.state == "ready",
        serving=pod.state != "unready",
        terminating=pod.state == "terminating",
    )
