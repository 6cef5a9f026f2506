"""Tests the leader election with the embedded API.  test_leader_election.py tests its decisions.

`open_cluster` starts that in-process API server, whose requests a `FaultRule` can delay.  `LeaderElector`
competes for the Lease and renews it; each renewal advances `valid_until`.  Its `Fence`, which blocks a
non-leader's writes, plays no part here.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from urllib.parse import urlsplit

import pytest
import trio

from allocator.leader import driver as leader_election_driver
from allocator.leader.driver import LEASE_NAME, LeaderElector
from allocator.leader.fence import Fence
from crier.kube.client import Api
from crier.kube.model.lease import Lease
from crier.kube.resources import LEASES, NAMESPACES
from lab.api.faults import FaultRule
from tests.allocator.clusters import SYSTEM, open_cluster
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until


@on_virtual_clock
async def test_a_controller_that_stops_during_its_election_releases_the_lease() -> None:
    """Otherwise the other controllers would wait until the Lease of the stopped controller expires."""
    async with open_cluster() as cluster, trio.open_nursery() as nursery:
        faults = cluster.faults
        faults.set(FaultRule(verb="create", resource="leases.coordination.k8s.io", latency=0.2))
        elector = LeaderElector(cluster.api, Fence(), namespace=SYSTEM, identity="controller-0")
        nursery.start_soon(elector.run)
        # The request has arrived, but its answer is delayed.
        await until(lambda: faults.counted.get("create leases.coordination.k8s.io"))
        await elector.stop()
        nursery.cancel_scope.cancel()
        with trio.CancelScope(shield=True):
            lease = Lease.decode(await cluster.api.get(LEASES, LEASE_NAME, namespace=SYSTEM))
        assert lease.holder == ""


@asynccontextmanager
async def open_relay(url: str) -> AsyncIterator[tuple[str, Callable[[], None]]]:
    """Forward connections to the API at `url`.

    Yield the relay's URL, and a function that makes all open connections silent.  Later ones work, as if they
    led to another API server.
    """
    silenced = 0

    async def pump(source: trio.SocketStream, sink: trio.SocketStream, opened: int) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while data := await source.receive_some():
                if opened < silenced:
                    await trio.sleep_forever()
                await sink.send_all(data)
            await sink.send_eof()

    async def carry(client: trio.SocketStream) -> None:
        target = urlsplit(url)
        server = await trio.open_tcp_stream(target.hostname or "", target.port or 0)
        async with server, trio.open_nursery() as nursery:
            nursery.start_soon(pump, client, server, silenced)
            nursery.start_soon(pump, server, client, silenced)

    def silence() -> None:
        nonlocal silenced
        silenced += 1

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, carry, 0, host="127.0.0.1"))
        yield f"http://127.0.0.1:{listener.socket.getsockname()[1]}", silence
        nursery.cancel_scope.cancel()


@pytest.mark.system  # the Lease expires on the real clock
async def test_a_leader_whose_api_server_dies_reaches_another_one_in_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It does not try the idle connections of the controller first, which may all lead to the dead one."""
    monkeypatch.setattr(leader_election_driver, "REQUEST_TIMEOUT", 1.0)
    async with open_cluster() as cluster, open_relay(cluster.api.transport.host) as (url, silence):
        api = Api.at(url)
        # Slow parallel requests leave many idle connections in the client's pool.
        cluster.faults.set(FaultRule(verb="get", resource="namespaces", latency=0.3))
        async with trio.open_nursery() as nursery:
            for _ in range(16):
                nursery.start_soon(api.get, NAMESPACES, SYSTEM)
        async with trio.open_nursery() as nursery:
            elector = LeaderElector(api, Fence(), namespace=SYSTEM, identity="controller-0")
            nursery.start_soon(elector.run)
            await elector.elected.wait()
            candidate, before = elector.candidate, elector.candidate.valid_until
            silence()
            await until(lambda: not candidate.leading or candidate.valid_until != before)
            assert candidate.leading
            nursery.cancel_scope.cancel()
