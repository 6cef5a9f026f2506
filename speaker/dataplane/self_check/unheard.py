"""Decides whether this node is *unheard*: its ARP replies do not arrive, so it must give up its VIPs.

Some Wi-Fi chips and filters drop ARP for all addresses but the node's own.  Only peers can notice that, when
they *query* a VIP by ARP (`monitor.py`), and the fault may also be the peer's.  So the owner decides, and
needs reports from two peers, the *witnesses*.

If the whole LAN has the fault, no move helps.  So another node's VIP must get replies meanwhile or, without
such a VIP, another node's own address (`control.py`).  Fewer than half of the speakers may give up their
VIPs.

Without a VIP, nothing tests the node's replies.  So the decision holds until the speaker ends, and no VIP
flaps.  The node still responds for a VIP until another node does.  This module does no I/O.

A *network ID* is a hash of the interfaces and subnets that a VIP uses, so it identifies the VIP's LAN.  Here,
"network" means the same.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from typing import Final

from msgspec import Struct, field

from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.state import VipState
from speaker.dataplane.peers.metadata import MAX_UNHEARD
from speaker.dataplane.self_check.monitor import VipMonitor

WITNESSES: Final = 2
MAX_PEERS_CONSULTED: Final = 4
"""Largest number of speakers that are asked to send queries, and of other nodes whose VIP is queried."""
SUSPICION_TIMEOUT: Final = 15.0
"""Seconds from the first report in which the evidence must be complete."""
ADVICE: Final = (
    "other speakers get no answers from this node, so others get its VIPs.  Let it answer for addresses that"
    " are not its own (Wi-Fi: ip link set wlan0 promisc on), and restart this speaker"
)


class _Suspicion(Struct):
    """The evidence so far that this node's replies for the VIP `address` get lost."""

    address: str
    since: float
    compared: tuple[str, ...]
    """VIPs of other nodes on the same LAN."""
    witnesses: set[str] = field(default_factory=set)


class UnheardOwner:
    """Collects the peers' reports that this node's ARP replies do not arrive, for each network."""

    def __init__(self, ownership: Ownership, monitor: VipMonitor) -> None:
        self._ownership, self._monitor = ownership, monitor
        self._suspicions: dict[int, _Suspicion] = {}
        self.network_ids: tuple[int, ...] = ()
        """The networks on which this node is unheard.  Its gossip metadata publishes them."""

    def handle_missing_reply_report(
        self, address: str, witness: str, speakers: AbstractSet[str], now: float
    ) -> list[str]:
        """Handle a report that a VIP of this node gets no reply.  Return who should send queries, too.

        `speakers`: the running speakers.
        """
        vip = self._ownership.vip(address)
        # Skip two kinds of VIPs.  `tiers`, the ranking of the nodes that may own the VIP, is empty while the
        # speakers elect owners as MetalLB does, by a hash alone; giving up would then move no VIP.
        # `in_subnet` is False if the nodes report no common subnet for the VIP; the witnesses may then be on
        # another LAN than this node and its clients.
        if vip is None or not (vip.entry.tiers and vip.entry.in_subnet):
            return []
        others = [name for name in vip.entry.candidates if name in speakers and name != self._ownership.me]
        network_id = vip.entry.network_id
        # Only a node that may own the VIP counts as a witness, because it should be on the VIP's LAN.
        if witness not in others or network_id in self.network_ids:
            return []
        suspicion = self._suspicions.get(network_id)
        if suspicion is not None and now < suspicion.since + SUSPICION_TIMEOUT:
            suspicion.witnesses.add(witness)
            return []
        suspicion = self._suspicions[network_id] = _Suspicion(
            address, now, self._list_similar(vip), {witness}
        )
        for each in suspicion.compared:
            self._monitor.check_soon(each, now)
        if not suspicion.compared:
            # No other node has a VIP to compare with, so query other nodes' own addresses.
            self._monitor.check_soon(address, now, with_control=True)
        return [name for name in others if name != witness][:MAX_PEERS_CONSULTED]

    def _list_similar(self, vip: VipState) -> tuple[str, ...]:
        """Return one VIP for each of some other nodes, with the same LAN and IP version."""
        found = self._ownership.pick_vip_per_owner(vip.entry.network_id, is_ipv6=":" in vip.address)
        found.pop(self._ownership.me, None)
        return tuple(found.values())[:MAX_PEERS_CONSULTED]

    def decide(self, speakers: AbstractSet[str], withdrawn: AbstractSet[tuple[str, int]], now: float) -> str:
        """Return the VIP because of which `network_ids` has grown; "" if it has not.

        `withdrawn`: each node and network ID for which the node has given up its VIPs.
        """
        for network_id, suspicion in tuple(self._suspicions.items()):
            # The gossip metadata has room for only `MAX_UNHEARD` networks.
            has_room = len(self.network_ids) < MAX_UNHEARD
            is_allowed = has_room and may_give_up(self._ownership.me, network_id, speakers, withdrawn)
            if now >= suspicion.since + SUSPICION_TIMEOUT:
                del self._suspicions[network_id]
            elif (
                is_allowed and len(suspicion.witnesses) >= WITNESSES and self._lan_carries_replies(suspicion)
            ):
                del self._suspicions[network_id]
                self.network_ids += (network_id,)
                return suspicion.address
        return ""

    def forget(self, network_id: int) -> None:
        """Undo the decision about a network, because another test has shown that the fault is gone."""
        self.network_ids = tuple(each for each in self.network_ids if each != network_id)

    def _lan_carries_replies(self, suspicion: _Suspicion) -> bool:
        if not suspicion.compared:
            return self._monitor.has_working_control(suspicion.address, suspicion.since)
        return any(self._monitor.got_reply(address, suspicion.since) for address in suspicion.compared)


def may_give_up(
    me: str, network_id: int, speakers: AbstractSet[str], withdrawn: AbstractSet[tuple[str, int]]
) -> bool:
    """Return whether most speakers still serve a network if `me` gives up its VIPs there.

    If half of the nodes seem faulty, the test is more likely wrong than the nodes are.
    """
    given_up = {name for name, network in withdrawn if network == network_id and name in speakers}
    return 2 * len(given_up | {me}) < len(speakers)
