"""Decides on which interfaces packets for VIPs can reach this node, for connection persistence.  Does no I/O.

When a VIP moves, connection persistence forwards packets to the node that has their connection.  It tests
that with frames of its own, which leave only by these interfaces, so that they do not disturb other networks.
"""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import NamedTuple

from crier.election.cluster_state import Configuration
from crier.kube.model.node import ALL_ADDRESSES, Node


class TrafficScope(NamedTuple):
    """The interfaces that get packets for VIPs, and the VIPs from which this node is drained."""

    interfaces: frozenset[str] | None = None
    """The names and patterns in the L2Advertisements; None if packets can come on any interface."""
    drained: frozenset[str] = frozenset()
    """The VIPs that `crier drain` has removed from this node, or `ALL_ADDRESSES`.  This node gives up their
    UDP flows that get no reply, even those to which the pod has never replied."""
    is_waiting_for_bgp: bool = False
    """True until the API has shown whether this node has a BGP peer, which would add all interfaces."""

    def choose_interfaces(self, names: Iterable[str]) -> frozenset[str] | None:
        """Return those of these interfaces on which packets for VIPs can come; None for all."""
        if (patterns := self.interfaces) is None:
            return None
        return frozenset(
            name for name in names if name in patterns or any(fnmatchcase(name, each) for each in patterns)
        )

    def is_drained_of(self, vip: str) -> bool:
        return vip in self.drained or ALL_ADDRESSES in self.drained


def find_scope(configuration: Configuration, node: Node | None, *, has_routers: bool | None) -> TrafficScope:
    """Return the scope that follows from the L2Advertisements and the Node.

    `has_routers` is True if the node has a BGP peer, which may send on any interface; None if that is
    unknown.
    """
    ads = [ad for pool_ads in configuration.ads_by_pool.values() for ad in pool_ads]
    # An L2Advertisement without `interfaces` selects all of them.
    is_limited = not has_routers and all(ad.interfaces for ad in ads)
    return TrafficScope(
        frozenset(name for ad in ads for name in ad.interfaces) if is_limited else None,
        frozenset() if node is None else node.drained,
        is_waiting_for_bgp=is_limited and has_routers is None,
    )
