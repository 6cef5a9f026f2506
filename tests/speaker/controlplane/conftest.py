"""Fixtures for tests of a running control plane."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TypeAlias

import pytest

from speaker.controlplane import health as probes
from tests.speaker.controlplane.lab import Cluster, open_cluster, open_real
from tests.tools.shared_api import real
from tests.tools.virtual import SEEDS, use_virtual_clock

__all__ = ["Opened", "real"]

Opened: TypeAlias = Callable[[], AbstractAsyncContextManager[Cluster]]


@pytest.fixture(params=[*SEEDS, "kube"])
def opened(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Opened:
    """Return a function that opens a cluster: a virtual one for each seed, and a real one."""
    if request.param != "kube":
        use_virtual_clock(request, request.param)
        return open_cluster
    monkeypatch.setattr(probes, "READY_TIMEOUT", 0.0)  # the reply "not ready" takes no real seconds
    kube, _ = request.getfixturevalue("real")
    return partial(open_real, kube)


@pytest.fixture
async def cluster(opened: Opened) -> AsyncIterator[Cluster]:
    async with opened() as found:
        yield found
