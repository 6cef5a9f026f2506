"""Tracks when the other nodes know the source ports that this node has claimed for egress SNAT.

The node that receives a reply forwards it by the claims in the Leases, which only a running speaker reads.
While a speaker restarts, its node forwards by the old claims, so a reply to a newer port would be lost.
Speakers do not acknowledge claims, because that would cost each of them a write for each claim.

So a node prefers its older blocks meanwhile.  It may have none, and its next speaker cannot tell which are
older.  Therefore `stale_owners.py` also moves the VIP away from an owner that has missed a claim.

All nodes SNAT to the same VIP.  Each lists its own *blocks* of source ports, its *claim*, in its Lease.
`Blocks` is a bitmask with one bit for each block.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from crier.kube.model.egress_ports import Blocks
from speaker.ipc.messages import MemberStatus

PROPAGATION_TIME: Final = 0.5
"""Seconds that a running speaker gets to read a changed Lease and to update its BPF maps."""
STARTUP_TIMEOUT: Final = 180.0
"""Seconds that a restarted speaker gets to report its BPF program.  It may be unable to load one."""


class RestartingSpeakers:
    """Finds the nodes whose BPF maps do not follow the Leases now, because their speakers restart."""

    def __init__(self) -> None:
        self._deadlines: dict[str, float] = {}
        """For each such node, when its maps count as up to date again."""

    def update(self, members: Iterable[MemberStatus], now: float) -> AbstractSet[str]:
        """Apply the gossip members, and return the names of these nodes.  A failed node is not among them."""
        before, self._deadlines = self._deadlines, {}
        for member in members:
            # `away`: the node works, but its speaker is down.
            if member.away:
                self._deadlines[member.name] = math.inf
            elif member.reachable and before.get(member.name, now) > now:
                # The speaker is back.  `keeps`: it has reported that its BPF program works.
                remaining = PROPAGATION_TIME if member.keeps else STARTUP_TIMEOUT
                self._deadlines[member.name] = min(before[member.name], now + remaining)
        return self._deadlines.keys()


@dataclass(slots=True)
class _Grant:
    """Blocks that this node has got with one update of its Lease."""

    blocks: Blocks
    propagated_at: float
    """When all running speakers have read the claim."""
    missed_by: AbstractSet[str] = field(default_factory=frozenset)
    """The nodes whose speakers were restarting before that time, and still are."""


class NewBlocks:
    """The blocks that this node holds, but that some other node may not know yet."""

    def __init__(self) -> None:
        self._grants: list[_Grant] = []

    @property
    def blocks(self) -> Blocks:
        blocks = 0
        for grant in self._grants:
            blocks |= grant.blocks
        return blocks

    def add(self, blocks: Blocks, now: float) -> None:
        """Note that the Lease watch has just delivered this node's claim for these blocks."""
        self._grants.append(_Grant(blocks, now + PROPAGATION_TIME))

    def update(self, restarting: AbstractSet[str], now: float) -> None:
        """Forget the blocks that all nodes know.

        A speaker that stops later has read the claim, so a long rolling update delays no block for longer
        than the restarts that were under way.
        """
        for grant in self._grants:
            is_propagating = now < grant.propagated_at
            grant.missed_by = frozenset(restarting if is_propagating else grant.missed_by & restarting)
        self._grants = [grant for grant in self._grants if now < grant.propagated_at or grant.missed_by]

    def next_deadline(self, now: float) -> float:
        return min(
            (each.propagated_at for each in self._grants if each.propagated_at > now), default=math.inf
        )
