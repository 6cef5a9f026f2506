"""Lists the speaker's optional features, and imports each one only when it is configured.

The core knows the features only by this list.  A feature that is not configured costs no memory,
and one whose folder is missing is skipped.

A feature has a part in the control plane, and rarely one in the data plane.  Features publish *reports* in
the speaker's Lease.  A leftover from an earlier speaker loads the feature, too, so that it cleans up.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from crier.ops.containment import import_optional
from speaker.settings import Settings

if TYPE_CHECKING:
    from crier.kube.model.bgppeer import BgpPeerObject
    from crier.kube.model.node_facts import NodeFacts
    from crier.kube.model.pool import PoolObject

PACKAGE: Final = "speaker.features"


class Situation(NamedTuple):
    """The facts that decide which features a speaker needs."""

    settings: Settings
    pools: Collection[PoolObject] = ()
    bgp_peers: Collection[BgpPeerObject] = ()
    node_lease: NodeFacts | None = None
    """This speaker's Lease; None while it is unknown."""
    has_published_med: bool = False
    """True if this speaker's gossip metadata has a MED for its BGP routes, from an earlier control plane."""
    has_node_entries: bool = False
    """True if an entry of a pool is exactly the own address of some node."""
    has_routing_rules: bool = False
    """True if an earlier speaker has left routing rules for a pool's gateways."""


class FeatureEntry(NamedTuple):
    """Says where a feature's hooks are, and when to load them.  Classes are given as `module:Class`."""

    name: str
    controlplane: str
    """A subclass of `speaker.controlplane.feature.Feature`."""
    is_configured: Callable[[Situation], bool]
    """Once it has returned True, the feature stays loaded, so that it can clean up after itself."""
    safe_state: str
    """What holds while the feature has failed, as users read it."""
    fallback: str = ""
    """The function in `features/fallbacks.py` that establishes that state, if stopping is not enough."""
    needs: tuple[FeatureEntry, ...] = ()
    """The features to load first.  They are the further arguments of this feature's constructor."""
    dataplane: str = ""
    """A subclass of `speaker.dataplane.feature.DataPlaneFeature`, if the feature has one."""


def _has_gateways(situation: Situation) -> bool:
    """Return whether a pool has gateways, or an earlier speaker has left routing rules for one.

    With the annotation `crier.dev/gateways`, replies from the pool's VIPs leave through the router it names.
    """
    return situation.has_routing_rules or any(pool.gateways for pool in situation.pools)


def _has_egress_leftovers(situation: Situation) -> bool:
    """Return whether this speaker runs without `--egress`, but its Lease still has that feature's reports."""
    lease = situation.node_lease
    if situation.settings.egress or lease is None:
        return False
    return lease.egress_ports is not None or bool(lease.lan_addresses)


def _has_dynamic_pools(situation: Situation) -> bool:
    """Return whether a pool gets addresses from the LAN, or an earlier speaker has left a report on one."""
    lease = situation.node_lease
    return any(pool.is_dynamic for pool in situation.pools) or bool(lease and lease.lan_report)


def _needs_node_entry_report(situation: Situation) -> bool:
    """Return whether a pool offers a node's own address, or this speaker's Lease has a report for one."""
    lease = situation.node_lease
    return situation.has_node_entries or (lease is not None and bool(lease.node_entry_report))


def _has_bgp_failover(situation: Situation) -> bool:
    """Return whether a BGPPeer has `crier.dev/gossip-failover`, or a published MED must be withdrawn."""
    return any(peer.gossip_failover for peer in situation.bgp_peers) or situation.has_published_med


# Keeps connections alive when a VIP moves, with a BPF program.
PERSISTENCE: Final = FeatureEntry(
    "connection persistence",
    "persistence.feature:ConnectionPersistence",
    # Even if it is turned off, it reports that, and serves the connections of its predecessor to their end.
    is_configured=lambda _: True,
    safe_state="the node forwards nothing to its peers: moves reset connections, and balance and egress stop",
    fallback="stop_forwarding",
    dataplane="persistence.dataplane:BpfProgramHolder",
)
# Tells from the counters of that BPF program whether ports reply to their clients.
CLIENTS: Final = FeatureEntry(
    "client health",
    "clients.feature:ClientHealth",
    is_configured=lambda situation: situation.settings.keep_connections and situation.settings.membership,
    safe_state="failing clients of this node are not reported, and start no test",
    needs=(PERSISTENCE,),
)
# Makes idle clients and servers learn that their connection has ended with its node.
WAITING_CLIENTS: Final = FeatureEntry(
    "prompts for waiting clients",
    "waiting_clients.feature:WaitingClients",
    is_configured=lambda situation: situation.settings.membership,
    safe_state="after a node's death or reboot, an idle client may get its reset only when it sends",
    needs=(PERSISTENCE,),
)
# Lets a VIP move between two working nodes only if that harms no client.
HANDOVERS: Final = FeatureEntry(
    "planned moves",
    "handovers.feature:Handovers",
    is_configured=lambda _: True,
    safe_state="no planned move leaves the node, and no move to it is undone",
    fallback="withdraw_handovers",
)
# Moves a VIP off a node that lives, but does not serve it.
SERVING: Final = FeatureEntry(
    "serving tests",
    "serving.feature:ServingTests",
    # Even without `--serving-tests`, it passes orders on, and reports failing clients for `--balance`.
    is_configured=lambda situation: situation.settings.membership,
    safe_state="this speaker tests no other node, and asks for no test; its verdicts expire",
)
SYMMETRIC_ROUTING: Final = FeatureEntry(
    "symmetric routing",
    "symmetric_routing.feature:SymmetricRouting",
    is_configured=_has_gateways,
    safe_state="the node's routing rules stay as they are, and egress stops",
)
EGRESS: Final = FeatureEntry(
    "egress",
    "egress.feature:Egress",
    is_configured=lambda situation: situation.settings.egress,
    safe_state="new connections of the node's pods do not get their Service's address",
    fallback="stop_snat",
    needs=(PERSISTENCE, SYMMETRIC_ROUTING),
)
EGRESS_CLEANUP: Final = FeatureEntry(
    "egress cleanup",
    "egress.cleanup:EgressCleanup",
    is_configured=_has_egress_leftovers,
    safe_state="the node keeps its claim on source ports",
    fallback="stop_snat",
)
NODE_ENTRIES: Final = FeatureEntry(
    "node addresses",
    "node_entries.feature:NodeEntries",
    is_configured=_needs_node_entry_report,
    safe_state="the known ports stay protected, and no further Service gets the node's own address",
    fallback="mark_ports_as_outdated",
)
DEAD_NODES: Final = FeatureEntry(
    "avoidance of dead nodes",
    "dead_nodes.feature:DeadNodeAvoidance",
    is_configured=lambda situation: situation.settings.avoid_dead_nodes and situation.settings.membership,
    safe_state="this node sends connections to a dead node's pods until Kubernetes notices its death",
)
# Reports dead nodes, so that their pods leave the Services within seconds.
POD_FAILOVER: Final = FeatureEntry(
    "pod failover",
    "pod_failover.feature:PodFailover",
    is_configured=lambda situation: situation.settings.pod_failover,
    safe_state="this speaker reports no node as down",
    fallback="withdraw_down_nodes",
)
BGP_FAILOVER: Final = FeatureEntry(
    "BGP failover",
    "bgp_failover.feature:BgpFailover",
    is_configured=_has_bgp_failover,
    safe_state="routers use a dead node until their hold time ends",
    fallback="withdraw_med",
)
DYNAMIC_POOLS: Final = FeatureEntry(
    "dynamic pools",
    "dynamic_pools.feature:DynamicPools",
    is_configured=_has_dynamic_pools,
    safe_state="this speaker announces only those addresses from the LAN that it already knows",
    fallback="withdraw_lan_report",
)
LAN_PREFIX: Final = FeatureEntry(
    "IPv6 prefix tracking",
    "lan_prefix.feature:LanPrefix",
    # Such a pool has only the last bits of IPv6 addresses, and takes the prefix from the LAN.
    is_configured=lambda situation: any(pool.has_suffixes for pool in situation.pools),
    safe_state="pools keep their prefix, unless other speakers report a new one",
    fallback="withdraw_prefixes",
    needs=(DYNAMIC_POOLS,),
)
DHCP: Final = FeatureEntry(
    "DHCP",
    "dhcp.feature:Dhcp",
    is_configured=lambda situation: any(pool.uses_dhcp for pool in situation.pools),
    safe_state="only other speakers get and renew DHCP leases",
    fallback="resign_as_dhcp_client",
    needs=(DYNAMIC_POOLS,),
)
INCIDENTS: Final = FeatureEntry(
    "the record of incidents",
    "incidents.feature:IncidentWitness",
    is_configured=lambda _: True,
    safe_state="this speaker reports no incident",
)

FEATURES: Final = (
    DEAD_NODES,
    PERSISTENCE,
    CLIENTS,
    WAITING_CLIENTS,
    HANDOVERS,
    SERVING,
    SYMMETRIC_ROUTING,
    EGRESS,
    EGRESS_CLEANUP,
    NODE_ENTRIES,
    POD_FAILOVER,
    BGP_FAILOVER,
    DYNAMIC_POOLS,
    LAN_PREFIX,
    DHCP,
    INCIDENTS,
)


def import_class(location: str) -> Any | None:
    """Import a feature's class, given as `module:Class`.  Return None if the feature is not installed."""
    return import_optional(PACKAGE, location)
