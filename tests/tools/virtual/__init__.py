"""Runs tests on a virtual clock, on which a seed decides the order of all events.

The clock stands still while any task or thread works, and then jumps to the next timer.  So no pause of the
machine changes a result, a race fails with the same seeds each time, and a minute costs milliseconds.

`CRIER_FIRST_SEED` chooses other seeds, and `CRIER_VIRTUAL_SEEDS` their number. The order of sets of
strings also counts, so a history repeats exactly only with the same `PYTHONHASHSEED`.
"""

from __future__ import annotations

import datetime
import functools
import math
import os
import random
import ssl
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any, Final

import pytest
import trio
import trio.testing

from crier.ops import clock
from crier.ops.http import selfsigned, tls
from crier.ops.http import server as http
from tests.tools.virtual import threads
from tests.tools.virtual.network import Network

_FIRST: Final = int(os.environ.get("CRIER_FIRST_SEED", "0"))
SEEDS: Final = range(_FIRST, _FIRST + int(os.environ.get("CRIER_VIRTUAL_SEEDS", "3")))
EPOCH: Final = 1_800_000_000.0
"""The Unix time at which each test begins."""

chance: trio.lowlevel.RunVar[random.Random | None] = trio.lowlevel.RunVar("chance", None)
"""The source of all delays; None on the real clock."""

on_virtual_clock: Final = pytest.mark.usefixtures("virtual_clock")
"""Runs a test on the virtual clock, once for each seed."""


@pytest.fixture(params=SEEDS)
def virtual_clock(request: pytest.FixtureRequest) -> None:
    use_virtual_clock(request, request.param)


def with_seeds[T](count: int) -> Callable[[T], T]:
    """Do the same as `on_virtual_clock`, but with another number of seeds."""
    seeds = pytest.mark.parametrize("virtual_clock", range(_FIRST, _FIRST + count), indirect=True)
    return lambda test: seeds(on_virtual_clock(test))


def use_virtual_clock(request: pytest.FixtureRequest, seed: int) -> None:
    """Let the test that has requested a fixture run on the virtual clock."""
    request.node.add_marker(pytest.mark.trio(run=functools.partial(run, seed=seed)), append=False)


def run(test: Callable[[], Awaitable[Any]], *, seed: int, **_: object) -> Any:
    """Do the same as `trio.run`, but on the virtual clock."""
    virtual = trio.testing.MockClock(autojump_threshold=0)
    now, network, rng = virtual.current_time, Network(), random.Random(seed)
    source = SimpleNamespace(time=lambda: EPOCH + now(), monotonic=now, clock_gettime=lambda _: now())

    class Seeded(random.Random):
        def __init__(self, given: Any = None) -> None:
            super().__init__(rng.random() if given is None else given)

    async def main() -> Any:
        chance.set(rng)
        return await test()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(clock, "source", source)
        patch.setattr(trio.to_thread, "run_sync", threads.to_thread)
        patch.setattr(trio.from_thread, "run_sync", threads.from_thread)
        patch.setattr(trio, "open_tcp_stream", network.connect)
        patch.setattr(http, "_listen", network.listen)
        patch.setattr(http, "MAX_LOAD", math.inf)  # it depends on the processor's time
        patch.setattr(tls, "_load_self_signed", _load_certificate)  # it starts a process
        patch.setattr(trio._core._run, "_r", random.Random(seed))  # the order of tasks that are ready
        patch.setattr(random, "Random", Seeded)
        patch.setattr(random, "SystemRandom", Seeded)
        random.seed(seed)
        try:
            return trio.run(main, clock=virtual)
        except BaseExceptionGroup as group:
            failure = _unwrap(group)
    raise failure


def step_wall_clock(seconds: float) -> None:
    """Let the programs' Unix time jump, as NTP does.  The monotonic clock goes on as before."""
    before = clock.source.time
    vars(clock.source)["time"] = lambda: before() + seconds


def _unwrap(failure: BaseException) -> BaseException:
    """Take a single exception out of the groups of all nurseries, so that pytest shows it briefly."""
    while isinstance(failure, BaseExceptionGroup) and len(failure.exceptions) == 1:
        (failure,) = failure.exceptions
    return failure


@functools.cache
def _certificate(name: str) -> bytes:
    return selfsigned.make(name, datetime.datetime.now(datetime.UTC))


async def _load_certificate(context: ssl.SSLContext, name: str) -> None:
    tls.load_pem(context, _certificate(name))
