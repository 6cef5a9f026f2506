"""Gives the data plane a real-time priority.

Otherwise, busy pods could delay its replies so long that its peers take the node for dead.  Without the
capability SYS_NICE, it runs as an ordinary process.
"""

from __future__ import annotations

import os
from typing import Final

from bgp_lite.host.realtime import use_priority
from crier.ops import logs

log = logs.get(__name__)

PRIORITY: Final = 1
"""The lowest SCHED_FIFO priority: above all ordinary processes, below all other real-time processes."""


def use_realtime_priority() -> None:
    # If the system refuses, `use_priority` tries the best nice value instead, and returns the reason.
    if why := use_priority(PRIORITY):
        log.info("realtime_refused", why=why, nice=os.getpriority(os.PRIO_PROCESS, 0))
