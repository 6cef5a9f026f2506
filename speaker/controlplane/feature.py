"""The interface between the control plane and its optional features (`speaker/features`).

The control plane never imports a feature.  It calls the hooks of `Feature`, and a feature acts on the
control plane only through `Context`.  Beside this module, a feature may import only data: the plan
(`l2/plan.py`), the texts of Events (`status/events.py`), and the rules of `node_tests`.  `setup.cfg` enforces
that.  `speaker/feature_list.py` says when each feature is loaded.

A *plan* (`L2Plan`) lists all VIPs with the nodes that may own them, and is made from a `ClusterView`, the
cluster's objects at one moment.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol, TypeAlias

import trio

from crier.documents.lan_document import LanConnection
from crier.documents.move_tests import Tally, Verdict
from crier.documents.port_clients import Port
from crier.documents.speaker_documents import SpeakerBgpSession, SpeakerDocument
from crier.election.cluster_state import ClusterView
from crier.kube.client import Api
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.endpoints import EndpointNodes, EndpointSlice
from crier.kube.model.incidents import Connections
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import PoolObject, ResolvePools
from crier.kube.model.service import Service
from crier.kube.model.states import ServiceL2Status
from crier.net.conntrack import FlowTuple
from crier.ops.metrics import Family
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status.events import Event
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import ControlPlaneMessage, FailingPorts, FromPeer, NotSent
from speaker.settings import Settings

NodeWeights: TypeAlias = tuple[tuple[str, int], ...]
"""The nodes that share the new connections of a Service, sorted by name, and the weight of each."""


keep_pools: Final[ResolvePools] = tuple
"""The resolver that leaves all pools as they are."""


class Watched[T_co](Protocol):
    """The speaker's copy of all API objects of one kind."""

    @property
    def objects(self) -> Mapping[str, T_co]:
        """The objects by `namespace/name`; Nodes by their name."""

    @property
    def synced(self) -> bool:
        """True once all objects have been read."""

    @property
    def heard_at(self) -> float:
        """Unix time at which the watch has last opened or received something."""


class ClusterObjects(Protocol):
    """The watched objects that a feature may read."""

    @property
    def nodes(self) -> Watched[Node]: ...
    @property
    def services(self) -> Watched[Service]: ...
    @property
    def slices(self) -> Watched[EndpointNodes]: ...
    @property
    def api_endpoints(self) -> Watched[EndpointSlice]:
        """The EndpointSlices of the API servers."""

    @property
    def pools(self) -> Watched[PoolObject]: ...
    @property
    def bgp_peers(self) -> Watched[BgpPeerObject]: ...
    @property
    def l2_statuses(self) -> Watched[ServiceL2Status]: ...
    @property
    def node_leases(self) -> Watched[NodeFacts]:
        """The Leases of all speakers."""

    @property
    def own_lease(self) -> NodeFacts | None:
        """This speaker's Lease; None until the control plane has created it."""

    @property
    def is_current(self) -> bool:
        """True while the watches of all objects for the plan are open."""

    @property
    def changed_slices(self) -> Iterable[str]:
        """The keys of all `slices` that have changed between the last two plans."""

    def speaker_nodes(self) -> frozenset[str]:
        """Return the nodes that have a speaker, also if it has not started yet."""

    def copy_all_services(self) -> dict[str, Service]:
        """Return `services`, and with `--avoid-dead-nodes-in-cluster` also all other Services."""

    def find_any_service(self, key: str) -> Service | None:
        """Return one Service of `copy_all_services`."""

    def follow_all_services(self, *, is_needed: bool) -> None:
        """Bring `slices` up to date, and say whether a change of any Service's pods must cause a plan."""


class BgpRoutes(Protocol):
    """What a feature may know about this node's BGP routes, and change in them."""

    @property
    def announced(self) -> Mapping[str, tuple[str, ...]]:
        """The addresses of each Service that this node announces by BGP."""

    @property
    def sessions(self) -> Sequence[SpeakerBgpSession]: ...

    def has_peers(self, node: Node | None) -> bool | None:
        """Return whether a BGPPeer selects a node; None while the configuration has not been read."""

    def set_meds(self, meds: Mapping[str, int]) -> None:
        """Set the MED of all routes to each peer, by the peer's name.  Other peers get none."""

    def set_outbidding(self, *, is_outbidding: bool) -> None:
        """Say whether routers may still have the routes of an outbid node."""

    def explain_no_med(self) -> str:
        """Return why `set_meds` cannot work, as with some FRR modes; "" if it can."""


class Context(NamedTuple):
    """All that a feature may use of the control plane."""

    settings: Settings
    api: Api
    cluster: ClusterObjects
    dataplane: DataPlaneState
    """The data plane's latest reports: gossip members, interfaces and VIP owners."""
    bgp: BgpRoutes
    announced_in_layer2: Collection[str]
    """The Services for which this node replies to ARP or NDP at present, as `namespace/name`."""
    send_test_syns: Callable[..., Awaitable[list[LanConnection]]]
    """`SynRounds.send`, which sends SYNs to other nodes.  It omits the nodes out of its reach."""
    connect_half_open: Callable[
        [Service, Sequence[LanConnection], float, int], Awaitable[list[LanConnection]]
    ]
    """Tests ports through this node's own kernel, given the timeout and the number of SYNs for each."""
    find_persistent_peers: Callable[[], frozenset[str]]
    """Returns the nodes that would forward a moved VIP's open connections back to this node."""
    is_provisional: Callable[[FlowTuple], bool]
    """Asks the features with `Feature.is_provisional`."""
    take_client_attempts: Callable[[], Mapping[Port, Tally]]
    """Asks the features with `Feature.take_client_attempts`."""
    report_connections: Callable[[str, str, Connections], None]
    """Tells the features with `Feature.handle_affected_connections`."""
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

    The constructor gets the `Context`, and then the features that its entry in the list needs.  After an
    exception, a new instance replaces it in the same process (`crier/ops/feature_runner.py`).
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

    def handle_bgp_sessions(self) -> None:
        """React to a change of this node's BGP sessions."""

    def handle_affected_connections(self, node: str, service: str, connections: Connections) -> None:
        """Note what a feature has done to connections because of a node.  `service` may be ""."""

    def handle_failing_ports(self, failing: FailingPorts) -> None:
        """React to a peer's request for a test."""

    def handle_peer_message(self, message: FromPeer | NotSent) -> None:
        """React to a message of another speaker's control plane, or to the loss of an own one."""

    async def end_connections(self) -> None:
        """End the connections that depend on this node, because it shuts down.  There is about a second."""

    # ------------------------------------------------------------------------------------------------ queries

    def find_pool_resolver(self) -> ResolvePools | None:
        """Return a function that adds addresses from the LAN, such as DHCP leases, to the pools.

        None while they are unknown, which holds back the configuration.  Call `Context.replan` on a change.
        """
        return keep_pools

    def adjust_view(self, view: ClusterView) -> ClusterView:
        """Return the objects from which the VIPs and routes are planned.  Called once for each view."""
        return view

    def may_announce_routes(self) -> bool:
        """Return False to hold back this node's BGP routes.  Call `Context.replan` when that ends."""
        return True

    def find_persistent_peers(self) -> frozenset[str]:
        """Return the nodes that would forward the open connections of a VIP back to this node."""
        return frozenset()

    def is_provisional(self, flow: FlowTuple) -> bool:  # noqa: ARG002
        """Return whether a UDP flow to a VIP has first reached this node while a peer was silent."""
        return False

    def take_client_attempts(self) -> Mapping[Port, Tally]:
        """Return the clients' attempts on this node that have succeeded or failed since the last call."""
        return {}

    def list_metrics(self) -> Iterable[Family]:
        """Return the feature's metrics.  Called for each scrape."""
        return ()

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        """Return the document of `/status` with the feature's fields filled in."""
        return document

    async def count_connections(self) -> dict[str, int] | None:
        """Return the number of open connections that this node serves, by VIP; None if it is unknown."""
        return None

    async def judge_move(self, service: str, node: str) -> Verdict:  # noqa: ARG002
        """Test whether a Service, given as `namespace/name`, would work as well on another node."""
        return Verdict.UNTESTED

    def find_weights(self, service: str) -> NodeWeights:  # noqa: ARG002
        """Return the nodes over which the feature balances a Service, given as `namespace/name`."""
        return ()
