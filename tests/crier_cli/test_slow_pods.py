"""Tests pods that answer late: the message on the terminal, and the timeouts.

`report_slow_pods` names a pod that has not answered after `SLOW_AFTER` (2 s).  `fetch_from_speakers` returns
the documents and the errors, by node; `SHORT_TIMEOUT` is 1 s.  `pod(node)` is a speaker's pod.
"""

from __future__ import annotations

import io
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from crier.inspect.cluster import Speaker
from crier.inspect.pod_client import PodClient, Unreachable
from crier.inspect.speaker_documents import SpeakerDocument
from crier.kube.client import Api
from crier_cli.common.cluster import SHORT_TIMEOUT, fetch_from_speakers
from crier_cli.common.command import SLOW_AFTER, Command, report_slow_pods
from crier_cli.common.output import Output
from tests.crier_cli.builders import pod

MESSAGE = "waiting for speaker-iris1, at most 9 s\n"


class SlowApi:
    """An API server whose pods answer after some seconds.  `create` issues a token for the pods."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds

    async def create(self, *_: Any, **__: Any) -> bytes:
        return b'{"status": {"token": "t"}}'

    async def fetch(self, path: str, *, headers: Mapping[str, str], timeout: float) -> bytes:
        await trio.sleep(self._seconds)
        return b'{"node": "iris1"}'


@pytest.mark.parametrize(
    ("seconds", "message"), [(60.0, MESSAGE), (2 * SLOW_AFTER, MESSAGE), (SLOW_AFTER / 2, "")]
)
async def test_a_slow_pod_is_reported_once(seconds: float, message: str, autojump_clock: MockClock) -> None:
    client, terminal = PodClient(cast("Api", SlowApi(seconds)), "metallb-system", timeout=9.0), io.StringIO()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(report_slow_pods, client, Output(terminal))
        for _ in range(2):
            if seconds > client.timeout:
                with pytest.raises(Unreachable, match="no answer within 9 s"):
                    await client.fetch(pod("iris1"), "/status", SpeakerDocument)
            else:
                assert (await client.fetch(pod("iris1"), "/status", SpeakerDocument)).node == "iris1"
        nursery.cancel_scope.cancel()
    assert terminal.getvalue() == message
    assert client.pending_since(trio.current_time()) == set()  # no request is left


@pytest.mark.parametrize(("earlier_error", "timeout"), [("no answer", SHORT_TIMEOUT), ("", 9.0)])
async def test_a_pod_that_did_not_answer_before_gets_a_short_timeout(
    earlier_error: str, timeout: float, autojump_clock: MockClock
) -> None:
    client: Any = PodClient(cast("Api", SlowApi(60.0)), "metallb-system", timeout=9.0)
    command = cast("Command", SimpleNamespace(pods=client))
    speaker = Speaker(pod("iris1"), error=earlier_error)
    began = trio.current_time()
    assert await fetch_from_speakers(command, [speaker], "/status", SpeakerDocument) == (
        {},
        {"iris1": f"no answer within {timeout:g} s"},
    )
    assert trio.current_time() - began == pytest.approx(timeout)
