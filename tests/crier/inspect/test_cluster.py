"""Tests how `crier` reads the speakers while their pods are replaced, or respond late.

The API and the pods are stubs.  `host(node, dead)` is a speaker's `/host` document, in which the gossip ports
of the nodes `dead` are silent.  `cluster()` is a healthy cluster with the nodes iris1 to iris3.
`ClusterReader(api, namespace, pods)` collects each speaker's documents in `_speakers`; "all" requests
`/status` with all VIPs.  `overview` is what `crier status` shows.
"""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import SpeakerDocument
from crier.inspect.pod_client import Unreachable
from crier.inspect.reader import ClusterReader, ReadOptions, clock_skew
from tests.crier.diagnosis.builders import with_gossip_ports
from tests.crier_cli.builders import cluster, host, pod


@pytest.mark.parametrize(
    ("asked_at", "node_time", "answered_at", "skew"),
    [(10.0, 10.5, 11.0, 0.0), (10.0, 9.0, 11.0, -1.0), (10.0, 13.0, 11.0, 2.0), (10.0, 11.0, 11.0, 0.0)],
)
def test_the_clock_skew_excludes_the_time_of_the_request(
    asked_at: float, node_time: float, answered_at: float, skew: float
) -> None:
    assert clock_skew(asked_at, node_time, answered_at) == skew


async def test_a_pod_that_was_deleted_after_it_was_listed_is_no_silent_speaker() -> None:
    """An update replaces the pods while `crier` reads them."""
    old = pod("n1")
    new = {"metadata": {"name": old.name, "namespace": "n"}, "spec": {"nodeName": "n1"}}
    # The API now lists no pod, so the speaker is left out; or a new, unready one, which is marked as
    # terminating, because the pod has changed.  `expected` has the readiness of the remaining speakers.
    for items, expected in (((), []), ((msgspec.json.encode(new),), [False])):

        async def list_pages(*_: Any, found: tuple[bytes, ...] = items, **__: Any) -> Any:
            yield SimpleNamespace(items=found)

        async def fetch(*_: Any) -> None:
            raise Unreachable("refused")

        api: Any = SimpleNamespace(list_pages=list_pages)
        pods: Any = SimpleNamespace(fetch=fetch)
        reader = ClusterReader(api, "n", pods)
        await reader._read_speaker(old, ReadOptions(), "all")
        assert [speaker.pod.ready for speaker in reader._speakers.values()] == expected
        assert all(speaker.pod.terminating for speaker in reader._speakers.values())


async def read_host(*answers: Any) -> Any:
    """Read a speaker whose pod is deleted meanwhile.  `answers`: those to `/host`; None for an error."""
    remaining = [SpeakerDocument("iris1"), *answers]

    async def list_pages(*_: Any, **__: Any) -> Any:
        yield SimpleNamespace(items=())

    async def fetch(*_: Any) -> Any:
        if (answer := remaining.pop(0)) is None:
            raise Unreachable("refused")
        return answer

    stub: Any = SimpleNamespace(list_pages=list_pages, fetch=fetch, give_up_soon=lambda _: None)
    reader = ClusterReader(stub, "n", stub)
    await reader._read_speaker(pod("iris1"), ReadOptions(host=True), "all")
    return reader._speakers["speaker-iris1"]


async def test_a_pod_that_ends_between_two_requests_is_not_reported_as_late() -> None:
    assert (await read_host(None)).host_error == ""


async def test_a_gossip_port_is_silent_only_after_two_tests() -> None:
    """A busy node answers late.  The first test finds iris2 silent, so the reader asks again."""
    for second, silent in ((["iris2"], ["iris2"]), (["iris3"], [])):
        speaker = await read_host(host("iris1", ["iris2"]), host("iris1", second))
        assert [port.name for port in speaker.host.gossip if port.is_faulty] == silent


async def test_the_closed_port_of_a_speaker_that_was_just_replaced_is_no_firewall() -> None:
    async def list_pages(*_: Any, **__: Any) -> Any:
        yield SimpleNamespace(items=())

    silent = {("iris1", "iris2"): {"udp": "no answer"}}  # iris1 has probed the gossip port of iris2
    state = with_gossip_ports(cluster(), silent)
    assert overview(state).problems
    api: Any = SimpleNamespace(list_pages=list_pages)
    reader = ClusterReader(api, "n", api)
    reader._speakers = {each.pod.name: each for each in state.speakers}
    # The API lists none of the pods any more, so they count as terminating.
    await reader._mark_replaced_pods()
    assert overview(replace(state, speakers=tuple(reader._speakers.values()))).problems == ()
