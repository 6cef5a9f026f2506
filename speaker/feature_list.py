"""Lists the speaker's optional features, and imports each one only when it is configured.

The core knows the features only by this list.  A feature that is not configured costs no memory,
and one whose folder is missing is skipped.

A feature has a part in the *control plane*, the speaker's process that watches Kubernetes, and rarely one in
the *data plane*, which replies to ARP.  Features publish *reports* in the speaker's Lease.  A leftover from
an earlier speaker loads the feature, too, so that it cleans up.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from speaker.installation import Installation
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


class FeatureEntry(NamedTuple):
    """Says where a feature's hooks are, and when to load them.  Classes are given as `module:Class`."""

    controlplane: str
    """A subclass of `speaker.controlplane.feature.Feature`."""
    is_configured: Callable[[Situation], bool]
    """Once it has returned True, the feature stays loaded, so that it can clean up after itself."""
    needs: tuple[FeatureEntry, ...] = ()
    """The features to load first.  They are the further arguments of this feature's constructor."""
    dataplane: str = ""
    """A subclass of `speaker.dataplane.feature.DataPlaneFeature`, if the feature has one."""


def _has_gateways(situation: Situation) -> bool:
    """Return whether a pool has gateways, or an earlier speaker has left routing rules for one.

    With the annotation `crier.dev/gateways`, replies from the pool's VIPs leave through the router it names.
    """
    if any(pool.gateways for pool in situation.pools):
        return True
    return Installation.of(situation.settings).return_path_file.exists()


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
    # None stands for an invalid value, of which the feature warns.
    is_annotated = any(peer.gossip_failover is not False for peer in situation.bgp_peers)
    return is_annotated or situation.has_published_med


# Keeps connections alive when a VIP moves, with a BPF program.
PERSISTENCE: Final = FeatureEntry(
    "persistence.feature:ConnectionPersistence",
    # Even if it is turned off, it reports that, and serves the connections of its predecessor to their end.
    is_configured=lambda _: True,
    dataplane="persistence.dataplane:BpfProgramHolder",
)
# Lets a VIP move between two working nodes only if that harms no client.
HANDOVERS: Final = FeatureEntry("handovers.feature:Handovers", lambda _: True, needs=(PERSISTENCE,))
SYMMETRIC_ROUTING: Final = FeatureEntry("symmetric_routing.feature:SymmetricRouting", _has_gateways)
EGRESS: Final = FeatureEntry(
    "egress.feature:Egress",
    is_configured=lambda situation: situation.settings.egress,
    needs=(PERSISTENCE, SYMMETRIC_ROUTING),
)
EGRESS_CLEANUP: Final = FeatureEntry("egress.cleanup:EgressCleanup", _has_egress_leftovers)
NODE_ENTRIES: Final = FeatureEntry("node_entries.feature:NodeEntries", _needs_node_entry_report)
# Reports dead nodes, so that their pods leave the Services within seconds.
POD_FAILOVER: Final = FeatureEntry(
    "pod_failover.feature:PodFailover", is_configured=lambda situation: situation.settings.pod_failover
)
BGP_FAILOVER: Final = FeatureEntry("bgp_failover.feature:BgpFailover", _has_bgp_failover)
DYNAMIC_POOLS: Final = FeatureEntry("dynamic_pools.feature:DynamicPools", _has_dynamic_pools)
LAN_PREFIX: Final = FeatureEntry(
    "lan_prefix.feature:LanPrefix",
    # Such a pool has only the last bits of IPv6 addresses, and takes the prefix from the LAN.
    is_configured=lambda situation: any(pool.has_suffixes for pool in situation.pools),
    needs=(DYNAMIC_POOLS,),
)
DHCP: Final = FeatureEntry(
    "dhcp.feature:Dhcp",
    is_configured=lambda situation: any(pool.uses_dhcp for pool in situation.pools),
    needs=(DYNAMIC_POOLS,),
)

FEATURES: Final = (
    PERSISTENCE,
    HANDOVERS,
    SYMMETRIC_ROUTING,
    EGRESS,
    EGRESS_CLEANUP,
    NODE_ENTRIES,
    POD_FAILOVER,
    BGP_FAILOVER,
    DYNAMIC_POOLS,
    LAN_PREFIX,
    DHCP,
)


def import_class(location: str) -> Any | None:
    """Import a feature's class, given as `module:Class`.  Return None if the feature is not installed."""
    module, _, name = location.partition(":")
    try:
        return getattr(import_module(f"{PACKAGE}.{module}"), name)
    except ModuleNotFoundError as problem:
        # A missing module outside of the features is a real error.
        if not f"{problem.name}.".startswith(f"{PACKAGE}."):
            raise
        return None
