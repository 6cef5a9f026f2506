"""Tests slow pods and other waits: the progress line, the timeouts, and which waits overlap."""

from __future__ import annotations

import io
import json
import math
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock

import msgspec
import pytest
import trio
from trio.testing import MockClock

from crier.documents.port_clients import PortClients
from crier.documents.speaker_documents import FailedTest, PortCheck, SpeakerDocument
from crier.inspect.cluster import Speaker
from crier.inspect.pod_client import PodClient
from crier.inspect.reader import ClusterReader, ReadOptions
from crier.kube.client import Api
from crier.kube.errors import NotFound
from crier.kube.pages import decode_page
from crier_cli.common.cluster import SHORT_TIMEOUT, fetch_from_speakers
from crier_cli.common.command import Command, show_progress
from crier_cli.common.output import Output
from crier_cli.common.progress import LINE, waiting_for
from crier_cli.why import command as why
from crier_cli.why import local_probes
from tests.crier_cli.builders import cluster, pod


class SlowApi:
    """An API server whose pods answer after some seconds.  `create` issues a token for the pods."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds

    async def create(self, *_: Any, **__: Any) -> bytes:
        return b'{"status": {"token": "t"}}'

    async def fetch(self, path: str, *, headers: Mapping[str, str], timeout: float) -> bytes:
        await trio.sleep(self._seconds)
        return b'{"node": "iris1"}'

    def for_batch(self) -> SlowApi:
        return self

    async def get(self, *_: Any, **__: Any) -> bytes:
        raise NotFound(404, "NotFound", "")

    async def list_pages(self, resource, **_):
        await trio.sleep(self._seconds)
        speaker = {"name": "a", "namespace": "x", "labels": {"app": "metallb", "component": "speaker"}}
        items = [{"metadata": speaker}] if resource.plural == "pods" else []
        yield decode_page(json.dumps({"metadata": {}, "items": items}).encode())


def read_screen(terminal: io.StringIO) -> list[str]:
    """Return the visible lines.  Text after a carriage return overwrites its line."""
    lines = []
    for line in terminal.getvalue().split("\n"):
        visible = ""
        for part in line.split("\r"):
            visible = part + visible[len(part) :]
        lines.append(visible.rstrip())
    return lines


async def test_the_last_line_names_each_wait_and_leaves_no_trace(
    autojump_clock: MockClock, monkeypatch
) -> None:
    monkeypatch.setenv("COLUMNS", "50")
    client, terminal = PodClient(cast("Api", SlowApi(3.0)), "metallb-system", timeout=9.0), io.StringIO()
    async with trio.open_nursery() as nursery:
        LINE.pods = client
        nursery.start_soon(show_progress, terminal)
        await trio.sleep(0.4)
        assert terminal.getvalue() == ""
        await trio.sleep(0.6)
        assert read_screen(terminal) == ["waiting for the Kubernetes API"]
        with waiting_for("the move"):
            assert read_screen(terminal) == ["waiting for the move"]
            await client.fetch(pod("iris1"), "/status", SpeakerDocument)
            assert read_screen(terminal) == ["waiting for speaker-iris1, at most 9 s"]
        Output(terminal).say("moved")
        with waiting_for("\x1b[2J\n" * 50):
            _, hostile = read_screen(terminal)
            assert (len(hostile), hostile.isprintable()) == (49, True)
        nursery.cancel_scope.cancel()
    assert read_screen(terminal) == ["moved", ""]


async def test_a_reading_has_only_two_steps_in_sequence(autojump_clock: MockClock) -> None:
    """The first lists all objects, and the second fetches the pods' documents."""
    api = cast("Api", SlowApi(1.0))
    began = trio.current_time()
    (speaker,) = (await ClusterReader(api, "x", PodClient(api, "x")).read(ReadOptions(host=True))).speakers
    assert (speaker.document.node, speaker.host.node) == ("iris1", "iris1")
    assert trio.current_time() - began == pytest.approx(2.0)


class ApiWithSilentController(SlowApi):
    """The controller on iris2 never answers.  The speaker on iris1 returns `report` for each page."""

    def __init__(self, report) -> None:
        super().__init__(0)
        self._report = report

    async def fetch(self, path, **_):
        await trio.sleep(math.inf if "controller" in path else 0.5)
        return json.dumps({"node": "iris1", **self._report}).encode()

    async def list_pages(self, resource, **_):
        await trio.lowlevel.checkpoint()
        items = [
            {
                "metadata": {"name": name, "namespace": "x", "labels": {"app": "metallb", "component": name}},
                "spec": {"nodeName": node},
            }
            for name, node in (("speaker", "iris1"), ("controller", "iris2"))
            if resource.plural == "pods"
        ]
        yield decode_page(json.dumps({"metadata": {}, "items": items}).encode())


@pytest.mark.parametrize(
    ("report", "seconds"),
    [
        ({"failed_tests": [FailedTest("iris2", ())]}, 2.5),
        ({"gossip": [PortCheck("iris2", "192.0.2.2", 7946, node_answers=False)]}, 2.5),
        ({"node": "iris2", "sysctls": {"all": {"forwarding": 0}}}, 2.5),
        ({"node": "iris2", "clients": [PortClients("192.0.2.9", "TCP", 80, "failing")]}, 2.5),
        ({"node": "iris2", "clients": [PortClients("192.0.2.9", "TCP", 80, "failing", refusals=3)]}, 10),
        ({"failed_tests": [FailedTest("iris3", ())]}, 10),
    ],
)
async def test_the_wait_for_a_pod_on_a_faulty_node_is_short(report, seconds, autojump_clock) -> None:
    api = ApiWithSilentController(msgspec.to_builtins(report))
    state = await ClusterReader(api, "x", PodClient(api, "x", timeout=10)).read(ReadOptions(host=True))
    assert state.controllers[0].error == f"no answer within {seconds} s"


@pytest.mark.parametrize("later_owner", ["iris1", "iris2"])
async def test_the_probes_of_why_overlap(later_owner: str, autojump_clock: MockClock, monkeypatch) -> None:
    began, started_at, tested_owners = trio.current_time(), {}, []

    def play(module, name, seconds, result):
        async def step(*arguments, **_):
            started_at.setdefault(name, round(trio.current_time() - began))
            await trio.sleep(seconds)
            return result(*arguments)

        monkeypatch.setattr(module, name, step)

    def note_owner(command, state, service, vips):
        tested_owners.append(vips[0].owner)
        return {}

    monkeypatch.setattr(
        why, "read_cluster_best_effort", AsyncMock(return_value=cluster(placed={"web": "iris1"}))
    )
    monkeypatch.setattr(local_probes, "read_neighbors", AsyncMock(return_value={}))
    monkeypatch.setattr(local_probes, "find_source", lambda _: "")  # so that nothing is sent
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    play(why, "check_service", 5, lambda *_: cluster(placed={"web": later_owner}))
    play(why, "connect_as_client", 2, note_owner)
    play(local_probes, "_resolve", 1, lambda *arguments: arguments[-1])
    play(local_probes, "_try_ports", 1, lambda probe, *_: probe)
    options = SimpleNamespace(
        service="web", lan=None, no_client_test=False, reach_application=False, json=False
    )
    await why._test_service(Command(options, Api.at("http://127.0.0.1:1"), None, None), "web")
    assert started_at == {"check_service": 0, "connect_as_client": 0, "_resolve": 0, "_try_ports": 1}
    assert tested_owners == sorted({"iris1", later_owner})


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
