"""Decides from the measurements after each third of the soak what grows without a bound."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from allocator.addresses.former import MAX_DELETED
from crier.kube import events, watch
from crier.kube.model import node_facts
from memberlist.driver import tcp
from speaker.dataplane.l2 import carrier
from speaker.dataplane.ownership import partitions, record
from speaker.dataplane.peers import neighbor_refresh
from speaker.dataplane.reports import loop_latency
from speaker.metrics import FailoverTimes

MEMORY: Final = "resident KiB"
HELD_CONNECTIONS: Final = "tasks in Listener._hold_open"
MAX_MEMORY_GROWTH: Final = 2048
"""KiB that a process must not gain in the last third."""
MIN_GROWTH: Final = 3
"""A size grows if it gains this much in each of the last two thirds.  Each has four new speakers."""

BOUNDS: Final[Mapping[str, int]] = {
    "Aggregator._recent": events.MAX_REMEMBERED,
    "RateLimit._left": events.MAX_LIMITED,
    "Mirror._deleted": watch.MAX_DELETED,
    "Mirror._versions": watch.MAX_DELETED + 10,  # and the objects that exist
    "CarrierMonitor._works_since": carrier.MAX_KNOWN,
    "UnknownVipRecords._records": record.MAX_RECORDS,
    "CarrierMonitor._reaches": carrier.MAX_KNOWN,
    "NodeHistory._changes": partitions.MAX_NODES,
    "FailoverTimes._unexplained": FailoverTimes.MAX_UNEXPLAINED,
    "NeighborRefresh._missed_while_alone": neighbor_refresh.MAX_REMEMBERED,
    "LoopLatency._recent": round(loop_latency.WINDOW / loop_latency.PERIOD) + 2,
    # A dead node stays in these for two hours and for a quarter of an hour.  Their own tests check that.
    "FlappingNodes._hold_downs": partitions.MAX_NODES,
    "SilenceLog._ongoing": partitions.MAX_NODES,
    # These hold recent work, so they rise and fall.  A leak would pass the limit.
    "Recorder.run.events": events.BATCH,
    "VipMonitor._histories": 1000,
    "VipMonitor._still_to_query": 1000,
    "FrameBudget._expiries": 1000,
    "GratuitousSchedule._paced": 5000,
    "GratuitousSchedule._urgent": 1000,
    "L2Plan.history": 1000,
    "Framer._buffer": 65536,
    "DhcpLeases.leases": 24,
    "DynamicState.leases": 24,
    # For ten minutes, the addresses of deleted Services and the former ones of both nodes stay reserved.
    "ReservationIndex._by_service": MAX_DELETED,
    "ReservationIndex._by_address": MAX_DELETED,
    "FormerAddresses._deleted": MAX_DELETED,
    "AddressRange._claims": MAX_DELETED,
    "AddressRange._sorted_claims": MAX_DELETED,
    "AddressRange._taken": MAX_DELETED,
    "ServiceTimers._heap": MAX_DELETED,
    "Trials._announced": MAX_DELETED,
    "NodeFacts.former": node_facts.MAX_ADDRESSES,
    "AddressRange.avoided": 2 * node_facts.MAX_ADDRESSES,
    "AvoidedAddresses.hosts": 2 * node_facts.MAX_ADDRESSES + 10,  # and the present ones
    # The gossip connections from a node without power end after twelve minutes, by TCP keepalives.
    HELD_CONNECTIONS: tcp.MAX_HELD_OPEN,
    "tasks in Listener._handle": tcp.MAX_INBOUND,
    "tasks in _wait_for_close": tcp.MAX_INBOUND,
    "tasks in receive": tcp.MAX_INBOUND,
}
"""The containers that may still be filling at the end of the soak, and their limits."""


def find_growth(
    first: Mapping[str, int], second: Mapping[str, int], third: Mapping[str, int]
) -> Iterator[str]:
    """Yield a line for each size that grows and has no known bound, or has passed its bound."""
    for name, end in sorted(third.items()):
        start, middle = first.get(name, 0), second.get(name, 0)
        if name == MEMORY:
            grows = end - middle >= MAX_MEMORY_GROWTH
        elif name in BOUNDS:
            grows = end > BOUNDS[name]
        else:
            grows = min(middle - start, end - middle) >= MIN_GROWTH
        if grows:
            yield f"{name}: {start}, {middle}, {end}"
