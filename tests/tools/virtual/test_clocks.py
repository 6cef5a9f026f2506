"""Tests the promises of the virtual clock and of the steady clock."""

from __future__ import annotations

import itertools
import time
from functools import partial

import pytest
import trio

from crier.kube.resources import NAMESPACES, NODES, Resource
from crier.kube.watch import Mirror, watch
from crier.ops.clock import monotonic
from tests.tools import virtual
from tests.tools.virtual import steady
from tests.tools.virtual.api import open_embedded


async def observe() -> list[tuple[str, float]]:
    """Create a Namespace and then a Node.  Return which watch has reported a change, and when."""
    seen: list[tuple[str, float]] = []

    def note(kind: Resource) -> None:
        seen.append((kind.kind, monotonic()))

    async with open_embedded() as server, trio.open_nursery() as nursery:
        api = server.connect()
        for kind in (NAMESPACES, NODES):
            await nursery.start(watch, api, kind, Mirror(bytes), partial(note, kind))
        seen.clear()
        for kind in (NAMESPACES, NODES):
            await api.create(kind, {"metadata": {"name": "new"}})
        await server.rest()
        nursery.cancel_scope.cancel()
    return seen


def test_a_seed_repeats_its_history_and_watches_overtake_each_other() -> None:
    histories = [virtual.run(observe, seed=seed) for seed in range(10)]
    assert histories == [virtual.run(observe, seed=seed) for seed in range(10)]
    orders = {tuple(kind for kind, _ in history) for history in histories}
    assert orders == {("Namespace", "Node"), ("Node", "Namespace")}


def test_a_pause_of_the_machine_lets_no_timeout_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        with trio.fail_after(1):
            await trio.sleep(0.02)

    with monkeypatch.context() as patch:
        # Each reading is an hour later.
        patch.setattr(time, "monotonic", partial(next, itertools.count(step=3600)))
        steady.run(main)
