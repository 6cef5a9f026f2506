"""The interface between the control plane and its optional features (`speaker/features`).

The control plane never imports a feature.  It calls the hooks of `Feature`, and a feature reaches the
control plane only through `Context`.  `speaker/feature_list.py` says when each feature is loaded.

The *control plane* is the speaker's process that watches Kubernetes; the *data plane* replies to ARP and runs
gossip.  A *plan* (`L2Plan`) lists all VIPs with the nodes that may own them, and is made from a
`ClusterView`, the cluster's objects at one moment.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, TypeAlias

import trio

from crier.election.cluster_state import ClusterView
from crier.inspect.speaker_documents import SpeakerDocument
from crier.kube.client import Api
from crier.ops.metrics import Family
from speaker.controlplane.bgp.controller import BgpController
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.l2.announced_services import AnnouncedServices
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status.events import Event
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import ControlPlaneMessage
from speaker.settings import Settings

NodeWeights: TypeAlias = tuple[tuple[str, int], ...]
"""The nodes that share the new connections of a Service, sorted by name, and the weight of each."""


class Context(NamedTuple):
    """The parts of the control plane that a feature may use."""

    settings: Settings
    api: Api
    watches: Watches
    dataplane: DataPlaneState
    """The data plane's latest reports: gossip members, interfaces and VIP owners."""
    bgp: BgpController
    announced: AnnouncedServices
    """The Services that this node announces in layer 2."""
    send: Callable[[ControlPlaneMessage], None]
    """Sends a message to the data plane."""
    record_event: Callable[[Event], None]
    """Sends a Kubernetes Event."""
    count_api_error: Callable[[str], None]
    """Counts a failed write to the API, by the kind of the object."""
    replan: Callable[[], None]
    """Schedules a new plan."""


class Feature:
    """An optional part of the control plane.  Each hook does nothing unless a subclass overrides it.

    The constructor gets the `Context`, and then the features that its entry in the list needs.
    """

    async def start(self, nursery: trio.Nursery) -> None:
        """Start the feature's tasks.  The watches may not have read their objects yet."""

    # ------------------------------------------------------------------------------------------------- events

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:
        """React to a new plan, before the data plane gets it.  `view.configuration` may still be None."""

    def handle_members(self) -> None:
        """React to a change of the gossip members."""

    def handle_interfaces(self) -> None:
        """React to a change of this node's interfaces or addresses."""

    def handle_vip_statuses(self) -> None:
        """React to a new list of the VIPs and their owners."""

    def handle_speaker_pods(self) -> None:
        """React to a change of the speakers' pods."""

    def handle_node_leases(self) -> None:
        """React to a change of the speakers' Leases."""

    # ------------------------------------------------------------------------------------------------ queries

    def may_announce_routes(self) -> bool:
        """Return False to hold back this node's BGP routes.  Call `Context.replan` when that ends."""
        return True

    def find_persistent_peers(self) -> frozenset[str]:
        """Return the nodes that would forward the open connections of a VIP back to this node."""
        return frozenset()

    def list_metrics(self) -> Iterable[Family]:
        """Return the feature's metrics.  Called once."""
        return ()

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        """Return the document of `/status` with the feature's fields filled in."""
        return document

    async def count_connections(self) -> dict[str, int] | None:
        """Return the number of open connections that this node serves, by VIP; None if it is unknown."""
        return None

    def find_weights(self, service: str) -> NodeWeights:  # noqa: ARG002
        """Return the nodes over which the feature balances a Service, given as `namespace/name`."""
        return ()
