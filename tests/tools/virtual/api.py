"""Serves the embedded API without sockets, and delays each request and each watch by a random time.

Only the pool of connections is replaced.  Crier's transport, its watches and its threads run unchanged.
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final, cast

import trio
import urllib3
from urllib3.exceptions import ProtocolError, ReadTimeoutError

from crier.kube.access import Access, AnonymousAccess
from crier.kube.client import REQUEST_TIMEOUT, Api
from crier.kube.transport import Transport
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup
from lab.api import Faults, open_api
from lab.api.calls import ApiRequest
from lab.api.cluster import EmbeddedCluster, new_cluster
from lab.api.handler import ApiResponse, WatchResponse, refusal
from lab.api.store import Store
from lab.api.watches import Watch
from tests.tools.virtual import chance
from tests.tools.virtual.threads import in_trio
from tests.tools.waiting import PATIENCE

REQUEST_DELAYS: Final = (0.001, 0.001, 0.001, 0.02)
"""Longest delays in seconds of a request, and of its answer.  Each gets one of them at random."""
WATCH_DELAYS: Final = (0.001, 0.03, 0.5)
"""The same for the events of a watch.  A watch keeps its choice, so some watches are always late."""
QUIET: Final = 5.0
"""Seconds without a change after which the cluster is at rest."""


@dataclass(frozen=True)
class Embedded:
    """A running embedded API."""

    access: Access
    faults: Faults
    store: Store

    def connect(self) -> Api:
        return Api(Transport(self.access), timeout=REQUEST_TIMEOUT if chance.get() else PATIENCE)

    def back_up(self) -> Store:
        backup = Store()
        backup.revision = self.store.revision
        backup._objects = {resource: dict(objects) for resource, objects in self.store._objects.items()}
        return backup

    def restore(self, backup: Store) -> None:
        """Return to the objects and the revision of a backup.  Open watches get no more events."""
        vars(self.store).update(vars(backup))
        self.store.forget()

    async def rest(self, quiet: float = QUIET) -> None:
        """Wait until no object has changed for `quiet` seconds.  Then all watches have delivered everything.

        After this, a test can assert that something has not happened.  It needs the virtual clock.
        """
        assert chance.get() is not None, "the real clock cannot show that nothing happens any more"
        deadline, revision = trio.current_time() + quiet + PATIENCE, None
        while revision != self.store.revision:
            assert trio.current_time() < deadline, "the objects never stop changing"
            revision = self.store.revision
            await trio.sleep(quiet)


@asynccontextmanager
async def open_embedded(*, metallb_crds: bool = True) -> AsyncIterator[Embedded]:
    """Start the embedded API.  If the test runs on the real clock, it listens on loopback."""
    rng = chance.get()
    if rng is None:
        async with open_api(metallb_crds=metallb_crds) as real:
            yield Embedded(AnonymousAccess(real.url), real.faults, real.store)
    else:
        cluster = new_cluster(seed=rng.getrandbits(32), now=unix_time(), metallb_crds=metallb_crds)
        yield Embedded(_Server(cluster, rng), cluster.faults, cluster.store)


def _timeout() -> ReadTimeoutError:
    return ReadTimeoutError(cast("Any", "virtual"), "", "Read timed out.")


class _Response:
    """Has the part of urllib3's response that `Transport` uses."""

    def __init__(self, answer: ApiResponse) -> None:
        self.status, self.headers, self._body = answer.status, dict(answer.headers), answer.body

    def read(self, size: int) -> bytes:
        return self._body[:size]

    def close(self) -> None:
        """Do nothing, because there is no connection."""

    release_conn = close


class _Events:
    """The response to a watch request."""

    status = 200

    def __init__(self, watch: Watch, delay: Callable[[], float], timeout: float, among: set[_Events]) -> None:
        self._watch, self._delay, self._timeout, self._among = watch, delay, timeout, among
        self._wakeup = Wakeup()
        self._is_shut = self._is_reset = False
        watch.listen(self._wakeup.set)
        among.add(self)

    def read1(self, _: int, **__: bool) -> bytes:
        return in_trio(self._read)

    async def _read(self) -> bytes:
        with trio.move_on_after(self._timeout):
            while not self._is_shut:
                await trio.sleep(self._delay())
                if self._is_reset:
                    raise ProtocolError("Connection reset by peer")
                data = self._watch.take(unix_time())
                if data != b"":
                    return b"" if self._is_shut else data or b""
                if not self._watch.has_more:
                    await self._wakeup.wait(trio.current_time() + self._watch.wake_at - unix_time())
            return b""
        raise _timeout()

    def reset(self) -> None:
        self._is_reset = True
        self._wakeup.set()

    def shutdown(self) -> None:
        self._is_shut = True
        self._wakeup.set()

    def close(self) -> None:
        self._watch.close(self._wakeup.set)
        self._among.discard(self)


class _Server(AnonymousAccess):
    """The API server, the access to it, and the pool of connections."""

    def __init__(self, cluster: EmbeddedCluster, rng: random.Random) -> None:
        super().__init__("http://api.invalid")
        self._handler, self._faults, self._rng = cluster.handler, cluster.faults, rng
        self._watches: set[_Events] = set()
        self._faults.on_outage = self._faults.drop_watches = self._reset_watches
        self._faults.forget_history = self._handler.forget

    def open_pool(self, dead_timeout: float) -> urllib3.PoolManager:
        return cast("urllib3.PoolManager", self)

    def clear(self) -> None:
        """Do nothing, because there are no idle connections."""

    def request(
        self, method: str, url: str, *, headers: Mapping[str, str], body: bytes | None, **options: Any
    ) -> _Response | _Events:
        lowered = {name.lower(): value for name, value in headers.items()}
        request = ApiRequest(method, url.removeprefix(self.host), lowered, body or b"")
        return in_trio(self._exchange, request, options["timeout"].read_timeout)

    async def _exchange(self, request: ApiRequest, timeout: float) -> _Response | _Events:
        await self._travel()
        plan = self._handler.plan(request)
        faults = plan.faults
        await trio.sleep(min(faults.latency, timeout))
        answer = plan.run(unix_time()) if faults.applied else None
        if faults.latency >= timeout:
            raise _timeout()
        if faults.error is not None:
            answer = refusal(faults.error)
        if isinstance(answer, WatchResponse):
            longest = self._rng.choice(WATCH_DELAYS)
            return _Events(answer.watch, lambda: self._rng.uniform(0, longest), timeout, self._watches)
        assert isinstance(answer, ApiResponse), "there are no pods behind this API"
        await self._travel()
        return _Response(answer)

    async def _travel(self) -> None:
        await trio.sleep(self._rng.uniform(0, self._rng.choice(REQUEST_DELAYS)))
        if self._faults.outage:
            raise ProtocolError("Connection reset by peer")

    def _reset_watches(self) -> None:
        for watch in self._watches:
            watch.reset()
