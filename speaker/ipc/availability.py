"""Decides whether a node can serve a VIP: does its speaker run, its interface work, its kube-proxy forward?

Each speaker tests its own node, and publishes the results by gossip.  `Availability.check_serving` turns them
into one value for each node and network.  The election, balancing, BGP and the command `crier` all read that
value.

A *network ID* (`Vip.network_id`) is a hash of a set of interfaces and subnets, such as one VLAN.  A node that
has lost this VLAN reports the ID, and is then skipped for all VIPs with the ID.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from crier.election.ranking import ClusterFacts, Doubt, Reason, find_worst
from speaker.ipc.messages import MemberStatus

ALL_BUT: Final = (1 << 32) - 1
"""In a node's list of failed network IDs, this number inverts the list: all networks have failed but the
listed ones.  So the list stays short if an interface with many VLANs fails.
"""


class Serving(Enum):
    """Says whether a node can serve the VIPs of one network.  The values are the reasons that users read."""

    YES = ""
    UNCONFIRMED = "its kube-proxy is not known to work, but that of another node is"
    """kube-proxy starts or restarts.  Its rules may be in place, so the node keeps its VIPs, but gets no new
    ones.
    """
    NO_SPEAKER = "its speaker is not reachable"
    INTERFACE_DOWN = "none of its interfaces for the address works"
    INTERFACE_MISSING = "it has none of the interfaces that the L2Advertisement names"
    CUT_OFF = "it is cut off from the LAN of the address"
    """ARP fails in both directions although the link is up, as when the switch port is in the wrong VLAN."""
    UNHEARD = "other nodes do not hear its answers for the address"
    """The node's ARP replies for VIPs do not reach its peers, as with some Wi-Fi chips and filters."""
    NO_KUBE_PROXY = "its kube-proxy does not work, but that of another node does"
    HUNG = "its speaker is silent, and it seems to hang or reboot"
    """Its pods may stand still, too.  It keeps only the Services that have no pod elsewhere."""

    @property
    def can_serve(self) -> bool | None:
        """True if the node can serve, False if it cannot, and None if that is not known yet."""
        return None if self is Serving.UNCONFIRMED else self is Serving.YES


@dataclass(frozen=True, slots=True)
class Availability:
    """A snapshot of the faults of all nodes, from which the candidates that can serve a VIP follow."""

    reachable: AbstractSet[str] | None = None
    """Nodes whose speaker is reachable.  If None, gossip is disabled, and every candidate counts as
    reachable."""
    unable: Mapping[str, AbstractSet[int]] = field(default_factory=dict)
    """For each node with failed interfaces, the network IDs for which no interface works.  See `ALL_BUT`."""
    away: AbstractSet[str] = frozenset()
    """Nodes that work and keep their VIPs, although their speaker is down."""
    without_kube_proxy: AbstractSet[str] = frozenset()
    """Nodes whose kube-proxy is not known to work, although that of another node is."""
    unheard: AbstractSet[tuple[str, int]] = frozenset()
    """Pairs of a node and a network ID in which the node's ARP replies do not reach its peers."""
    stopping: str = ""
    """A speaker that is reachable, but must not respond because it is about to stop."""
    kube_proxy_failed: AbstractSet[str] = frozenset()
    """The nodes in `without_kube_proxy` whose fault is no short interruption."""
    cut_off: AbstractSet[tuple[str, int]] = frozenset()
    """The pairs in `unheard` in which the peers' ARP replies do not reach the node either."""
    missing: AbstractSet[tuple[str, int]] = frozenset()
    """Pairs of a node and a network ID whose L2Advertisements name only interfaces that it never had."""
    hung: AbstractSet[str] = frozenset()
    """The away nodes whose speaker has vanished seconds ago without a word, or that seem to reboot."""
    flapping: AbstractSet[str] = frozenset()
    """The nodes that this speaker itself has seen fail again and again."""
    crashed: AbstractSet[str] = frozenset()
    """The away nodes whose speaker has ended without a word.  They keep each VIP that passes its tests."""
    doubts: tuple[Doubt, ...] = ()
    """What speaks against nodes that have passed their own checks: a cordon, a failing VIP, or flapping."""
    _worst_doubts: dict[int, Mapping[str, Doubt]] = field(default_factory=dict, init=False, compare=False)
    """The results of `find_doubts`."""

    @property
    def working_nodes(self) -> AbstractSet[str]:
        """The nodes that gossip knows to work, with or without their speaker."""
        return (self.reachable or frozenset()) | self.away

    # ------------------------------------------------------------------------------ can a node serve?

    def check_serving(self, node: str, network_id: int | None = None) -> Serving:
        """Return whether a node can serve the VIPs of a network.

        `network_id` None: the packets come by a route or from another node, so the LAN does not matter.
        """
        if node not in self.away and not self.is_reachable(node):
            return Serving.NO_SPEAKER
        if network_id is not None and not self.has_interface(node, network_id):
            return Serving.INTERFACE_DOWN
        if network_id is not None and (fault := self._find_lan_fault(node, network_id)):
            return fault
        if node in self.hung:
            return Serving.HUNG
        if node in self.kube_proxy_failed:
            return Serving.NO_KUBE_PROXY
        return Serving.UNCONFIRMED if node in self.without_kube_proxy else Serving.YES

    def can_take_over(self, node: str, network_id: int) -> bool:
        """Return whether the node's speaker runs, and the node has passed its own health checks."""
        return self.can_respond(node, network_id) and self.check_serving(node, network_id) is Serving.YES

    def list_facts(self, network_id: int) -> ClusterFacts:
        """Return the facts for a planned move, which goes only to a node that `can_take_over`."""
        return ClusterFacts(self.find_doubts(network_id), lambda node: self.can_take_over(node, network_id))

    def find_doubts(self, network_id: int) -> Mapping[str, Doubt]:
        """Return the worst doubt about each node in a network, for `crier.election.ranking`."""
        if network_id not in self._worst_doubts:
            in_networks = (node for node, _ in (*self.unheard, *self.cut_off, *self.missing))
            results = {
                node: self.check_serving(node, network_id).can_serve
                for node in {*in_networks, *self.without_kube_proxy, *self.hung}
            }
            failed = (
                Doubt(node, Reason.UNCONFIRMED if can_serve is None else Reason.UNHEALTHY)
                for node, can_serve in results.items()
                if not can_serve
            )
            self._worst_doubts[network_id] = find_worst((*self.doubts, *failed))
        return self._worst_doubts[network_id]

    def _find_lan_fault(self, node: str, network_id: int) -> Serving | None:
        if (node, network_id) in self.missing:
            return Serving.INTERFACE_MISSING
        if (node, network_id) in self.cut_off:
            return Serving.CUT_OFF
        return Serving.UNHEARD if (node, network_id) in self.unheard else None

    def list_impaired(self) -> set[str]:
        """Return the nodes that have a fault.  All others that work can serve in each network."""
        in_networks = {node for node, _ in (*self.unheard, *self.missing)}
        return in_networks | self.unable.keys() | {*self.without_kube_proxy, *self.hung}

    def list_newly_failed(self, before: Availability) -> set[str]:
        """Return the nodes that fail a test of kube-proxy or of the LAN which they did not in `before`."""
        pairs = (
            *(self.unheard - before.unheard),
            *(self.cut_off - before.cut_off),
            *(self.missing - before.missing),
        )
        return {
            *(node for node, _ in pairs),
            *(self.without_kube_proxy - before.without_kube_proxy),
            *(self.kube_proxy_failed - before.kube_proxy_failed),
        }

    # ------------------------------------------------------------------------------ does a node work?

    def can_respond(self, node: str, network_id: int) -> bool:
        """Return whether the node's speaker runs, and an interface of the node works for this network."""
        return self.is_reachable(node) and node != self.stopping and self.has_interface(node, network_id)

    def can_get_packets(self, node: str, network_id: int) -> bool:
        """Return whether a node can get the packets for a VIP, with or without its speaker."""
        if node in self.away:
            return self.has_interface(node, network_id)
        return self.can_respond(node, network_id)

    def is_reachable(self, node: str) -> bool:
        return self.reachable is None or node in self.reachable

    def has_interface(self, node: str, network_id: int) -> bool:
        """Return False if the node reports that its interfaces for this network have failed."""
        unable = self.unable.get(node)
        if unable is None:
            return True
        is_listed = network_id in unable
        return is_listed if ALL_BUT in unable else not is_listed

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
            hung=select(lambda member: member.hung),
            crashed=select(lambda member: member.crashed),
            doubts=tuple(Doubt(each.name, each.doubt, each.doubt_until) for each in available if each.doubt),
            flapping=select(lambda member: member.flapping),
            without_kube_proxy=select(lambda member: member.lacks_kube_proxy),
            kube_proxy_failed=select(lambda member: member.kube_proxy_failed),
            unheard=to_node_network_pairs((member.name, member.unheard) for member in available),
            cut_off=to_node_network_pairs((member.name, member.cut_off) for member in available),
            missing=to_node_network_pairs((member.name, member.missing) for member in available),
        )


def to_node_network_pairs(networks: Iterable[tuple[str, Iterable[int]]]) -> frozenset[tuple[str, int]]:
    """Return each node with each of its network IDs."""
    return frozenset((node, network_id) for node, network_ids in networks for network_id in network_ids)
