"""Says where packets for VIPs can reach this node, and which VIPs it must let go.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import NamedTuple

from crier.election.cluster_state import Configuration
from crier.kube.model.node import ALL_ADDRESSES, Node


class Duties(NamedTuple):
    """The interfaces on which the BPF program must run, and the VIPs from which this node is drained."""

    interfaces: frozenset[str] | None = None
    """The names and patterns in the L2Advertisements; None if packets can come on any interface."""
    drained: frozenset[str] = frozenset()
    """The VIPs whose unanswered UDP flows must leave this node, or `ALL_ADDRESSES`."""
    may_need_more: bool = False
    """True while it is unknown whether there is a BGP peer."""

    def choose_interfaces(self, names: Iterable[str]) -> frozenset[str] | None:
        """Return those of these interfaces on which packets for VIPs can come; None for all."""
        if (patterns := self.interfaces) is None:
            return None
        return frozenset(
            name for name in names if name in patterns or any(fnmatchcase(name, each) for each in patterns)
        )

    def is_drained_of(self, vip: str) -> bool:
        return vip in self.drained or ALL_ADDRESSES in self.drained


def find_duties(configuration: Configuration, node: Node | None, *, has_routers: bool | None) -> Duties:
    """`has_routers`: there is a BGP peer, which may send on any interface.  None: that is unknown."""
    ads = [ad for of_pool in configuration.attached.values() for ad in of_pool]
    is_limited = not has_routers and all(ad.interfaces for ad in ads)
    return Duties(
        frozenset(name for ad in ads for name in ad.interfaces) if is_limited else None,
        frozenset() if node is None else node.drained,
        may_need_more=is_limited and has_routers is None,
    )
