"""Decides whether this node's ARP replies for VIPs get lost, so that it must give up its VIPs.  Does no I/O.

Some Wi-Fi chips and filters drop ARP for all addresses but the node's own.  Only peers can notice that, when
they *query* a VIP with an ARP request.  For example, node-2 reports that it gets no reply for this node's VIP
192.0.2.10.  This node gives up its VIPs on that LAN if all of this holds:

1. A second peer reports the same.  Otherwise the fault may be node-2's.
2. This node gets a reply for another node's VIP or, if there is none, for another node's own address.
   Otherwise the whole LAN has the fault, and no move helps.
3. Its own query for 192.0.2.10 gets no reply.  Otherwise the network has another host in its ARP cache, and
   the peers' requests may never have arrived.
4. More than half of the speakers still serve the LAN afterwards.

A node without VIPs gets no queries, so only a new try can show that the fault is gone.  So the decision ends
when no peer has reported missing replies for `SUSPICION_TIMEOUT`, and after a relapse only after a hold-down.
The node still responds for a VIP until another node does.

A *network ID* is a hash of the interfaces and subnets that a VIP uses, so it identifies the VIP's LAN.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from typing import Final

from msgspec import Struct, field

from crier.ops.hold_down import HoldDown
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.state import VipState
from speaker.dataplane.peers.metadata import MAX_FAULTY_NETWORKS
from speaker.dataplane.self_check.monitor import VipMonitor

MIN_REPORTERS: Final = 2
"""Number of peers that must report missing replies."""
MAX_PEERS_CONSULTED: Final = 4
"""Largest number of speakers that are asked to send queries, and of other nodes whose VIP is queried."""
SUSPICION_TIMEOUT: Final = 15.0
"""Seconds from the first report in which the evidence must be complete."""
ADVICE: Final = (
    "other speakers get no answers from this node, so others get its VIPs.  Let it answer for addresses that"
    " are not its own (Wi-Fi: ip link set wlan0 promisc on)"
)


class _Suspicion(Struct):
    """The evidence so far that this node's replies for the VIP `address` get lost."""

    address: str
    since: float
    comparison_vips: tuple[str, ...]
    """VIPs of other nodes on the same LAN."""
    reporters: set[str] = field(default_factory=set)


class LostRepliesTest:
    """Collects the peers' reports that this node's ARP replies do not arrive, for each network."""

    def __init__(self, ownership: Ownership, monitor: VipMonitor) -> None:
        self._ownership, self._monitor = ownership, monitor
        self._suspicions: dict[int, _Suspicion] = {}
        self._hold_downs: dict[int, HoldDown] = {}

    @property
    def network_ids(self) -> tuple[int, ...]:
        """The networks on which this node's replies get lost.  Its gossip metadata publishes them."""
        return tuple(network_id for network_id, each in self._hold_downs.items() if each.is_down)

    def handle_missing_reply_report(
        self, address: str, reporter: str, speakers: AbstractSet[str], now: float
    ) -> list[str]:
        """Handle a report that a VIP of this node gets no reply.  Return who should send queries, too.

        `speakers`: the running speakers.
        """
        vip = self._ownership.vip_state(address)
        if vip is None or not can_show_lan_fault(vip):
            return []
        other_candidates = [
            name for name in vip.entry.candidates if name in speakers and name != self._ownership.me
        ]
        network_id = vip.entry.network_id
        # Only a node that may own the VIP counts as a reporter, because it should be on the VIP's LAN.
        if reporter not in other_candidates:
            return []
        if network_id in self.network_ids:
            self._hold_downs[network_id].record_failure(now)
            return []
        suspicion = self._suspicions.get(network_id)
        if suspicion is not None and now < suspicion.since + SUSPICION_TIMEOUT:
            suspicion.reporters.add(reporter)
            return []
        self._suspicions[network_id] = _Suspicion(address, now, self._query_other_nodes(vip, now), {reporter})
        return [name for name in other_candidates if name != reporter][:MAX_PEERS_CONSULTED]

    def _query_other_nodes(self, vip: VipState, now: float) -> tuple[str, ...]:
        """Test condition 2: query and return one VIP each of some other nodes on the same LAN."""
        vip_by_owner = self._ownership.pick_vip_per_owner(vip.entry.network_id, is_ipv6=":" in vip.address)
        vip_by_owner.pop(self._ownership.me, None)
        comparison_vips = tuple(vip_by_owner.values())[:MAX_PEERS_CONSULTED]
        for address in comparison_vips:
            self._monitor.check_soon(address, now)
        if not comparison_vips:  # the control experiment queries the nodes' own addresses instead
            self._monitor.check_soon(vip.address, now, with_control=True)
        return comparison_vips

    def decide(
        self, speakers: AbstractSet[str], given_up_by_node: AbstractSet[tuple[str, int]], now: float
    ) -> str:
        """Update `network_ids`.  Return the VIP that has shown a new fault, or "" if there is none.

        `given_up_by_node`: each node and network ID for which the node has given up its VIPs.
        """
        for hold_down in self._hold_downs.values():
            if now >= hold_down.failed_at + SUSPICION_TIMEOUT:
                hold_down.record_success(now)
        for network_id, suspicion in tuple(self._suspicions.items()):
            metadata_has_room = len(self.network_ids) < MAX_FAULTY_NETWORKS
            majority_remains = may_give_up(self._ownership.me, network_id, speakers, given_up_by_node)
            if now >= suspicion.since + SUSPICION_TIMEOUT:
                del self._suspicions[network_id]
            elif metadata_has_room and majority_remains and self._is_proven(suspicion):
                del self._suspicions[network_id]
                self._hold_downs.setdefault(network_id, HoldDown()).record_failure(now)
                return suspicion.address
        return ""

    def _is_proven(self, suspicion: _Suspicion) -> bool:
        """Return whether conditions 1 to 3 hold."""
        return (
            len(suspicion.reporters) >= MIN_REPORTERS
            and self._lan_carries_replies(suspicion)
            and self._monitor.is_confirmed(suspicion.address, suspicion.since)
        )

    def _lan_carries_replies(self, suspicion: _Suspicion) -> bool:
        """Return whether condition 2 holds: this node gets replies from other nodes."""
        if not suspicion.comparison_vips:
            return self._monitor.has_working_control(suspicion.address, suspicion.since)
        return any(self._monitor.got_reply(address, suspicion.since) for address in suspicion.comparison_vips)


def can_show_lan_fault(vip: VipState) -> bool:
    """Return whether missing replies for a VIP are a reason to test this node."""
    nodes_share_its_subnet = vip.entry.in_subnet
    uses_metallb_election = not vip.entry.tiers  # which would ignore the result
    return nodes_share_its_subnet and not uses_metallb_election


def may_give_up(
    me: str, network_id: int, speakers: AbstractSet[str], given_up_by_node: AbstractSet[tuple[str, int]]
) -> bool:
    """Return whether most speakers still serve a network if `me` gives up its VIPs there.

    If half of the nodes seem faulty, the test is more likely wrong than the nodes are.
    """
    given_up = {name for name, network in given_up_by_node if network == network_id and name in speakers}
    return 2 * len(given_up | {me}) < len(speakers)
