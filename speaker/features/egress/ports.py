"""Gets this node blocks of source ports that no other node uses, for one address.

There is no arbiter.  A speaker *asks* for free blocks in its own Lease.  The API server shows all speakers
the changes of the Leases in one order.  So when its watch returns its question, it has seen all earlier ones.
It then *holds* the blocks that no other node has named, and asks again if they are too few.

A node holds the blocks that it gives to new flows, and those in which it still has flows.  A node that is
alone holds the `REST` instead, so that its pods keep their source ports.  When a second node comes, the first
one asks for the blocks of its flows, and then gives the `REST` up.

Among several nodes, half of all blocks are divided evenly, and the rest goes to nodes in need.  A block
with a long flow cannot change its node.  So most of a node's *share* is a *reserve* that only bursts use, and
that it can usually give up at once when more nodes come.

New flows stay in the blocks that a node already has until all nodes know its new ones (`propagation.py`).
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

from crier.kube.model.egress_ports import MAX_SERIAL, PORTS_IN_BLOCK, REST, Blocks, Claim, list_blocks
from speaker.features.egress.propagation import NewBlocks


def between(first_port: int, end_port: int) -> Blocks:
    return (1 << end_port // PORTS_IN_BLOCK) - (1 << first_port // PORTS_IN_BLOCK)


USABLE: Final = between(1024, 65536)
"""Servers trust the lower ports, so only a flow that has one already may keep it."""
FOR_NEWCOMERS: Final = between(63488, 65536)
"""The holder of the `REST` never uses these, so a second node need not wait for it."""
EPHEMERAL: Final = between(32768, 61184)
"""Linux takes source ports from here, so the holder of the `REST` probably has flows in them."""
FIRST_COUNT: Final = 8
"""The number of blocks that a node with few flows uses outside of bursts."""
FREE_AFTER_RESERVE, FREE_AFTER_GROWTH = 96, 16
"""A node leaves so many blocks to nodes that come later: when it takes a reserve, or more than its share."""
PORTS_PER_FLOW: Final = 4
"""The headroom that a node asks for.  The kernel tries only some ports, so it fails before all are in use."""
COUNTS_AHEAD: Final = 2
"""A node expects its flows to grow for so many more counts as they have since the last one."""
REST_TIME: Final = 3.0
"""Seconds for which a node waits until another one gives the `REST` up.  That one's speaker may be away."""


class _Others(NamedTuple):
    """The claims of the other nodes."""

    living: int
    taken: Blocks
    newer: Blocks
    """The blocks that they have got later than this node has got its own."""
    of_dead_nodes: Blocks


def _join(blocks: Iterable[Blocks]) -> Blocks:
    return reduce(or_, blocks, 0)


def _take(blocks: Blocks, count: int, first: int = 0) -> Blocks:
    """Return at most so many of the blocks, from the one with the number `first` on."""
    later = blocks >> first << first
    numbers = chain(list_blocks(later), list_blocks(blocks ^ later))
    return _join(1 << each for each in islice(numbers, count))


class OwnPorts:
    """Claims blocks of source ports for one address, and chooses the blocks for this node's new flows."""

    def __init__(self, node: str, claim: Claim, rng: random.Random) -> None:
        """`claim`: what an earlier speaker of this node has published."""
        self._node, self._rng = node, rng
        self.claim = claim
        self.for_new_flows: Blocks = 0 if claim.held & REST else claim.held & USABLE
        """Either some of the held blocks, or `REST`."""
        self.reserve: Blocks = 0
        """The part of `for_new_flows` that only bursts use."""
        self.used_ports = 0
        self._flows_before: int | None = None
        self._demand = 0
        """The number of blocks that the flows need."""
        self._new = NewBlocks()
        self._may_have_flows: Blocks = claim.held
        self._used_since_count: Blocks = 0
        self._rest_seen_at = math.inf

    # ------------------------------------------------------------------------------------------------ flows

    def begin_count(self) -> None:
        """Note that a count of the flows begins.  By now, the kernel must use only `for_new_flows`."""
        self._used_since_count = self.for_new_flows

    def end_count(self, ports: AbstractSet[int], most_to_one_destination: int = 0) -> None:
        """Apply the ports that the count has found.  Only flows to the same destination compete for them."""
        flows, before = most_to_one_destination, self._flows_before
        growth, self._flows_before = 0 if before is None else max(0, flows - before), flows
        demand = math.ceil(PORTS_PER_FLOW * (flows + COUNTS_AHEAD * growth) / PORTS_IN_BLOCK)
        if not 0.5 * self._demand < demand < 1.25 * self._demand:  # each change costs a write of the Lease
            self._demand = demand
        self.used_ports = len(ports)
        with_flows = _join(1 << block for block in {port // PORTS_IN_BLOCK for port in ports})
        self._may_have_flows = with_flows | self._used_since_count

    @property
    def needs_count(self) -> bool:
        """True if another node may wait for a block that this one has used until a moment ago."""
        return bool(self._used_since_count & ~self.for_new_flows)

    # --------------------------------------------------------------------------------------------- decisions

    def next_deadline(self, now: float) -> float:
        deadlines = self._rest_seen_at + REST_TIME, self._new.next_deadline(now)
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
        others = self._read_others(published, dead)
        self._rest_seen_at = min(self._rest_seen_at, now) if others.taken & REST else math.inf
        self._settle(published.get(self._node), others, now)
        self._new.update(restarting, now)
        if not has_pods:
            self._use(0)
            missing = self._release(self._find_unnamed(others))
        elif others.living:
            # A reserve can wait.  The holder of the `REST` may have flows in any block, and if this node's
            # speaker restarts too, its successor cannot tell which blocks the restarting nodes know.
            may_add_reserve = not restarting and not others.taken & REST
            missing = self._use_blocks(others, self._count_wanted(others, may_add_reserve), now)
            missing |= self._release(self._find_unnamed(others))
        else:
            missing = self._use_rest(others)
        if missing and not self.claim.asked:
            newest = max((each.serial for each in published.values()), default=0)
            serial = min(max(newest, self.claim.serial) + 1, MAX_SERIAL)
            self.claim = Claim(serial, self.claim.held, missing)

    def _read_others(self, published: Mapping[str, Claim], dead: AbstractSet[str]) -> _Others:
        others = {node: each for node, each in published.items() if node != self._node}
        living = {node: each for node, each in others.items() if node not in dead}
        own_rank = self.claim.serial, self._node
        return _Others(
            len(living),
            _join(each.held | each.asked for each in living.values()),
            _join(each.held for node, each in others.items() if (each.serial, node) > own_rank),
            _join(each.held | each.asked for node, each in others.items() if node in dead),
        )

    def _settle(self, own: Claim | None, others: _Others, now: float) -> None:
        """Take the answer to the last question.  Drop what others have taken while this node seemed dead."""
        serial, held, asked = self.claim
        if asked and own is not None and (own.serial, own.asked) == (serial, asked):
            if self.for_new_flows & USABLE:  # otherwise, new ports are better than none
                self._new.add(asked, now)
            held, asked = held | asked & ~others.taken, 0
        self.claim = Claim(serial, held & ~others.newer, asked)

    def _use(self, blocks: Blocks, reserve: Blocks = 0) -> None:
        self.for_new_flows, self.reserve = blocks, reserve
        self._used_since_count |= blocks
        self._may_have_flows |= blocks

    def _use_rest(self, others: _Others) -> Blocks:
        """Choose the ports of a node that is alone.  Return the blocks to ask for."""
        # Answers for a block would go to the dead node that names it.
        missing = (REST | others.of_dead_nodes) & ~self.claim.held
        in_use = self.for_new_flows & self.claim.held
        must_wait = missing or (in_use and self._new.blocks & REST)
        self._use(in_use if must_wait else REST)
        return missing

    def _use_blocks(self, others: _Others, count: int, now: float) -> Blocks:
        """Choose `count` blocks for one node among several.  Return the blocks to ask for."""
        held = self.claim.held & USABLE
        in_use = self.for_new_flows & held
        chosen = _take(in_use, count)
        chosen |= _take(held & ~chosen, count - chosen.bit_count())
        self._may_have_flows |= chosen
        ready = chosen & ~self._new.blocks or chosen
        steady = max(FIRST_COUNT, self._demand)
        reserve = ready ^ _take(ready, steady) if ready.bit_count() > 2 * steady else 0
        self._use(ready or self.claim.held & REST, reserve)
        return self._choose_free(count - chosen.bit_count(), others, now)

    def _count_wanted(self, others: _Others, may_add_reserve: bool) -> int:
        """Return the number of blocks for new flows.

        A node stops taking blocks well before it must return some, so that claims do not oscillate.
        """
        held, available = (self.claim.held & USABLE).bit_count(), (USABLE & ~others.taken).bit_count()
        share = max(1, USABLE.bit_count() // (2 * (others.living + 1)))
        least = min(FIRST_COUNT, max(1, available // 4))
        with_reserve = available - FREE_AFTER_RESERVE if may_add_reserve else 0
        within_share = min(share, max(least, held, with_reserve, self._demand))
        most = min(max(held, available - FREE_AFTER_GROWTH), available - FIRST_COUNT)
        return max(within_share, min(self._demand, most))

    def _choose_free(self, count: int, others: _Others, now: float) -> Blocks:
        free = USABLE & ~others.taken & ~self.claim.held
        if others.taken & REST:
            free &= FOR_NEWCOMERS if now < self._rest_seen_at + REST_TIME else ~EPHEMERAL
        free = free & ~others.of_dead_nodes or free
        if not count or not free:
            return 0
        return _take(free, count, self._rng.choice(list(list_blocks(free))))

    def _find_unnamed(self, others: _Others) -> Blocks:
        """Return the blocks that flows have only by way of the `REST`, once a count has found them all."""
        if not self.claim.held & REST or self._may_have_flows & REST:
            return 0
        return self._may_have_flows & ~(self.claim.held | others.taken)

    def _release(self, unnamed: Blocks) -> Blocks:
        """Give up the blocks without flows.  Keep the `REST` for `unnamed` ones, and return those."""
        kept = self._may_have_flows | (REST if unnamed else 0)
        self.claim = self.claim._replace(held=self.claim.held & kept)
        return unnamed
