"""Orders the machines that may own each VIP, for the speaker without Kubernetes.  Does no I/O.

A machine is a *candidate* while its health check succeeds.  It then gossips a *rank* for the VIP, and the
candidate with the lowest rank owns the VIP.  A machine whose check begins to succeed takes the highest rank.
So a machine that returns, or whose service crashes again and again, never preempts the owner.

A common cause, such as an etcd without a leader, can make the checks of all machines fail for some seconds.
The VIP then stays with the machine whose check failed last.  For that, a machine whose check begins to fail
takes a rank of `FAILING` or more.  Such ranks count only while no reachable machine has a lower one.

    event                         rank of A   rank of B   owner
    A's check succeeds, then B's  1           2           A
    A's check fails               2**32 - 1   2           B
    A's check succeeds again      3           2           B
    A's check fails, then B's     2**32 - 1   2**32 - 2   B

A healthy machine without a working interface in the VIP's subnet takes a rank of `OFF_LAN` or more.  So it
gets the VIP only if no machine is in that subnet, as with a routed VIP, and preempts none when it is back.

If a majority is required, a machine that does not reach one is no candidate.  There is one exception: as long
as a machine has never seen a majority, it may be the first machine of a new cluster.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from speaker.ipc.connectivity import find_majority
from speaker.ipc.messages import Vip
from speaker.standalone.kernel import Address

OFF_LAN: Final = 1 << 30
"""The lowest rank of a healthy machine that has no working interface in the VIP's subnet."""
FAILING: Final = 1 << 31
"""The lowest rank of a machine whose check has succeeded earlier and fails now."""


@dataclass(frozen=True, slots=True)
class Machine:
    """Another machine, from gossip."""

    name: str
    ranks: Mapping[int, int] = field(default_factory=dict)
    """Its rank for each VIP, by `vip_id`."""
    reachable: bool = True


def machine_name(address: Address) -> str:
    """Return the gossip name of a peer: its address, with dashes in place of IPv6's colons.

    Reports list who replied for a VIP by speaker name or MAC address, and tell the two apart by the colon.
    """
    return str(address).replace(":", "-")


def vip_id(address: Address) -> int:
    """Return the number of a VIP in gossip metadata, and its network ID.  It is the same on all machines."""
    return zlib.crc32(address.packed)


def _is_in_tier(rank: int, first: int) -> bool:
    """Return whether a rank is that of a healthy machine on the VIP's LAN (`first` 0) or off it."""
    return first <= rank < first + OFF_LAN


def _rank_behind_passing(ranks: Iterable[int], first: int) -> int:
    """Return the rank of a machine whose check begins to succeed: behind all healthy machines of its tier."""
    return 1 + max((rank for rank in ranks if _is_in_tier(rank, first)), default=first)


def _rank_before_failing(ranks: Iterable[int]) -> int:
    """Return the rank of a machine whose check begins to fail: before all machines that failed earlier.

    So it keeps the VIP if all checks fail.  These ranks count down from `2 * FAILING`.
    """
    lowest = min((rank for rank in ranks if rank >= FAILING), default=2 * FAILING)
    return max(FAILING, lowest - 1)


class Election:
    """Ranks the machines for each VIP by their health checks, for the speaker without Kubernetes."""

    def __init__(
        self, me: str, peers: AbstractSet[str], vips: Sequence[Address], *, needs_majority: bool
    ) -> None:
        """Start without ranks.  `peers` names all machines that share the VIPs, including `me`."""
        self._me, self._peers, self._vips = me, peers, vips
        self._needs_majority = needs_majority
        self.had_majority = False
        """True if a majority of the peers, and not only this machine, has been reachable, now or earlier."""
        self.ranks: dict[int, int] = {}
        """This machine's ranks, by the number of the VIP."""
        self.reachable = 1
        """Number of reachable peers, this machine included."""

    @property
    def majority(self) -> int:
        """The smallest number of peers that is a majority."""
        return find_majority(len(self._peers))

    @property
    def needed_peers(self) -> int:
        """Number of reachable peers that this machine needs to own a VIP."""
        return self.majority if self._needs_majority and self.had_majority else 1

    @property
    def has_quorum(self) -> bool:
        return self.reachable >= self.needed_peers

    def update(
        self,
        passing: AbstractSet[Address],
        machines: Iterable[Machine],
        off_lan: AbstractSet[Address] = frozenset(),
    ) -> None:
        """Decide about this machine's ranks.

        `passing`: VIPs whose check succeeds here.  `machines`: all other gossip members.  `off_lan`: VIPs in
        whose subnets this machine has no working interface.
        """
        others = tuple(machines)
        self.reachable = 1 + sum(other.reachable and other.name in self._peers for other in others)
        self.had_majority = self.had_majority or self.reachable >= max(2, self.majority)
        for address in self._vips:
            number = vip_id(address)
            ranks = [other.ranks[number] for other in others if number in other.ranks]
            own, first = self.ranks.get(number, FAILING), OFF_LAN if address in off_lan else 0
            if not self.has_quorum:
                # With its old rank, it would take the VIP back from the majority when it returns.
                self.ranks.pop(number, None)
            elif address in passing and not _is_in_tier(own, first):
                self.ranks[number] = _rank_behind_passing(ranks, first)
            elif address not in passing and own < FAILING:
                self.ranks[number] = _rank_before_failing(ranks)

    def list_vips_with_candidates(
        self, machines: Iterable[Machine], interfaces: Mapping[Address, str]
    ) -> tuple[Vip, ...]:
        """Return the VIPs that have candidates.  `interfaces`: the interface that announces each here."""
        ranks = {other.name: other.ranks for other in machines if other.reachable} | {self._me: self.ranks}
        vips: list[Vip] = []
        for address in self._vips:
            number = vip_id(address)
            order = sorted((ranks[name][number], name) for name in ranks if number in ranks[name])
            if order and self.has_quorum:
                # If any machine is healthy, only the healthy ones are listed.  Otherwise the failing ones
                # are.
                has_healthy = order[0][0] < FAILING
                names = tuple(name for rank, name in order if (rank < FAILING) == has_healthy)
                # (): the VIP belongs to no Kubernetes Service.
                vips.append(Vip(str(address), (), names, (interfaces[address],), number))
        return tuple(vips)
