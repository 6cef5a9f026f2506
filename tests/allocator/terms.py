"""Runs a controller with its leader election, in this process."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio

from allocator.settings import parse
from allocator.term import Terms
from crier.kube.client import Api
from crier.kube.transport import Transport
from crier.ops.clock import uptime
from tests.allocator.clusters import SYSTEM, Cluster


@asynccontextmanager
async def open_terms(
    cluster: Cluster, now: Callable[[], float] = uptime, *, elect: bool = True
) -> AsyncIterator[Terms]:
    environ = {"METALLB_NAMESPACE": SYSTEM, "METALLB_POD_NAME": "controller-0"}
    api = Api(Transport(cluster.access))
    cluster.apis.append(api)
    terms = Terms(api, parse([f"--leader-elect={elect}"], environ), now=now)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(terms.run)
        yield terms
        await terms.stop()
        nursery.cancel_scope.cancel()
