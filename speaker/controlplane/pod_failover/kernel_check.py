"""Finds out whether the kernel of a node works, for the decisions in `lost_nodes.py`."""

from __future__ import annotations

from typing import Final

import trio

from crier.net import tcp_check
from speaker.controlplane.pod_failover.lost_nodes import Answer

ATTEMPTS: Final = 8
"""Number of connections for one question.  If a fifth of all packets is lost, one attempt in three fails."""
ATTEMPT_INTERVAL: Final = 0.025
ANSWER_TIME: Final = 0.25
"""Seconds from the first connection until a node counts as silent."""


async def connect(address: str, port: int) -> Answer:
    """Find out whether the kernel at an address answers.  Try several times, because packets may be lost."""
    answer = Answer.NONE

    async def attempt() -> None:
        nonlocal answer
        problem = await tcp_check.connect(address, port, ANSWER_TIME)
        if problem is None or isinstance(problem, ConnectionRefusedError):
            answer = Answer.REFUSED if problem else Answer.ACCEPTED
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.deadline = trio.current_time() + ANSWER_TIME
        for _ in range(ATTEMPTS):
            nursery.start_soon(attempt)
            await trio.sleep(ATTEMPT_INTERVAL)
        await trio.sleep(ANSWER_TIME)
    return answer
