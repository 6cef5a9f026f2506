"""Stops the control plane of iris1.  In each case, its kubelet stops, too."""

from unittest.mock import AsyncMock

import pytest
import trio

from crier.kube import resources
from speaker.controlplane import controlplane
from speaker.node_shutdown import RebootCheck
from tests.speaker.controlplane.lab import announcing, open_cluster

SHUTDOWN = {"conditions": [{"type": "Ready", "status": "False", "message": "node is shutting down"}]}


@pytest.mark.parametrize("announced", ["never", "before the signal", "with the signal"])
async def test_only_a_graceful_shutdown_ends_the_connections(virtual_clock, monkeypatch, announced):
    monkeypatch.setattr(RebootCheck, "is_reboot", AsyncMock(return_value=True))
    monkeypatch.setattr(controlplane, "SIGNAL_SPREAD", 10.0)  # a seed can delay the watch for longer
    async with open_cluster() as cluster, announcing(cluster) as speaker:
        monkeypatch.setattr(speaker.program.features, "end_connections", end := AsyncMock())
        if announced == "before the signal":
            await cluster.set_status(resources.NODES, "iris1", None, SHUTDOWN)
            await cluster.rest()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(speaker.program.close)
            if announced == "with the signal":
                await cluster.set_status(resources.NODES, "iris1", None, SHUTDOWN)
    assert end.called == (announced != "never")
