"""Tests the controller's status page: its content, escaping and accessibility, and how it reads the API.

`overview_with_a_move()` summarizes the nodes iris1 to iris3, of which iris2 is dead, at 08:00 (Unix time
1,800,000,000).  The VIP 10.20.30.1 of default/web came to iris1 at 07:50, and to its present node at 07:55.
`html.page(overview, version)` renders it.  `open_cluster` starts an in-process API server.
`StatusPage(api, namespace, version)` serves the page (`show`) and its JSON (`document`).  It reads the
cluster as the service account crier-viewer.
"""

from __future__ import annotations

import base64
import hashlib
import math
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from html.parser import HTMLParser
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from allocator.features.page import html, timeline
from allocator.features.page.serve import OPTIONS, StatusPage
from crier.diagnosis.history import Move
from crier.diagnosis.incidents import describe_incidents
from crier.diagnosis.lines import PoolLine
from crier.diagnosis.message import Message
from crier.diagnosis.overview import Overview, Problem, overview
from crier.diagnosis.vips import VipLine
from crier.documents.port_clients import PortClients
from crier.documents.speaker_documents import SpeakerMember
from crier.inspect import reader
from crier.inspect.cluster import ClusterState, Controller
from crier.inspect.pod_client import PodClient, Unreachable, Via
from crier.inspect.reader import ClusterReader
from crier.kube import resources
from crier.kube.client import Api
from crier.kube.model.incidents import Incident, Kind
from crier.kube.model.service import Service
from crier.kube.model.timestamps import format_time
from crier.ops.http.server import REQUEST_TIMEOUT
from tests.allocator.features.page.builders import overview_with_a_move
from tests.allocator.features.page.nights import SERVICES, gap, silence, summarize
from tests.crier_cli.builders import AT, NODES, change_documents, change_vips, cluster, pod
from tests.speaker.controlplane.builders import service
from tests.speaker.controlplane.lab import open_cluster

VOID = {"meta", "link", "br", "input"}


class Reader(HTMLParser):
    """Collects the elements with their attributes, and the text outside of style and script."""

    def __init__(self, text: str) -> None:
        super().__init__(convert_charrefs=True)
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self.words: list[str] = []
        self.inside: list[str] = []
        self.raw: dict[str, list[str]] = {"style": [], "script": []}
        self.feed(text)
        self.close()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))
        if tag not in VOID and tag not in ("rect", "line"):
            self.inside.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))

    def handle_endtag(self, tag: str) -> None:
        assert self.inside.pop() == tag

    def handle_data(self, data: str) -> None:
        if self.inside and self.inside[-1] in self.raw:
            self.raw[self.inside[-1]].append(data)
        else:
            self.words.append(data)

    def all(self, tag: str) -> Iterator[dict[str, str | None]]:
        return (attributes for name, attributes in self.elements if name == tag)


def test_the_page_shows_the_cluster() -> None:
    parsed_page = Reader(html.page(overview_with_a_move(), "0.1.0"))
    words = " ".join(parsed_page.words)
    for text in ("10.20.30.1", "default/web", "iris1", "iris2", "dead", "10.20.30.0/24", "problem", "leader"):
        assert text in words, text
    assert not parsed_page.inside, "every element is closed"


def test_a_hint_is_not_a_problem() -> None:
    hint, warning = (
        Problem("info", "VIPs", Message("are uneven")),
        Problem("warning", "iris1", Message("is slow")),
    )
    page = html.page(replace(overview_with_a_move(), problems=(hint,)), "1")
    assert re.findall(r"no problems(?= found<)|(?:Problems|Hints) <small>\d", page) == [
        "no problems",
        "Hints <small>1",
    ]
    page = html.page(replace(overview_with_a_move(), problems=(warning, hint)), "1")
    assert re.findall(r"(Problems|Hints) <small>(\d)", page) == [("Problems", "1"), ("Hints", "1")]
    page = html.page(
        replace(overview_with_a_move(), problems=(replace(warning, severity="error"), warning)), "1"
    )
    assert "<title>2 problems" in page


def test_the_page_shows_the_connections_of_each_node() -> None:
    page = html.page(overview_with_a_move(), "1", connections={"iris1": 1234, "iris3": 0})
    # the dead iris2 has no number
    assert re.findall(r'data-head="Connections"[^>]*>([^<]*)', page) == ["1,234", "–", "0"]


def test_the_page_is_accessible() -> None:
    parsed_page = Reader(html.page(overview_with_a_move(), "0.1.0"))
    assert next(parsed_page.all("html"))["lang"] == "en"
    tables = sum(1 for _ in parsed_page.all("table"))
    assert tables >= 4
    assert next(parsed_page.all("input"))["aria-label"]
    assert sum(1 for _ in parsed_page.all("caption")) == tables
    assert all(cell.get("scope") == "col" for cell in parsed_page.all("th"))
    assert all(meter["aria-label"] for meter in parsed_page.all("meter"))
    assert all(drawing["aria-hidden"] for drawing in parsed_page.all("svg")), "its labels say the same"
    assert sum(1 for _ in parsed_page.all("h1")) == 1


def test_the_policy_allows_only_the_own_style_and_script() -> None:
    parsed_page = Reader(html.page(overview_with_a_move(), "0.1.0"))
    policy = dict(html.headers())["content-security-policy"]
    for tag in ("style", "script"):
        text = "".join(parsed_page.raw[tag])
        digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
        assert f"{tag}-src 'sha256-{digest}'" in policy
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy
    for _, attributes in parsed_page.elements:
        assert not [name for name in attributes if name.startswith("on") or name == "style"]
        for name in ("src", "href"):
            assert not (attributes.get(name) or "").startswith(("http", "//")), (
                "nothing is fetched from elsewhere"
            )


HOSTILE = st.text(max_size=30) | st.sampled_from(
    [
        "<script>alert(1)</script>",
        "192.0.2.\u202e01",
        '"><img src=x onerror=y>',
        "</style><b>",
        "{0}{css}",
        "&lt;",
        "]]>",
        "'onload='",
    ]
)


@settings(max_examples=60)
@given(HOSTILE, HOSTILE, HOSTILE)
def test_text_from_the_cluster_is_escaped(one: str, two: str, three: str) -> None:
    usual = overview_with_a_move()
    usual_tags = [tag for tag, _ in Reader(html.page(with_texts(usual, "a", "b", "c"), "1")).elements]
    page = html.page(with_texts(usual, one, two, three), "1")
    assert "\u202e" not in page  # it reverses the direction of the text that follows
    parsed = Reader(page)
    assert [tag for tag, _ in parsed.elements] == usual_tags
    assert not parsed.inside


def with_texts(usual: Overview, one: str, two: str, three: str) -> Overview:
    """Return the overview with one of these texts in each field that comes from the cluster."""
    # The fields' order does not matter.  Added characters prevent empty fields and equal keys.
    vip = VipLine(
        one, (two,), three, (two,), one, (two,), (three,), (three,), (one,), (two,), "conflict", f"!{three}",
        {f"{one}1": 0.5, f"{two}2": 0.5},
    )  # fmt: skip
    pool = PoolLine(one, (two,), 1, 2, 33.3, True)
    moves = (Move("2027-01-15T07:55:00Z", f"x{one}", "iris1", "layer2", ""),)
    nodes = tuple(replace(node, error=f"!{two}", speaker=three) for node in usual.nodes)
    problem = Problem("error", one, Message(two, [f"a{one}"], [three]))
    services = {f"x/{number}{two}": 0.0 for number in range(5)}
    incident = Incident(
        id=f"x{one}", kind=Kind.BGP, subject=one, begin=AT, detail=f"!{three}", services=services
    )
    incidents = describe_incidents([msgspec.structs.replace(incident, nodes={"iris1": 0.0}, cause=three)])
    usual = replace(usual, incidents=incidents, namespace=three)
    return replace(usual, vips=(vip,), pools=(pool,), moves=moves, nodes=nodes, problems=(problem,))


def colours(mode: str) -> dict[str, str]:
    """Return the colours that the style sheet defines for this mode, by their variables' names."""
    css = html.asset("page.css")
    start = css.index("prefers-color-scheme: dark") if mode == "dark" else 0
    block = css[css.index(":root {", start) :]
    return dict(re.findall(r"--([a-z0-9-]+): (#[0-9a-f]{6})", block[: block.index("}")]))


def luminance(colour: str) -> float:
    """Return the relative luminance as defined in WCAG 2.2."""
    parts = [int(colour[at : at + 2], 16) / 255 for at in (1, 3, 5)]
    linear = [part / 12.92 if part <= 0.04045 else ((part + 0.055) / 1.055) ** 2.4 for part in parts]
    return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2]


@pytest.mark.parametrize("mode", ["light", "dark"])
def test_all_text_has_enough_contrast(mode: str) -> None:
    """WCAG 2.2 AA requires 4.5 to 1 for text."""
    found = colours("light") | colours(mode)  # the dark one says what is different
    pairs = [(text, ground) for text in ("ink", "soft", "accent") for ground in ("ground", "card")]
    pairs += [(tone, f"{tone}-back") for tone in ("good", "warn", "bad", "info")] + [("soft", "track")]
    shades = [(found[text], found[ground]) for text, ground in pairs]
    for one, other in shades:
        brighter, darker = sorted((luminance(one), luminance(other)), reverse=True)
        ratio = (brighter + 0.05) / (darker + 0.05)
        assert ratio >= 4.5, (mode, one, other, round(ratio, 2))


@pytest.mark.parametrize(("doubt", "words"), [("cordoned", "it is cordoned"), ("flapping", "keeps failing")])
def test_the_table_of_nodes_shows_a_doubt_without_reading_the_nodes(doubt: str, words: str) -> None:
    members = tuple(SpeakerMember(name, reachable=True, doubt=doubt * (name == "iris2")) for name in NODES)
    state = change_documents(
        replace(cluster(), unread={"nodes": "not needed"}).mark_unread(), members=members
    )
    assert re.search(f"iris2<br><small>[^<]*{words}", html.page(overview(state), "1"))


def test_a_controller_that_starts_gets_no_causes() -> None:
    starting = replace(pod("c", "controller", ready=False), changed=format_time(cluster().read_at))
    (problem,) = overview(replace(cluster(), controllers=(Controller(starting, error="no answer"),))).problems
    assert (problem.text.summary, problem.text.causes) == ("the controller is starting", ())


def test_a_silent_controller_is_blamed_on_its_node_if_clients_fail_there() -> None:
    state = replace(cluster(), controllers=(Controller(pod("iris2", "controller"), error="no answer"),))
    state = change_documents(state, clients=(PortClients("10.20.30.1", "TCP", 80, "failing"),))
    (problem,) = (each for each in overview(state).problems if each.check == "controller")
    assert "iris2 forwards nothing" in problem.text.causes[0]


@pytest.mark.parametrize(("silent", "is_first_cause"), [(NODES, True), (["iris2"], False)])
def test_if_no_speaker_answers_the_nodes_may_be_down(silent: list[str], is_first_cause: bool) -> None:
    problems = overview(cluster(silent=silent)).problems
    *_, problem = (each for each in problems if each.check == "speakers")
    assert (problem.text.causes[0] == "its node is down, or cut off") == is_first_cause


def test_a_node_that_is_not_ready_is_an_error_although_its_pod_looks_as_if_it_started() -> None:
    state = replace(cluster(dead=["iris2"]), nodes={}, unread={"nodes": "not needed"}).mark_unread()
    speakers = (
        replace(each, host=None, pod=replace(each.pod, changed=format_time(state.read_at)))
        for each in state.speakers
    )
    problem, *_ = overview(replace(state, speakers=tuple(speakers))).problems
    assert (problem.severity, problem.about) == ("error", "iris2")


def test_a_node_that_gossip_has_forgotten_is_unreachable() -> None:
    summary = overview_with_a_move()
    nodes = tuple(replace(node, state="") if node.state == "dead" else node for node in summary.nodes)
    assert '"tag bad">unreachable<' in html.page(replace(summary, nodes=nodes), "1")


def test_a_second_owner_is_not_shown_as_a_move() -> None:
    move = Move(format_time(AT), "default/web", "iris1", "layer2", "iris1", "iris2 announced it", "iris2")
    words = " ".join(Reader(html.page(replace(overview(cluster()), moves=(move,)), "1")).words)
    assert "default/web – stayed on  iris1 iris2 announced it" in words


def test_many_vips_are_in_groups() -> None:
    services = {f"s{number:03}": (f"10.20.30.{number}",) for number in range(100)}
    # No node answers for three of the 100 VIPs.
    broken = {f"10.20.30.{number}" for number in range(3)}
    summary = overview(
        change_vips(cluster(services), lambda _, vip: {"answering": False} if vip.address in broken else {})
    )
    on_top, folded = html.page(summary, "1").split('<details id="vips-default">')
    assert (on_top.count("<code>10.20"), folded.count("<code>10.20")) == (3, 100), "what is broken is in view"


async def test_simultaneous_requests_read_the_cluster_once() -> None:
    async with open_cluster() as cluster:
        await cluster.make(resources.SERVICE_ACCOUNTS, "crier-viewer", "metallb-system")
        await cluster.make_service("web", "10.20.30.1")
        page = StatusPage(cluster.api, "metallb-system", "1")
        lists = 0
        pages = cluster.api.list_pages

        def counted(*args: object, **kwargs: object) -> object:
            nonlocal lists
            lists += args[0] is resources.SERVICES
            return pages(*args, **kwargs)  # type: ignore[arg-type]

        cluster.api.list_pages = counted  # type: ignore[method-assign, assignment]
        answers: list[int] = []

        async def ask() -> None:
            answers.append((await page.show()).status)

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(ask)
        assert answers == [200] * 20
        assert lists == 1
        assert await page.show() is await page.show(), "it is also rendered once"
        assert b"10.20.30.1" in (await page.document()).body


async def test_the_leader_does_not_read_the_services_again() -> None:
    """The Services can take a GiB, and the leading controller has them in memory."""
    async with open_cluster() as cluster:
        await cluster.make(resources.SERVICE_ACCOUNTS, "crier-viewer", "metallb-system")
        web = service("web", "10.20.30.1")
        page = StatusPage(cluster.api, "metallb-system", "1", lambda: {web.key: web})  # the leader's cache
        assert b"10.20.30.1" in (await page.document()).body
        assert "list services" not in cluster.faults.counted  # the requests so far


async def test_without_an_api_the_page_reports_an_error() -> None:
    async with open_cluster() as cluster:
        page = StatusPage(cluster.api, "metallb-system", "1")
        await cluster.make(resources.SERVICE_ACCOUNTS, "crier-viewer", "metallb-system")
        await cluster.make_service("web", "10.20.30.1")
        for known in (False, True):
            cluster.faults.set_outage(True)
            answer = await page.show()
            assert answer.status == 503
            assert "The Kubernetes API does not answer" in answer.body.decode()
            assert "<script>" in answer.body.decode(), "it tries again"
            assert (b"10.20.30.1" in answer.body) == known, "it shows the last known state"
            assert (await page.document()).status == 503
            cluster.faults.set_outage(False)
            assert (await page.show()).status == 200
            page._valid_until = 0.0  # as after some seconds


async def test_an_api_server_that_hangs_delays_the_page_only_for_some_seconds(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    page = StatusPage(Api.__new__(Api), "metallb-system", "1")
    monkeypatch.setattr(page, "_read_cluster", lambda _: trio.Event().wait())
    began = trio.current_time()
    answer = await page.show()
    assert trio.current_time() - began < REQUEST_TIMEOUT  # after which the HTTP server gives up
    assert (answer.status, answer.content_type) == (503, "text/html; charset=utf-8")
    assert "has not answered within" in answer.body.decode()


async def test_the_page_waits_as_long_as_speakers_answer(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    async def read_many(_: object) -> ClusterState:
        for _ in range(20):
            await trio.sleep(1.0)
            page._pods.on_progress()  # a speaker has answered, which restarts the timeout
        return ClusterState(namespace="metallb-system", read_at=0.0)

    async def at_once(work: Any) -> Any:
        return work()

    page = StatusPage(Api.__new__(Api), "metallb-system", "1")
    monkeypatch.setattr(page, "_read_cluster", read_many)
    monkeypatch.setattr("allocator.features.page.serve._in_thread", at_once)
    assert (await page.show()).status == 200


async def test_a_dead_node_does_not_slow_the_page(monkeypatch, autojump_clock) -> None:
    state = cluster(dead=["iris2"])

    async def respond(pod, *_):
        await trio.sleep(math.inf if pod.node == "iris2" else 0.1)
        return b"{}"

    async def fetch(pod):
        with suppress(Unreachable):
            await page._pods.fetch(pod, "/status", dict)

    async def read_cluster(_):
        async with trio.open_nursery() as nursery:
            for speaker in state.speakers:
                nursery.start_soon(fetch, speaker.pod)
        return state

    async def at_once(work=str):
        return work()

    page = StatusPage(Api.__new__(Api), "metallb-system", "1")
    monkeypatch.setattr(page, "_read_cluster", read_cluster)
    monkeypatch.setattr(page._pods, "_get_token", at_once)
    monkeypatch.setattr(page._pods, "_directly", respond)
    monkeypatch.setattr("allocator.features.page.serve._in_thread", at_once)
    waits = []
    for _ in range(2):
        await trio.sleep(60)
        began = trio.current_time()
        await page.show()
        waits.append(trio.current_time() - began)
    assert waits == pytest.approx([3.0, 0.7])  # on the virtual clock; the first reading finds the dead node


async def show_in_turn(page: StatusPage, monkeypatch, *states: ClusterState) -> str:
    """Let the page read these states, one after the other.  Return its last HTML."""
    monkeypatch.setattr(ClusterReader, "read", AsyncMock(side_effect=states))
    for _ in states:
        page._valid_until = -math.inf  # as after some seconds
        response = await page.show()
    return response.body.decode()


async def test_a_total_outage_is_in_the_title(monkeypatch) -> None:
    page = StatusPage(Api.__new__(Api), "metallb-system", "1")
    text = await show_in_turn(page, monkeypatch, replace(cluster(), read_at=AT - 30), cluster(silent=NODES))
    assert "<title>no speaker answers – Crier</title>" in text


@pytest.mark.parametrize(("age", "is_starting"), [(1, True), (60, False)])
async def test_the_page_knows_of_its_own_start_before_the_pod_shows_it(age, is_starting, monkeypatch) -> None:
    state = replace(cluster(), controllers=(Controller(pod("c", "controller"), error="connection refused"),))
    page = StatusPage(Api.__new__(Api), "metallb-system", "1", started_at=format_time(AT - age))
    assert ("the controller is starting" in await show_in_turn(page, monkeypatch, state)) == is_starting


async def test_a_new_service_does_not_inherit_the_events_of_a_deleted_one_with_its_name() -> None:
    async with open_cluster() as cluster:
        await cluster.make_service("web", "10.20.30.1")
        own = await cluster.api.get(resources.SERVICES, "web", namespace="default")
        for name, uid in (("old", "deleted"), ("new", Service.decode(own).uid)):
            about = {"kind": "Service", "namespace": "default", "name": "web", "uid": uid}
            source = {"component": "metallb-controller"}
            await cluster.make(resources.EVENTS, name, "default", involvedObject=about, source=source)
        pods = PodClient(cluster.api, "metallb-system", Via.NODE, 1.0)  # asks speakers; none exists here
        found = await ClusterReader(cluster.api, "metallb-system", pods).read(OPTIONS)  # as the page reads
        assert [event.name for event in found.events] == ["new"]


async def test_only_criers_events_are_read_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every user can create Events about their Services, of a MiB each, and under any name."""
    monkeypatch.setattr(reader, "MAX_EVENTS", 300_000)  # in bytes: three of the Events below
    monkeypatch.setattr("crier.kube.pages.MAX_PAGE", 600_000)  # bytes in each page of a list
    async with open_cluster() as cluster:
        await cluster.make(resources.SERVICE_ACCOUNTS, "crier-viewer", "metallb-system")
        await cluster.make_service("web", "10.20.30.1")
        about = {"kind": "Service", "namespace": "default", "name": "web"}
        for number in range(40):
            name = "metallb-speaker" if number % 2 else "someone"
            await cluster.make(
                resources.EVENTS,
                f"e{number:02}",
                "default",
                involvedObject=about,
                source={"component": name},
                reason="nodeAssigned",
                message="x" * 100_000,
            )
        pods = PodClient(cluster.api, "metallb-system", Via.NODE, 1.0)
        found = await ClusterReader(cluster.api, "metallb-system", pods).read(OPTIONS)
        # The limit is checked after each page of the list, so it can be exceeded.  The speakers have 20.
        # Messages are cut to 2048 characters, and a partial list is reported.
        assert 3 <= len(found.events) < 10
        assert max(len(event.message) for event in found.events) <= 2048
        assert {event.component for event in found.events} == {"metallb-speaker"}
        assert "events" in found.read_errors
        assert found.services_by_vip == {"10.20.30.1": ["default/web"]}


def test_the_page_says_why_the_owner_has_the_vip() -> None:
    state = change_vips(cluster(), lambda *_: {"reason": "waits", "reason_until": 1_800_000_060})
    words = "".join(Reader(html.page(overview(state), "1")).words)
    assert "while a preferred node must wait (until 2027-01-15T08:01:00Z)" in words


def test_a_list_of_services_that_repeats_each_night_is_sent_once() -> None:
    nights = summarize(*(silence("iris2", 86_400 * night, 8) for night in range(1, 31)))
    once = summarize(silence("iris2", 86_400, 8))
    assert len(nights.incidents) == 30
    assert html.page(nights, "1").count("default/s53") == html.page(once, "1").count("default/s53")


def test_many_gaps_push_only_older_gaps_out_of_the_timeline(monkeypatch) -> None:
    monkeypatch.setattr(timeline, "MAX_GAPS", len(SERVICES))
    gaps = (gap(ago, dict.fromkeys(SERVICES, 5)) for ago in (120, 60))
    page = html.page(summarize(silence("iris2", 600, 8), *gaps), "1")
    assert (page.count("07:59:05: no ready pod"), page.count("07:58:05: no ready pod")) == (44, 0)
    assert "07:50:08: paused" in page
    assert "44 older gaps are only in the list" in page
