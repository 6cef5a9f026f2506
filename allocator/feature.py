"""The hooks by which the controller calls its optional parts (`allocator/features/`).

The rest of the controller never imports a feature; `feature_list.py` loads them by name.  There are two
kinds:

- A `PassFeature` takes part in the allocation.  The leading controller runs a *pass* over the changed objects
  after each change, and calls the feature's hooks in it.  A new leadership begins with a new instance.
- A `ReplicaFeature` runs beside the allocation, in every replica, from the start of the process to its end.

After an exception, a new instance replaces the feature (`crier/ops/feature_runner.py`).
A hook does nothing unless a subclass overrides it.  Times are Unix times.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from math import inf
from typing import NamedTuple, Protocol

import trio

from allocator.addresses.reconcile import Allocator
from allocator.events import ServiceEvent
from allocator.settings import Settings
from crier.documents.speaker_documents import ControllerDocument
from crier.kube.client import Api
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.namespace import Namespace
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import Pool, PoolObject
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState
from crier.ops.http.server import Handler
from crier.ops.metrics import Family


class PassContext(NamedTuple):
    """The parts of the controller that a `PassFeature` may use."""

    api: Api
    namespace: str
    """The namespace in which Crier runs."""
    lb_class: str
    """The loadBalancerClass of the Services that this controller manages; "" for those without one."""
    allocator: Allocator
    """Use it only in `handle_nodes` and `finish_pass`.  At other times, its table may be incomplete."""
    namespaces: Mapping[str, Namespace]
    """All Namespaces, kept up to date by a watch."""
    request_pass: Callable[[], None]


class NodeSnapshot(NamedTuple):
    """The nodes, and what their speakers (Crier's pods on the nodes) have published."""

    nodes: Mapping[str, Node]
    states: Collection[ConfigurationState] = ()
    """Each running speaker has one."""
    leases: Collection[NodeFacts] = ()
    """The Lease in which a speaker describes its node.  It outlives the speaker."""
    are_leases_listed: bool = True
    """False until the API has listed the Leases, so that a missing one means nothing."""
    peers: Collection[BgpPeerObject] = ()


class PassFeature:
    """An optional part of the allocation.  The hooks are in the order in which they are called."""

    def __init__(self, context: PassContext) -> None:
        self._context = context

    async def start(self, nursery: trio.Nursery, pools: Collection[PoolObject]) -> None:
        """Start the feature's tasks.  The first pass waits until this returns."""

    @property
    def pool_inputs(self) -> object:
        """A value that changes whenever the result of `resolve_pools` would.  It is called again then."""
        return None

    def resolve_pools(self, pools: tuple[Pool, ...]) -> tuple[Pool, ...]:
        """Return the valid pools as the allocator shall use them, for example with further addresses."""
        return pools

    def handle_nodes(self, snapshot: NodeSnapshot, now: float) -> None:
        """React to a change of the nodes, the speakers' objects, the BGPPeers or the pools."""

    def finish_pass(
        self,
        services: Mapping[str, Service],  # noqa: ARG002
        changed: Collection[str],  # noqa: ARG002
        now: float,  # noqa: ARG002
    ) -> Iterable[ServiceEvent]:
        """React to the allocator's decisions about the `changed` Services, and return new Events."""
        return ()

    @property
    def next_at(self) -> float:
        """The time at which the feature needs a pass even if nothing changes."""
        return inf

    def list_warnings(self) -> Iterable[ServiceEvent]:
        """Return the warnings that still apply.  The controller repeats them before the API deletes them."""
        return ()


class Leadership(Protocol):
    """What a `ReplicaFeature` may know about the leader election."""

    def is_leading(self) -> bool: ...

    @property
    def leader(self) -> str:
        """Name of the leader's pod; "" if it is unknown."""

    @property
    def services(self) -> Mapping[str, Service]:
        """The Services, if this controller leads."""


class ReplicaFeature:
    """An optional part that runs in every replica of the controller, whether that leads or not."""

    def __init__(self, api: Api, settings: Settings) -> None:
        self._api, self._settings = api, settings

    def list_routes(self, leadership: Leadership) -> dict[str, Handler]:  # noqa: ARG002
        """Return further handlers for the health port, by path.  Called once."""
        return {}

    async def run(self, leadership: Leadership) -> None:
        """Do the feature's work until cancelled."""

    def list_metrics(self) -> Iterable[Family]:
        return ()

    def add_status(self, document: ControllerDocument) -> ControllerDocument:
        """Return the document of `/status` with the feature's fields filled in."""
        return document
