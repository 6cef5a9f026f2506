"""Claims the blocks of SNAT source ports that this node may use with one VIP.  Does no I/O.

All nodes SNAT to the same VIP, and a reply is forwarded to a node by its destination port.  So each block of
256 ports must belong to one node.  Each node lists its blocks, its *claim*, in its Kubernetes Lease.  There
is no coordinator: the API server puts all updates of Leases into one order, and each watch delivers them so.

1. The node lists free blocks as `requested` in its own Lease.
2. It waits until its watch delivers that update.  By then it has seen every earlier request.
3. It moves the blocks that no other node has listed to `held`, and starts again if it needs more.

For example, node-1 and node-2 both request block 160, the ports 40960 to 41215, and node-1's update is first.
node-1 sees its own update without a rival, and holds the block.  node-2 sees node-1's update before its own,
and requests another block.  Each request has a *serial* above all that the node has seen.  That decides if
two nodes hold one block anyway, because one took the other for dead: the higher serial wins.

How many blocks a node wants depends on the other nodes:

- While only one node has pods of the Service, it holds `CATCH_ALL`, which stands for all unclaimed blocks.
  Then SNAT can preserve the pods' source ports.  When a second node appears, the first looks up in conntrack
  which blocks have flows, claims these by number, and releases `CATCH_ALL`.
- With several nodes, half of the blocks are split evenly, and the other half goes to nodes on demand.  A
  block cannot be released while it has a flow.  So a node packs new flows into a few blocks, and keeps the
  remainder as a *reserve* for bursts, which is usually idle and can be released at once.

A set of blocks (`Blocks`) is a bitmask: bit n is block n, and bit 256 is `CATCH_ALL`.

A port serves one flow to each destination, and SNAT begins to fail when three quarters of a node's ports are
taken.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import reduce
from itertools import chain, islice
from operator import or_
from typing import Final, NamedTuple

from crier.kube.model.egress_ports import CATCH_ALL, MAX_SERIAL, PORTS_IN_BLOCK, Blocks, Claim, list_blocks
from speaker.features.egress.propagation import NewBlocks


def block_mask(first_port: int, end_port: int) -> Blocks:
    """Return the bitmask of the blocks from `first_port` up to, but not including, `end_port`."""
    return (1 << end_port // PORTS_IN_BLOCK) - (1 << first_port // PORTS_IN_BLOCK)


UNPRIVILEGED: Final = block_mask(1024, 65536)
"""SNAT never assigns a privileged port, because servers trust those.  It may preserve one."""
BOOTSTRAP_BLOCKS: Final = block_mask(63488, 65536)
"""The holder of `CATCH_ALL` leaves these blocks unused, so a second node can start without waiting."""
EPHEMERAL: Final = block_mask(32768, 61184)
"""Linux's default `ip_local_port_range`, in which the holder of `CATCH_ALL` probably has flows."""
BASE_BLOCK_COUNT: Final = 8
"""The number of blocks that a node with few flows uses outside of bursts."""
FREE_AFTER_RESERVE, FREE_AFTER_GROWTH = 96, 16
"""The blocks that must stay free for future nodes when this node claims a reserve, and when it claims more
than its share.
"""
PORTS_PER_FLOW: Final = 4
"""The headroom of a claim.  The kernel tries only some ports, so SNAT fails before all are in use."""
FORECAST_SCANS: Final = 2
"""The number of flows is extrapolated linearly over this many conntrack scans."""
CATCH_ALL_RELEASE_TIMEOUT: Final = 3.0
"""Seconds to wait for another node to release `CATCH_ALL`.  Its speaker may be down."""


class _PeerClaims(NamedTuple):
    live: int
    """The number of other nodes with a claim that are not dead."""
    taken: Blocks
    """The blocks that these nodes hold or have requested."""
    newer: Blocks
    """The blocks that are held under a higher serial than this node's.  Their holders win a conflict."""
    of_dead_nodes: Blocks


def _union(blocks: Iterable[Blocks]) -> Blocks:
    return reduce(or_, blocks, 0)


def _take(blocks: Blocks, count: int, first: int = 0) -> Blocks:
    """Return up to `count` of these blocks, starting at block number `first` and wrapping around."""
    before_first = (1 << first) - 1
    numbers = chain(list_blocks(blocks & ~before_first), list_blocks(blocks & before_first))
    return _union(1 << each for each in islice(numbers, count))


class PortBlockClaimer:
    """Decides which blocks to request, use and release.  The caller publishes `claim` after `update`."""

    def __init__(self, node: str, claim: Claim, rng: random.Random) -> None:
        """Start from `claim`, which the previous speaker on this node has left in the Lease."""
        self._node, self._rng = node, rng
        self.claim = claim
        self.blocks_for_new_flows: Blocks = 0 if claim.held & CATCH_ALL else claim.held & UNPRIVILEGED
        """Either some of the held blocks, or `CATCH_ALL`."""
        self.reserve: Blocks = 0
        """The part of `blocks_for_new_flows` that only bursts use."""
        self.used_ports = 0
        """The number of source ports with flows in the last scan."""
        self._flows_before: int | None = None
        """The flows to the busiest destination in the last scan."""
        self._demand = 0
        """The number of blocks that the flows need."""
        self._unpropagated = NewBlocks()
        """The held blocks that some other node may not know yet, so that it would forward their replies
        wrongly: for half a second, and further while a speaker that has missed the claim restarts."""
        self._may_have_flows: Blocks = claim.held
        """The blocks that must not be released: they had flows in the last scan, or were used since."""
        self._used_since_scan: Blocks = 0
        """All blocks that new flows could get since the last scan began, which that scan may have missed."""
        self._catch_all_seen_at = math.inf
        """Since when another node has claimed `CATCH_ALL`; infinity if none does."""

    # ------------------------------------------------------------------------------------------------ flows

    def begin_scan(self) -> None:
        """Mark the start of a conntrack scan.  The rules must already match `blocks_for_new_flows`."""
        self._used_since_scan = self.blocks_for_new_flows

    def end_scan(self, ports: AbstractSet[int], most_to_one_destination: int = 0) -> None:
        """Update the demand from the ports in use.  Only flows to one destination compete for ports."""
        flows = most_to_one_destination
        growth = 0 if self._flows_before is None else max(0, flows - self._flows_before)
        self._flows_before = flows
        demand = math.ceil(PORTS_PER_FLOW * (flows + FORECAST_SCANS * growth) / PORTS_IN_BLOCK)
        if not 0.5 * self._demand < demand < 1.25 * self._demand:  # each change costs a write of the Lease
            self._demand = demand
        self.used_ports = len(ports)
        with_flows = _union(1 << block for block in {port // PORTS_IN_BLOCK for port in ports})
        self._may_have_flows = with_flows | self._used_since_scan

    @property
    def needs_scan(self) -> bool:
        """True if a block was retired since the last scan began.  Only a scan can show that it is idle."""
        return bool(self._used_since_scan & ~self.blocks_for_new_flows)

    # --------------------------------------------------------------------------------------------- decisions

    def next_deadline(self, now: float) -> float:
        deadlines = self._catch_all_seen_at + CATCH_ALL_RELEASE_TIMEOUT, self._unpropagated.next_deadline(now)
        return min((each for each in deadlines if each > now), default=math.inf)

    def update(
        self,
        published: Mapping[str, Claim],
        dead: AbstractSet[str],
        now: float,
        *,
        has_pods: bool,
        restarting: AbstractSet[str] = frozenset(),
    ) -> None:
        """Update this node's claim and the blocks for its new flows.

        `published`: the claims in the API, by node.  `dead`: the nodes whose claims are void.  `restarting`:
        the nodes that cannot learn of a new claim now.
        """
        peers = self._summarize_peers(published, dead)
        self._catch_all_seen_at = min(self._catch_all_seen_at, now) if peers.taken & CATCH_ALL else math.inf
        self._resolve_request(published.get(self._node), peers, now)
        self._unpropagated.update(restarting, now)
        if not has_pods:
            self._use(0)
            missing = self._release_idle(peers)
        elif peers.live:
            # Claim no reserve while a holder of `CATCH_ALL` may have flows in any block, or peers restart: if
            # this speaker restarted too, the next one could not tell which blocks those peers know.
            may_add_reserve = not restarting and not peers.taken & CATCH_ALL
            missing = self._plan_shared(peers, self._count_wanted(peers, may_add_reserve), now)
            missing |= self._release_idle(peers)
        else:
            missing = self._plan_alone(peers)
        if missing and not self.claim.requested:
            newest = max((each.serial for each in published.values()), default=0)
            serial = min(max(newest, self.claim.serial) + 1, MAX_SERIAL)
            self.claim = Claim(serial, self.claim.held, missing)

    def _summarize_peers(self, published: Mapping[str, Claim], dead: AbstractSet[str]) -> _PeerClaims:
        peers = {node: each for node, each in published.items() if node != self._node}
        live = {node: each for node, each in peers.items() if node not in dead}
        own_rank = self.claim.serial, self._node
        return _PeerClaims(
            live=len(live),
            taken=_union(each.held | each.requested for each in live.values()),
            newer=_union(each.held for node, each in peers.items() if (each.serial, node) > own_rank),
            of_dead_nodes=_union(each.held | each.requested for node, each in peers.items() if node in dead),
        )

    def _resolve_request(self, own: Claim | None, peers: _PeerClaims, now: float) -> None:
        """Complete the pending request once the watch has delivered it (step 3).

        Also drop the blocks that other nodes have claimed while they took this node for dead.
        """
        serial, held, requested = self.claim
        if requested and own is not None and (own.serial, own.requested) == (serial, requested):
            if self.blocks_for_new_flows & UNPRIVILEGED:  # only a node with other blocks can afford to wait
                self._unpropagated.add(requested, now)
            granted = requested & ~peers.taken
            held, requested = held | granted, 0
        self.claim = Claim(serial, held & ~peers.newer, requested)

    def _use(self, blocks: Blocks, reserve: Blocks = 0) -> None:
        self.blocks_for_new_flows, self.reserve = blocks, reserve
        self._used_since_scan |= blocks
        self._may_have_flows |= blocks

    def _plan_alone(self, peers: _PeerClaims) -> Blocks:
        """Choose the ports as the only node with pods.  Return the blocks to request."""
        # Claim the blocks of dead nodes explicitly, or their replies would still be forwarded there.
        missing = (CATCH_ALL | peers.of_dead_nodes) & ~self.claim.held
        in_use = self.blocks_for_new_flows & self.claim.held
        # Stay with the present blocks until this node holds `CATCH_ALL`, and the other nodes know that.
        must_wait = missing or (in_use and self._unpropagated.blocks & CATCH_ALL)
        self._use(in_use if must_wait else CATCH_ALL)
        return missing

    def _plan_shared(self, peers: _PeerClaims, count: int, now: float) -> Blocks:
        """Choose `count` blocks while other nodes have pods too.  Return the blocks to request."""
        held = self.claim.held & UNPRIVILEGED
        in_use = self.blocks_for_new_flows & held
        chosen = _take(in_use, count)
        chosen |= _take(held & ~chosen, count - chosen.bit_count())
        self._may_have_flows |= chosen
        # Prefer the blocks that all nodes know.  If there are none, new blocks are better than no ports.
        ready = (chosen & ~self._unpropagated.blocks) or chosen
        steady = max(BASE_BLOCK_COUNT, self._demand)
        # If the node has over twice the blocks that it needs, the surplus is the reserve.
        reserve = ready & ~_take(ready, steady) if ready.bit_count() > 2 * steady else 0
        self._use(ready or (self.claim.held & CATCH_ALL), reserve)
        return self._choose_free(count - chosen.bit_count(), peers, now)

    def _count_wanted(self, peers: _PeerClaims, may_add_reserve: bool) -> int:
        """Return the number of blocks for new flows.

        With three nodes, each wants a fair share of 42 of the 252 blocks, and more only if its flows need
        them.  A node stops taking blocks well before it must return some, so that claims do not oscillate.
        """
        held = (self.claim.held & UNPRIVILEGED).bit_count()
        available = (UNPRIVILEGED & ~peers.taken).bit_count()  # the free blocks, and this node's
        fair_share = max(1, UNPRIVILEGED.bit_count() // (2 * (peers.live + 1)))
        for_start = min(BASE_BLOCK_COUNT, max(1, available // 4))
        with_reserve = available - FREE_AFTER_RESERVE if may_add_reserve else 0
        within_fair_share = min(fair_share, max(for_start, held, with_reserve, self._demand))
        may_grow_to, must_shrink_to = available - FREE_AFTER_GROWTH, available - BASE_BLOCK_COUNT
        maximum = min(max(held, may_grow_to), must_shrink_to)
        return max(within_fair_share, min(self._demand, maximum))

    def _choose_free(self, count: int, peers: _PeerClaims, now: float) -> Blocks:
        """Return up to `count` blocks to request, from a random start, so that nodes rarely collide."""
        free = UNPRIVILEGED & ~peers.taken & ~self.claim.held
        if peers.taken & CATCH_ALL:
            # The holder of `CATCH_ALL` may have flows in any block but the bootstrap blocks.  If it does not
            # release `CATCH_ALL` in time, avoid at least the ports where its flows are most likely.
            is_overdue = now >= self._catch_all_seen_at + CATCH_ALL_RELEASE_TIMEOUT
            free &= ~EPHEMERAL if is_overdue else BOOTSTRAP_BLOCKS
        # Take the blocks of dead nodes only if no others are free.
        free = (free & ~peers.of_dead_nodes) or free
        if not count or not free:
            return 0
        return _take(free, count, self._rng.choice(list(list_blocks(free))))

    def _find_unclaimed(self, peers: _PeerClaims) -> Blocks:
        """Return the blocks with flows that only `CATCH_ALL` covers."""
        # `_may_have_flows` has `CATCH_ALL` until a whole scan has run since new flows could get any port.
        if not self.claim.held & CATCH_ALL or self._may_have_flows & CATCH_ALL:
            return 0
        return self._may_have_flows & ~(self.claim.held | peers.taken)

    def _release_idle(self, peers: _PeerClaims) -> Blocks:
        """Release the blocks without flows.  Return those to request before `CATCH_ALL` can go, too."""
        unclaimed = self._find_unclaimed(peers)
        kept = self._may_have_flows | (CATCH_ALL if unclaimed else 0)
        self.claim = self.claim._replace(held=self.claim.held & kept)
        return unclaimed
