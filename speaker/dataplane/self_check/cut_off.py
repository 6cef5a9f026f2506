"""Decides whether this node is cut off from a LAN although its link and gossip work.  Does no I/O.

Its switch port may be in the wrong VLAN, while gossip uses another network.  The evidence comes from
*queries*: ARP requests or neighbor solicitations that speakers send for VIPs (`monitor.py`).  This node is
cut off if all of this holds:

1. Two of its queries in a row for another node's VIP get no reply.
2. A third speaker gets the owner's reply for that VIP, and no other.  So neither the owner nor the whole LAN
   has failed, and the network has learned where the VIP is.
3. This node gets no reply for the VIPs of some further nodes.
4. If this node owns a VIP on that LAN, a peer reports that the replies are missing, and no peer gets them.
   Otherwise the LAN may have split, with the clients on this node's side.

A node that is cut off gives up its VIPs on that LAN, which a network ID identifies.  It keeps sending
queries, and may own VIPs again when it gets replies.  Fewer than half of the speakers may give up their VIPs.
Forged replies can only move VIPs to other nodes that work.
"""

from __future__ import annotations

from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from itertools import chain, islice
from typing import Final

from msgspec import Struct

from crier.ops.hold_down import HoldDown
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.peers.metadata import MAX_FAULTY_NETWORKS
from speaker.dataplane.self_check.lost_replies import (
    MAX_PEERS_CONSULTED,
    SUSPICION_TIMEOUT,
    can_show_lan_fault,
    may_give_up,
)
from speaker.dataplane.self_check.monitor import VipMonitor

EVIDENCE_TIME: Final = 3.0
"""Seconds in which the replies for further VIPs, and the replies of other speakers, can arrive."""
RETRY_INTERVAL: Final = 5.0
"""Seconds between two tests of a node that is cut off."""
ADVICE: Final = (
    "this node gets no answers on the LAN of this VIP, but others do.  So they get its VIPs.  Check the VLAN"
    " of its port"
)


class _Suspicion(Struct):
    """The evidence so far that this node is cut off from one LAN."""

    since: float
    address: str
    """The VIP for which this node gets no reply."""
    own_vip: str | None
    """A VIP of this node on the same LAN."""
    comparison_vips: tuple[str, ...]
    """VIPs of other nodes on the same LAN."""
    lan_works: bool = False
    """True if another speaker gets a reply for `address`."""
    is_own_vip_unanswered: bool = False
    """True if another speaker gets no reply for `own_vip`."""


class _Retest(Struct):
    """When a node that is cut off has requested its last queries, and for which VIPs of other nodes."""

    at: float
    addresses: tuple[str, ...] = ()


class Change(Struct, frozen=True):
    """This node is cut off from the LAN of a VIP, or is back there."""

    network_id: int
    address: str
    is_cut_off: bool


class CutOffTest:
    """Decides for each network whether this node is cut off, from its own ARP requests and its peers'."""

    def __init__(self, ownership: Ownership, monitor: VipMonitor) -> None:
        self._ownership, self._monitor = ownership, monitor
        self._suspicions: dict[int, _Suspicion] = {}
        self._quiet_until: dict[int, float] = {}
        """For each network, the time before which no new suspicion begins.  A suspicion makes peers send
        queries, which can start suspicions there.  Without a pause, speakers would trigger each other
        forever.
        """
        self._retests: dict[int, _Retest] = {}
        """The networks from which this node is cut off, each with the running test for its return."""
        self._hold_downs: dict[int, HoldDown] = {}
        """`is_down` ends with one successful retest, or with several if the fault has returned soon."""
        self._requesters: dict[str, dict[str, float]] = {}
        """For each VIP, the speakers that want to know whether this node gets a reply, and since when."""

    @property
    def network_ids(self) -> tuple[int, ...]:
        """The networks from which this node is cut off.  Its gossip metadata publishes them."""
        return tuple(self._retests)

    # ----------------------------------------------------------------------------- evidence about this node

    def handle_missing_reply(
        self, address: str, speakers: AbstractSet[str], now: float
    ) -> dict[str, list[str]]:
        """Begin a suspicion after two unanswered queries in a row (condition 1).  Return the VIPs that peers
        must query, each with these peers: `address` for condition 2, and a VIP of this node for condition 4.

        `speakers`: the running speakers.
        """
        vip = self._ownership.vip_state(address)
        if vip is None or not can_show_lan_fault(vip):
            return {}
        network_id = vip.entry.network_id
        if network_id in self._retests or now < self._quiet_until.get(network_id, now):
            return {}
        if not self._ownership.peers.has_interface(self._ownership.me, network_id):
            return {}  # its VIPs have moved already, and retests would delay its return after a link flap
        self._quiet_until[network_id] = now + SUSPICION_TIMEOUT
        vip_by_owner = self._ownership.pick_vip_per_owner(network_id)
        own_vip = vip_by_owner.pop(self._ownership.me, None)
        self._suspicions[network_id] = _Suspicion(
            now, address, own_vip, self._query(vip_by_owner.values(), now)
        )
        others = speakers - {self._ownership.me}
        # Prefer the nodes that may own the VIP, because they should be on its LAN.
        ordered = dict.fromkeys(
            name for name in chain(vip.entry.candidates, sorted(others)) if name in others
        )
        consulted = list(islice(ordered, MAX_PEERS_CONSULTED))
        requests = {address: [name for name in consulted if name != vip.owner]}
        return requests if own_vip is None else requests | {own_vip: consulted}

    def _query(self, addresses: Iterable[str], now: float) -> tuple[str, ...]:
        """Request queries for the first few of these VIPs, and return those."""
        chosen = tuple(islice(addresses, MAX_PEERS_CONSULTED))
        for address in chosen:
            self._monitor.check_soon(address, now)
        return chosen

    def handle_peer_got_reply(self, address: str) -> None:
        """Handle the report of another speaker that it gets a reply for a VIP."""
        for network_id, suspicion in tuple(self._suspicions.items()):
            if address == suspicion.own_vip:
                del self._suspicions[network_id]
            elif address == suspicion.address:
                suspicion.lan_works = True

    def handle_peer_got_no_reply(self, address: str) -> None:
        """Handle the report of another speaker that it gets no reply for a VIP of this node."""
        for suspicion in self._suspicions.values():
            if address == suspicion.own_vip:
                suspicion.is_own_vip_unanswered = True

    def decide(
        self, speakers: AbstractSet[str], given_up_by_node: AbstractSet[tuple[str, int]], now: float
    ) -> list[Change]:
        """Update `network_ids`, and return the changes.

        `speakers`: the running speakers.  `given_up_by_node`: each node and network ID for which the node has
        already given up its VIPs.
        """
        retested = [self._test_again(network_id, now) for network_id in tuple(self._retests)]
        changes = [change for change in retested if change is not None]
        for network_id, suspicion in tuple(self._suspicions.items()):
            metadata_has_room = len(self._retests) < MAX_FAULTY_NETWORKS
            majority_remains = may_give_up(self._ownership.me, network_id, speakers, given_up_by_node)
            other_vip_replies = self._find_replying_vip(suspicion.comparison_vips, suspicion.since) != ""
            if other_vip_replies or now >= suspicion.since + SUSPICION_TIMEOUT:
                del self._suspicions[network_id]
            elif metadata_has_room and majority_remains and _is_proven(suspicion, now):
                del self._suspicions[network_id]
                self._retests[network_id] = _Retest(now)
                self._hold_downs.setdefault(network_id, HoldDown()).record_failure(now)
                changes.append(Change(network_id, suspicion.address, is_cut_off=True))
        return changes

    def _test_again(self, network_id: int, now: float) -> Change | None:
        """Evaluate the last queries on a LAN from which this node is cut off, and request the next ones."""
        test, hold_down = self._retests[network_id], self._hold_downs[network_id]
        if now < test.at + RETRY_INTERVAL:
            return None
        if replying_vip := self._find_replying_vip(test.addresses, test.at):
            hold_down.record_success(now)
        else:
            hold_down.record_failure(now)
        vip_by_owner = self._ownership.pick_vip_per_owner(network_id)
        # The fault ends when the retests have succeeded for long enough.  It also ends when the LAN has no
        # VIP left to query, because no retest could ever succeed.
        if not hold_down.is_down or not vip_by_owner:
            del self._retests[network_id]
            return Change(network_id, replying_vip, is_cut_off=False)
        vip_by_owner.pop(self._ownership.me, None)
        self._retests[network_id] = _Retest(now, self._query(vip_by_owner.values(), now))
        return None

    def _find_replying_vip(self, addresses: Iterable[str], since: float) -> str:
        """Return one of these VIPs for which another node has replied since this time, or ""."""
        for address in addresses:
            vip = self._ownership.vip_state(address)
            is_elsewhere = vip is not None and vip.owner != self._ownership.me
            if is_elsewhere and self._monitor.got_reply(address, since):
                return address
        return ""

    # ---------------------------------------------------------------------------- evidence for other nodes

    def handle_peer_request(self, address: str, speaker: str, now: float) -> None:
        """Note that another speaker wants to know whether this node gets a reply for a VIP."""
        self._requesters.setdefault(address, {})[speaker] = now

    def take_answered_requests(self, now: float) -> dict[str, list[str]]:
        """Return the VIPs for which this node has got the owner's reply, and the speakers that asked."""
        replies: dict[str, list[str]] = {}
        for address, requesters in tuple(self._requesters.items()):
            for speaker, since in tuple(requesters.items()):
                if self._monitor.is_confirmed(address, since) and not self._ownership.owns(address):
                    replies.setdefault(address, []).append(speaker)
                elif now < since + SUSPICION_TIMEOUT:
                    continue
                del requesters[speaker]
            if not requesters:
                del self._requesters[address]
        return replies


def _is_proven(suspicion: _Suspicion, now: float) -> bool:
    """Return whether conditions 2 and 4 hold, and the replies that would refute condition 3 have had time to
    arrive.
    """
    are_own_replies_lost = suspicion.own_vip is None or suspicion.is_own_vip_unanswered
    return suspicion.lan_works and are_own_replies_lost and now >= suspicion.since + EVIDENCE_TIME
