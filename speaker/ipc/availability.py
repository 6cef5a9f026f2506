"""Decides whether a node can serve an address.

Each speaker tests its own node, and publishes the results by gossip.  `Availability.judge` turns them into
one value for each node and network.  The election, the shares, BGP and the command `crier` all read it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from speaker.ipc.messages import MemberStatus

ALL_BUT: Final = (1 << 32) - 1
"""Among the values of `Vip.restriction` for which no interface of a node works, this number means: all values
but those in the list.  So the list is short if an interface with many VLANs fails."""


class Serving(Enum):
    """Says whether a node can serve the addresses of one network.  The values are the reasons, for people."""

    YES = ""
    UNCONFIRMED = "its kube-proxy is not known to work, but that of another node is"
    """It starts or restarts.  Its rules may be there, so the node keeps what it has, but gets nothing new."""
    NO_SPEAKER = "its speaker is not reachable"
    INTERFACE_DOWN = "none of its interfaces for the address works"
    INTERFACE_MISSING = "it has none of the interfaces that the L2Advertisement names"
    CUT_OFF = "it is cut off from the LAN of the address"
    UNHEARD = "other nodes do not hear its answers for the address"
    NO_KUBE_PROXY = "its kube-proxy does not work, but that of another node does"

    @property
    def verdict(self) -> bool | None:
        """True if the node can serve, False if it cannot, and None if that is not known yet."""
        return None if self is Serving.UNCONFIRMED else self is Serving.YES


@dataclass(frozen=True, slots=True)
class Availability:
    """The nodes that can answer for VIPs at the moment.  A network is a value of `Vip.restriction`."""

    reachable: AbstractSet[str] | None = None
    """Nodes whose speaker is reachable.  If None, gossip is disabled, and every candidate counts as
    reachable."""
    unable: Mapping[str, AbstractSet[int]] = field(default_factory=dict)
    """For each node with failed interfaces, the networks for which no interface works.  See `ALL_BUT`."""
    away: AbstractSet[str] = frozenset()
    """Nodes whose speaker is away: it does not run, but the node works and keeps its VIPs."""
    without_kube_proxy: AbstractSet[str] = frozenset()
    """Nodes whose kube-proxy is not known to work, although that of another node is."""
    unheard: AbstractSet[tuple[str, int]] = frozenset()
    """Pairs of a node and a network in which other speakers get no answers from this node."""
    stopping: str = ""
    """A speaker that is reachable, but must not answer because it is about to stop."""
    kube_proxy_failed: AbstractSet[str] = frozenset()
    """Those of `without_kube_proxy` for which this is no short interruption."""
    cut_off: AbstractSet[tuple[str, int]] = frozenset()
    """Those of `unheard` in which the node does not hear the others either."""
    missing: AbstractSet[tuple[str, int]] = frozenset()
    """Pairs of a node and a network whose L2Advertisements name only interfaces that the node never had."""

    @property
    def working(self) -> AbstractSet[str]:
        """The nodes that gossip knows to work, with or without their speaker."""
        return (self.reachable or frozenset()) | self.away

    # ------------------------------------------------------------------------------ can a node serve?

    def judge(self, node: str, restriction: int | None = None) -> Serving:
        """Return whether a node can serve the addresses of a network.

        `restriction` None: packets come by a route or from another node, so the LAN does not matter.
        """
        if node not in self.away and not self.is_reachable(node):
            return Serving.NO_SPEAKER
        if restriction is not None and not self.has_interface(node, restriction):
            return Serving.INTERFACE_DOWN
        if restriction is not None and (fault := self._find_lan_fault(node, restriction)):
            return fault
        if node in self.kube_proxy_failed:
            return Serving.NO_KUBE_PROXY
        return Serving.UNCONFIRMED if node in self.without_kube_proxy else Serving.YES

    def _find_lan_fault(self, node: str, restriction: int) -> Serving | None:
        if (node, restriction) in self.missing:
            return Serving.INTERFACE_MISSING
        if (node, restriction) in self.cut_off:
            return Serving.CUT_OFF
        return Serving.UNHEARD if (node, restriction) in self.unheard else None

    def list_impaired(self) -> set[str]:
        """Return the nodes that have reported a fault.  All others that work can serve in each network."""
        in_networks = {node for node, _ in (*self.unheard, *self.missing)}
        return in_networks | self.unable.keys() | set(self.without_kube_proxy)

    def list_other_results(self, before: Availability) -> set[str]:
        """Return the nodes whose tests of kube-proxy or of the LAN had other results `before`."""
        pairs = (
            *(self.unheard ^ before.unheard),
            *(self.cut_off ^ before.cut_off),
            *(self.missing ^ before.missing),
        )
        return {
            *(node for node, _ in pairs),
            *(self.without_kube_proxy ^ before.without_kube_proxy),
            *(self.kube_proxy_failed ^ before.kube_proxy_failed),
        }

    # ------------------------------------------------------------------------------ does a node work?

    def can_respond(self, node: str, restriction: int) -> bool:
        """Return whether the node's speaker runs, and no interface has failed for this `Vip.restriction`."""
        return self.is_reachable(node) and node != self.stopping and self.has_interface(node, restriction)

    def works(self, node: str, restriction: int) -> bool:
        """Return whether a node can get the packets for a VIP, with or without its speaker."""
        if node in self.away:
            return self.has_interface(node, restriction)
        return self.can_respond(node, restriction)

    def is_reachable(self, node: str) -> bool:
        return self.reachable is None or node in self.reachable

    def has_interface(self, node: str, restriction: int) -> bool:
        """Return False if the node reports that its interfaces for this `Vip.restriction` have failed."""
        unable = self.unable.get(node)
        return unable is None or (restriction in unable) is (ALL_BUT in unable)

    @classmethod
    def of(cls, members: Iterable[MemberStatus]) -> Availability:
        """Create an `Availability` from the gossip members that the data plane reports."""
        available = [member for member in members if member.reachable or member.away]

        def select(applies: Callable[[MemberStatus], bool]) -> frozenset[str]:
            return frozenset(member.name for member in filter(applies, available))

        return cls(
            reachable=select(lambda member: member.reachable),
            unable={member.name: frozenset(member.unable) for member in available if member.unable},
            away=select(lambda member: member.away),
            without_kube_proxy=select(lambda member: member.lacks_kube_proxy),
            kube_proxy_failed=select(lambda member: member.kube_proxy_failed),
            unheard=pair_up((member.name, member.unheard) for member in available),
            cut_off=pair_up((member.name, member.cut_off) for member in available),
            missing=pair_up((member.name, member.missing) for member in available),
        )


def pair_up(networks: Iterable[tuple[str, Iterable[int]]]) -> frozenset[tuple[str, int]]:
    """Return each node with each of its networks."""
    return frozenset((node, restriction) for node, restrictions in networks for restriction in restrictions)
