"""The garbage collection of connection persistence: deletes expired flows from the BPF program's tables.

The program tracks which node serves each flow to a VIP, so that connections survive a move of the VIP.  A
*sweep* is one pass over all flows.  The table `connections` has the TCP and SCTP flows, and another one those
of UDP.  Each starts small, and gets an overflow table once it is half full.
"""

from __future__ import annotations

from typing import Final

import trio

from crier.ops import logs
from crier.ops.pacing import sleep_until_tick
from speaker.features.persistence.kernel.flows import FlowTables
from speaker.features.persistence.kernel.program import PersistenceProgram

log = logs.get(__name__)

CHECK_INTERVAL: Final = 1.0
"""Seconds between two reads of the program's counter of new flows."""
SWEEP_INTERVAL: Final = 30.0
"""Seconds between two passes over all flows.  A million flows take 0.3 s."""


async def sweep_regularly(program: PersistenceProgram, tables: FlowTables) -> None:
    """Sweep the tables every `SWEEP_INTERVAL`, or earlier if new flows could fill a table that can grow."""
    while True:
        added = program.read_counters().added
        try:
            # `sweep` grows the table of UDP itself, and returns the number of connections that remain.
            connections = await trio.to_thread.run_sync(tables.sweep)
            if await trio.to_thread.run_sync(tables.connections.grow_if_half_full, connections):
                log.info("connection_table_grown", connections=connections, limit=tables.full_size)
        except OSError as problem:
            log.warning("flows_not_cleaned", error=problem)
        with trio.move_on_after(SWEEP_INTERVAL):
            await sleep_until_tick(CHECK_INTERVAL)
            while program.read_counters().added - added < tables.flows_between_sweeps:
                await sleep_until_tick(CHECK_INTERVAL)
