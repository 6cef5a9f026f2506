"""The safeguards around a move of `crier drain` or `crier rebalance`, which are those of Crier's own moves.

Before the move, test SYNs must do as well through the new node as through the present one.  After it, the
speakers watch the clients, and the controller undoes the move if these get no replies.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Final
from urllib.parse import urlencode

import trio

from crier.diagnosis.spread import Relocation
from crier.inspect import move_tests
from crier.inspect.cluster import ClusterState
from crier.inspect.lan_document import LanConnection, LanDocument
from crier.kube.errors import NotFound
from crier.kube.model.service import Service
from crier.kube.resources import SERVICES
from crier.ops.text import short_list
from crier_cli.common.cluster import fetch_from_speakers
from crier_cli.common.command import Command
from crier_cli.common.progress import waiting_for
from crier_cli.drain.steps import POLL_INTERVAL

TEST_ATTEMPTS: Final = 2
"""Number of tests that a node must fail.  One can fail by a lost packet."""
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


async def find_test_failure(command: Command, cluster: ClusterState, move: Relocation) -> str:
    """Return how the new node does worse than the present one; "" if it does not.  Raises ApiError."""
    testable = list(filter(move_tests.is_testable, await read_services(command, move)))
    for service in testable[: move_tests.MAX_TESTED_PORTS]:
        if worse := await _list_worse_ports(command, cluster, service, move):
            ports = short_list(f"{each.address} port {each.port}" for each in worse)
            return f"test connections to {ports} through {move.after} fail"
    return ""


async def _list_worse_ports(
    command: Command, cluster: ClusterState, service: Service, move: Relocation
) -> list[LanConnection]:
    async def send_syns(sender: str, through: str) -> list[LanConnection]:
        speakers = [each for each in cluster.speakers if each.node == sender]
        path = f"/why?{urlencode({'service': service.key, 'to': through, 'for': 'move'})}"
        documents, _ = await fetch_from_speakers(command, speakers, path, LanDocument)
        return [each for document in documents.values() for each in document.over_lan]

    # The new node may be broken, so a third one tests the present node.
    third_node = min(cluster.speaker_reports.keys() - {move.before, move.after}, default=move.after)
    for _ in range(TEST_ATTEMPTS):
        through_new = await send_syns(move.before, through=move.after)
        has_failures = any(each.accepted < each.sent for each in through_new)
        through_present = await send_syns(third_node, through=move.before) if has_failures else []
        if not (worse := move_tests.list_worse_ports(through_new, through_present)):
            break
    return worse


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
