"""Tests which requests are repeated while the API server is busy.  `Busy` refuses the first few."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from crier.kube.client import Api
from crier.kube.errors import ApiError, TooManyRequests, api_error
from crier.kube.resources import NODES


class Busy:
    host = "http://api"

    def __init__(self, refusals: int, status: int = 429, retry_after: str | None = "2") -> None:
        self.requests, self._refusals, self._error = 0, refusals, api_error(status, b"busy", retry_after)

    def request(self, *_: object, **__: object) -> bytes:
        self.requests += 1
        if self.requests <= self._refusals:
            raise self._error
        return b'{"metadata": {}, "items": []}'


def run(server: Busy, request, **options) -> float:
    """Return the seconds that a request takes."""

    async def measure() -> float:
        began = trio.current_time()
        await request(Api(server, timeout=7, **options))
        return trio.current_time() - began

    return trio.run(measure, clock=MockClock(autojump_threshold=0))


async def list_nodes(api: Api) -> None:
    assert [page.items async for page in api.list_pages(NODES)] == [()]


def patch_node(api: Api):
    return api.patch(NODES, "a", {})


@pytest.mark.parametrize("status", [429, 500, 503, 504])
@pytest.mark.parametrize(
    "read", [list_nodes, lambda api: api.get(NODES, "a"), lambda api: api.fetch("/", headers={})]
)
def test_a_read_is_repeated_after_the_demanded_pause(read, status):
    assert run(Busy(3, status), read) == 6


def test_the_attempts_end_within_the_timeout():
    with pytest.raises(TooManyRequests):
        run(server := Busy(99), list_nodes)
    assert server.requests == 4


def test_an_error_without_a_pause_is_final():
    with pytest.raises(ApiError):
        run(Busy(1, 500, None), list_nodes)


def test_a_write_is_repeated_only_on_request():
    assert run(Busy(1), patch_node, repeats_writes=True) == 2
    with pytest.raises(TooManyRequests):
        run(Busy(1), patch_node)
