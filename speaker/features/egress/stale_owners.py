"""Takes a VIP from an owner that does not know this node's source ports for egress SNAT.  Does no I/O.

The VIP's owner forwards each reply by the *claims*, the blocks of ports in the nodes' Leases.  A node keeps
its VIPs while its speaker restarts, but then learns no claim.  It is *stale* for a VIP if this node has got
blocks of that VIP meanwhile, as for its first pod.  This speaker then sends the verdict `MUST_LEAVE`, and the
VIP moves to a node with a speaker.  Connection persistence keeps the open connections, so a needless move
costs little.  A node whose speaker is back keeps the VIP, because it reads the claims in a moment.

A starting speaker cannot tell who knows the blocks that it inherits.  It takes each node without a speaker
for stale, so a VIP also moves if the restarts of its owner and of a sending node overlap.

If the VIP cannot move, or BGP's graceful restart keeps the stale node's route, the new pod's connections fail
until that speaker is back.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from crier.election.ranking import rank_nodes
from crier.kube.model.addresses import Address
from crier.kube.model.egress_ports import Blocks
from speaker.controlplane.l2.plan import L2Plan
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import MemberStatus
from speaker.ipc.sorted_vips import find_entries
from speaker.ipc.verdicts import NodeVerdict, VerdictKind

DETECTION_TIME: Final = 1.5
"""Seconds in which gossip notices that a speaker has crashed.  One that is lost so soon after a claim may not
have read it."""
VERDICT_LIFETIME: Final = 5
"""Seconds for which a verdict counts.  It is repeated with each plan until the VIP has moved."""


class StaleNodes:
    """Tracks for each VIP the nodes that may have missed this node's blocks."""

    def __init__(self) -> None:
        self._of_addresses: dict[Address, AbstractSet[str]] = {}
        self._held: Mapping[Address, Blocks] | None = None
        self._watched_until: dict[Address, float] = {}
        """Until when a node that loses its speaker becomes stale."""

    def update(self, held: Mapping[Address, Blocks], without_speaker: AbstractSet[str], now: float) -> None:
        """Apply this node's blocks, and the nodes whose BPF maps do not follow the Leases now."""
        before, self._held = self._held, held
        self._watched_until = {each: until for each, until in self._watched_until.items() if now < until}
        if before is not None:
            grown = (address for address, blocks in held.items() if blocks & ~before.get(address, 0))
            self._watched_until |= dict.fromkeys(grown, now + DETECTION_TIME)
        self._of_addresses = {
            address: without_speaker
            if before is None or address in self._watched_until
            else without_speaker & self._of_addresses.get(address, frozenset())
            for address in held
        }

    def find_owners(self, dataplane: DataPlaneState) -> dict[Address, str]:
        """Return the owners that are stale for their VIPs."""
        if not any(self._of_addresses.values()):
            return {}
        without_speaker = {each.name for each in dataplane.member_statuses if _has_no_speaker(each)}
        return {
            address: status.owner
            for address, stale in self._of_addresses.items()
            for status in find_entries(dataplane.vip_statuses, str(address))
            if status.owner in stale and status.owner in without_speaker
        }


def _has_no_speaker(member: MemberStatus) -> bool:
    """Return False for a failed node, which loses its VIPs anyway, and for a speaker that has only fallen
    silent.  If a firewall blocks its gossip, it still reads the Leases, and would get no verdict.
    """
    has_ended = member.stopping or member.crashed or member.state == "left" or not member.address
    return member.away and has_ended


def list_verdicts(
    addresses: Sequence[Address], owner: str, plan: L2Plan, dataplane: DataPlaneState
) -> Iterator[NodeVerdict]:
    """Yield the verdicts that move a Service's VIPs together; none if no other node could forward replies."""
    texts = [str(each) for each in addresses]
    forwarding = {each.name for each in dataplane.member_statuses if each.keeps} - {owner}
    doubts, peers = dataplane.list_doubts(texts), dataplane.availability
    ranked = (
        each.name
        for vip in plan.find_vips(texts[0])
        for each in rank_nodes(vip.facts._replace(doubts=doubts), peers.list_facts(vip.network_id))
    )
    if successor := next(filter(forwarding.__contains__, ranked), ""):
        author = dataplane.hello.node
        for address in texts:
            yield NodeVerdict(address, owner, VerdictKind.MUST_LEAVE, author, VERDICT_LIFETIME, successor)
