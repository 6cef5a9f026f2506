"""The safeguards around a move of `crier drain` or `crier rebalance`, which are those of Crier's own moves.

Before the move, the speaker that has the VIP compares the new node with its own.  After it, the speakers
watch the clients, and the controller undoes the move if these get no replies.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Final
from urllib.parse import urlencode

import trio

from crier.diagnosis.spread import Relocation
from crier.documents.move_tests import Verdict, VerdictDocument
from crier.inspect.cluster import ClusterState
from crier.kube.errors import NotFound
from crier.kube.model.service import Service
from crier.kube.resources import SERVICES
from crier_cli.common.cluster import fetch_from_speakers
from crier_cli.common.command import Command
from crier_cli.common.progress import waiting_for
from crier_cli.drain.steps import POLL_INTERVAL

UNDO_TIME: Final = 8.0
"""Seconds within which the controller undoes a move, if a client tries at least once a second."""


async def read_services(command: Command, move: Relocation) -> list[Service]:
    """Return the present state of those Services of a move that still exist.  Raises ApiError."""
    services = []
    for key in move.group.services:
        namespace, _, name = key.partition("/")
        with suppress(NotFound):
            services.append(Service.decode(await command.api.get(SERVICES, name, namespace=namespace)))
    return services


async def fetch_verdict(command: Command, cluster: ClusterState, move: Relocation) -> Verdict:
    """Ask the speaker that has the VIPs whether they would work as well on the new node."""
    speakers = [each for each in cluster.speakers if each.node == move.before]
    query = urlencode({"service": move.group.services[0], "to": move.after, "for": "verdict"})
    documents, _ = await fetch_from_speakers(command, speakers, f"/why?{query}", VerdictDocument)
    return next((each.verdict for each in documents.values()), Verdict.UNTESTED)


def explain_failed_test(move: Relocation) -> str:
    return f"test connections through {move.after} fail"


async def is_undone(command: Command, cluster: ClusterState, move: Relocation) -> bool:
    """Return whether the controller has undone a move.  It then lists the target as a node to avoid."""
    services = await read_services(command, move)
    return any(move.after in service.list_avoided_nodes(cluster.read_at) for service in services)


def explain_undo(move: Relocation) -> str:
    return f"clients got no replies from {move.after}, and the controller has undone the move"


class UndoWatch:
    """Follows the moves of a command until the controller has had the time to undo them."""

    def __init__(self, command: Command, cluster: ClusterState) -> None:
        self._command, self._cluster = command, cluster
        self._moved_at: dict[Relocation, float] = {}

    def add(self, move: Relocation) -> None:
        self._moved_at[move] = trio.current_time()

    async def _take_undone(self, since: float) -> Relocation | None:
        """Return and forget an undone move among those made since this time.  Raises ApiError."""
        for move in [move for move, at in self._moved_at.items() if at >= since]:
            if await is_undone(self._command, self._cluster, move):
                del self._moved_at[move]
                return move
        return None

    async def take_just_undone(self) -> Relocation | None:
        return await self._take_undone(since=trio.current_time() - UNDO_TIME)

    async def wait_for_undo(self) -> Relocation | None:
        """Return the next move that is undone; None once all have lasted for long enough."""
        duration = min(UNDO_TIME, self._command.options.move_timeout)
        while trio.current_time() < max(self._moved_at.values(), default=-math.inf) + duration:
            if move := await self.take_just_undone():
                return move
            with waiting_for("the speakers to see whether clients get replies after the move"):
                await trio.sleep(POLL_INTERVAL)
        return await self._take_undone(since=-math.inf)
