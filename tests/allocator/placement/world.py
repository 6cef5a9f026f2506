"""A cluster for tests of `Placement`: it applies the writes, and lets a test play speakers and kubelets."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from allocator.addresses.status_write import StatusWrite
from allocator.placement.endpoint_index import PodNodes, SliceSummary
from allocator.placement.placement import Placement
from allocator.steps import run_at_once
from crier.election.candidates import ServiceOptions
from crier.kube.model.advertisement import read_l2_advertisements
from crier.kube.model.annotations import (
    ALLOCATED_FROM,
    AVOIDED_NODES_ANNOTATION,
    CHOSEN_NODE_ANNOTATION,
    NODE_ANNOTATION,
)
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import read_pools
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState, ServiceL2Status
from tests.speaker.controlplane.builders import ad_object, node, pool_object, service
from tests.tools.strict import strict

NODES = tuple(f"node-{number}" for number in range(1, 6))
POOL = "lan"


@dataclass
class World:
    """A cluster with a controller that places Services, and speakers that write statuses."""

    placement: Placement = field(default_factory=lambda: Placement(ServiceOptions()))
    services: dict[str, Service] = field(default_factory=dict)
    statuses: dict[str, ServiceL2Status] = field(default_factory=dict)
    now: float = 1000.0
    events: list[str] = field(default_factory=list)
    writes: list[StatusWrite] = field(default_factory=list)

    def configure(self, *nodes: Node, **spec: Any) -> None:
        ads = [ad_object(**spec)] if spec.pop("announced", True) else []
        pools = strict(read_pools([pool_object(POOL, "10.20.30.0/24")]))
        self.placement.configure(pools, strict(read_l2_advertisements(ads)))
        self.set_nodes(*(nodes or map(node, NODES)))

    def set_nodes(self, *nodes: Node, minority: str = "") -> None:
        states = [
            ConfigurationState(namespace="metallb-system", name=each.name, node=each.name) for each in nodes
        ]
        leases = [NodeFacts(node=each.name, in_minority=each.name == minority) for each in nodes]
        self.placement.set_nodes({each.name: each for each in nodes}, states, leases, self.now)

    def allocate(self, name: str, *ips: str, annotated: str = "", local: bool = False) -> str:
        """Create a Service, write its addresses, and return its node."""
        waiting = service(name, local=local, placed_on=annotated)
        write = StatusWrite(
            service=waiting.key, uid=waiting.uid, resource_version="1", addresses=ips, pool=POOL
        )
        self.apply(self.placement.add_node_to_write(write, waiting, self.now), waiting)
        return self.node_of(name)

    def apply(self, write: StatusWrite, before: Service) -> None:
        optional = {CHOSEN_NODE_ANNOTATION: write.chosen_node, AVOIDED_NODES_ANNOTATION: write.avoided_nodes}
        written = {ALLOCATED_FROM: write.pool, NODE_ANNOTATION: write.node}
        written |= {name: value for name, value in optional.items() if value}
        is_pinned_by_user = before.is_pinned_by_user and write.node == before.annotations[NODE_ANNOTATION]
        self.put(
            replace(
                before,
                ingress_ips=write.addresses,
                annotations=written,
                history=write.moves or before.history,
                is_pinned_by_user=is_pinned_by_user,
            )
        )
        self.writes.append(write)
        self.events += [event.reason for event in write.events]

    def put(self, changed: Service) -> None:
        self.services[changed.key] = changed
        self.placement.observe(changed.key, changed, self.now)

    def delete(self, name: str) -> None:
        del self.services[f"default/{name}"]
        self.placement.observe(f"default/{name}", None, self.now)

    def annotate(self, name: str, annotated: str) -> None:
        before = self.services[f"default/{name}"]
        self.put(replace(before, annotations={**before.annotations, NODE_ANNOTATION: annotated}))

    def report_owner(self, name: str, *nodes: str, safe_to: str = "", **report: Any) -> None:
        """Let the Service have a status of each of these nodes, and no other.  `report`: further fields."""
        key = f"default/{name}"
        before = {status for status, found in self.statuses.items() if found.service_key == key}
        self.statuses = {status: found for status, found in self.statuses.items() if status not in before}
        made = {
            f"{name}-{on}": replace(_status(f"{name}-{on}", key, on), safe_handover_to=safe_to, **report)
            for on in nodes
        }
        self.statuses |= made
        for changed in self.placement.read_statuses(before | made.keys(), self.statuses):
            self.placement.observe(changed, self.services.get(changed), self.now)

    def wait(
        self,
        seconds: float,
        *,
        blocked: frozenset[str] = frozenset(),
        limit: int = 100,
        knows_pods: bool = True,
    ) -> None:
        """Let time pass, and then let the controller decide and write at most `limit` Services."""
        self.now += seconds
        run_at_once(self.placement.plan_moves(self.services, blocked, self.now, knows_pods=knows_pods))
        for write in self.placement.take_writes(self.services, blocked, limit, self.now):
            before = self.services[write.service]
            assert (write.addresses, write.pool) == (before.ingress_ips, before.annotations[ALLOCATED_FROM])
            self.apply(write, before)

    def run_pass(self, **options: Any) -> None:
        """Let the controller decide and write once, without any time passing."""
        self.wait(0.0, **options)

    def lose_writes(self, seconds: float = 0.0) -> list[StatusWrite]:
        """Let time pass, and return the controller's writes without applying them."""
        self.wait(seconds, limit=0)
        return self.placement.take_writes(self.services, frozenset(), 100, self.now)

    def set_pods(self, name: str, **states: str) -> None:
        """Replace the Service's pods: `node_1="ready"`, or "unready" or "terminating"."""
        key = f"default/{name}"
        running = {on.replace("_", "-"): state for on, state in states.items() if state != "terminating"}
        pods = PodNodes.of((on, state == "ready") for on, state in running.items())
        self.placement.read_slices([key], {key: SliceSummary(key, pods)})

    def node_of(self, name: str) -> str:
        return self.services[f"default/{name}"].annotations[NODE_ANNOTATION]

    def count_per_node(self) -> Mapping[str, int]:
        return Counter(found.annotations[NODE_ANNOTATION] for found in self.services.values())


def world_with_web_on_node_1(vip: str, *, local: bool = False) -> World:
    """Return a cluster in which node-1 has long announced the Service `web`, and has its only pod."""
    world = World()
    world.configure()
    world.set_pods("web", node_1="ready")
    assert world.allocate("web", vip, local=local) == "node-1"
    world.report_owner("web", "node-1")
    world.run_pass()
    world.wait(1000.0)
    return world


def _status(name: str, key: str, on: str) -> ServiceL2Status:
    return ServiceL2Status(namespace="metallb-system", name=name, node=on, node_label=on, service_key=key)
