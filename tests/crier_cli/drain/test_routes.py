"""Tests how `crier drain` and `undrain` wait for the BGP routes of node a to leave and return.

A drain first adds the community GRACEFUL_SHUTDOWN, so that the peers x and y prefer node b, and then
withdraws the routes.  The speakers' documents are stubs.  A check returns the nodes or peers that it has
found, its fault ("" after a success), and the seconds.  Routes are not `visible` if FRR runs the sessions.
`wait_for_check` repeats a check every `POLL_INTERVAL` until it succeeds, times out, or finds the routes not
visible (`ROUTES_UNKNOWN`).  A route's `graceful_shutdown` lists the peers that get the community; the others
are `normal_peers`.  A `BgpPlacement` has the peers to which a speaker intends to announce a Service, or its
`objection`.  `EXCLUDED` means that it still sees the drain's label on its node.
"""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from crier.diagnosis.address_groups import AddressGroup
from crier.documents.speaker_documents import (
    BgpPlacement,
    RoutesDocument,
    ServicePlacement,
    SpeakerBgpSession,
    SpeakerDocument,
    SpeakerRoute,
    WhyDocument,
)
from crier.inspect.cluster import Speaker
from crier.inspect.pod_client import Unreachable
from crier_cli.common.command import Command
from crier_cli.drain import routes
from crier_cli.drain.steps import POLL_INTERVAL, ROUTES_UNKNOWN, CheckResult, wait_for_check
from speaker.controlplane.bgp.service_routes import NotRouted

WEB, WEB6 = "198.51.100.1", "2001:db8::1"
GROUP = AddressGroup((WEB,), ("default/web",))

Reply = RoutesDocument | str
"""An answer of a speaker, or the error message if it does not answer."""


def announcing(node: str, *routes: SpeakerRoute) -> RoutesDocument:
    return RoutesDocument(node, visible=True, routes=routes)


def stub_speakers(answers: dict[str, list[Reply]]) -> tuple[Command, tuple[Speaker, ...]]:
    """Return a command and its speakers, which give these answers one after the other and repeat the last."""

    async def fetch(pod: str, path: str, form: type, timeout: float) -> RoutesDocument:
        assert (path.partition("?")[0], form) == ("/routes", RoutesDocument)
        await trio.lowlevel.checkpoint()
        reply = answers[pod].pop(0) if len(answers[pod]) > 1 else answers[pod][0]
        if isinstance(reply, str):
            raise Unreachable(reply)
        return reply

    state: Any = SimpleNamespace(pods=SimpleNamespace(fetch=fetch))
    speakers: Any = tuple(SimpleNamespace(node=node, pod=node, error="") for node in answers)
    return state, speakers


@pytest.mark.parametrize("prefix", [f"{WEB}/32", "198.51.100.0/24", "0.0.0.0/0"])
async def test_a_route_may_be_an_aggregate(prefix: str) -> None:
    route = SpeakerRoute(prefix, peers=("x", "y"), graceful_shutdown=("y",))
    command, speakers = stub_speakers({"a": [announcing("a", route)], "b": [announcing("b")]})
    state = await routes.read_announcements(command, speakers, (WEB, WEB6))
    assert state.announcement_by(WEB, "a").peers == frozenset({"x", "y"})
    assert state.announcement_by(WEB, "a").normal_peers == frozenset({"x"})
    assert state.list_other_nodes(GROUP, "b") == ("a",)  # the nodes except b that have normal peers
    assert not state.announcement_by(WEB6, "a").peers
    assert state.list_other_nodes(GROUP, "a") == ()


async def test_nodes_with_unknown_routes_have_the_reason() -> None:
    command, speakers = stub_speakers({"a": [RoutesDocument("a", visible=False)], "b": ["no answer"]})
    state = await routes.read_announcements(command, speakers, (WEB,))
    assert state.errors == {"a": ROUTES_UNKNOWN, "b": "no answer"}


async def wait_for_others(command: Command, speakers: tuple[Speaker, ...], timeout: float) -> CheckResult:
    """Wait until all BGP peers prefer other nodes to the node `a`."""
    return await wait_for_check(
        partial(routes.check_other_nodes_preferred, command, speakers, GROUP, "a"), timeout
    )


async def wait_for_withdrawal(command: Command, speakers: tuple[Speaker, ...], timeout: float) -> str:
    return (
        await wait_for_check(partial(routes.check_withdrawn, command, speakers, (WEB,), "a"), timeout)
    ).fault


async def test_it_waits_until_all_peers_prefer_other_nodes(autojump_clock: trio.testing.MockClock) -> None:
    web = f"{WEB}/32"
    command, speakers = stub_speakers(
        {
            "a": [
                announcing("a", SpeakerRoute(web, peers=("x", "y"))),
                announcing("a", SpeakerRoute(web, peers=("x", "y"), graceful_shutdown=("x",))),
                announcing("a", SpeakerRoute(web, peers=("x", "y"), graceful_shutdown=("x", "y"))),
            ],
            "b": [
                announcing("b"),
                announcing("b"),
                announcing("b"),
                announcing("b", SpeakerRoute(web, peers=("x",))),
            ],
        }
    )
    assert await wait_for_others(command, speakers, 10) == ("b", "", pytest.approx(3 * POLL_INTERVAL))


@pytest.mark.parametrize(
    ("mine", "theirs", "why"),
    [
        (
            announcing("a", SpeakerRoute(f"{WEB}/32", peers=("x",))),
            announcing("b"),
            "x was not yet asked to prefer other nodes",
        ),
        (
            announcing("a"),
            announcing("b", SpeakerRoute(f"{WEB}/32", peers=("x",), graceful_shutdown=("x",))),
            "no other node announces",
        ),
        (announcing("a"), "gone", "no other node announces 198.51.100.1; no answer from b"),
        ("gone", announcing("b", SpeakerRoute(f"{WEB}/32", peers=("x",))), "a: gone"),
    ],
)
async def test_the_reason_after_the_timeout(
    mine: Reply, theirs: Reply, why: str, autojump_clock: trio.testing.MockClock
) -> None:
    command, speakers = stub_speakers({"a": [mine], "b": [theirs]})
    result = await wait_for_others(command, speakers, 3)
    assert why in result.fault
    assert result.seconds == pytest.approx(3, abs=POLL_INTERVAL)


async def test_it_does_not_wait_for_invisible_routes(autojump_clock: trio.testing.MockClock) -> None:
    began = trio.current_time()
    command, speakers = stub_speakers(
        {"a": [RoutesDocument("a", visible=False)], "b": [RoutesDocument("b", visible=False)]}
    )
    assert (await wait_for_others(command, speakers, 30)).fault == ROUTES_UNKNOWN
    assert await wait_for_withdrawal(command, speakers, 30) == ROUTES_UNKNOWN
    assert trio.current_time() - began < 1


async def test_it_waits_until_no_peer_has_the_route(autojump_clock: trio.testing.MockClock) -> None:
    route = SpeakerRoute(f"{WEB}/32", peers=("x",), graceful_shutdown=("x",))
    command, speakers = stub_speakers(
        {"a": [announcing("a", route), announcing("a")], "b": [announcing("b", route)]}
    )
    assert await wait_for_withdrawal(command, speakers, 3) == ""
    command, speakers = stub_speakers({"a": [announcing("a", route)]})
    assert await wait_for_withdrawal(command, speakers, 1) == f"a still announces {WEB} to x"


# ------------------------------------------------------------------------------------------ coming back

PLACED = BgpPlacement(("x", "y"))
UP = SpeakerDocument(
    "a", bgp=(SpeakerBgpSession("x", state="Established"), SpeakerBgpSession("y", state="Active"))
)
DOWN = SpeakerDocument("a", bgp=(SpeakerBgpSession("x", state="Idle"),))


def stub_node_a(
    *turns: tuple[BgpPlacement, SpeakerDocument, RoutesDocument] | str,
) -> tuple[Command, tuple[Speaker, ...]]:
    """Return a command and the speaker `a`.  Each turn has its answers to /why, /status and /routes."""
    asked = -1

    async def fetch(pod: str, path: str, form: type, timeout: float) -> object:
        nonlocal asked
        await trio.lowlevel.checkpoint()
        path = path.partition("?")[0]
        asked += path == "/why"
        turn = turns[min(asked, len(turns) - 1)]
        if isinstance(turn, str):
            raise Unreachable(turn)
        placement, status, announced = turn
        why = WhyDocument("a", services={"default/web": ServicePlacement(bgp=placement)})
        return {"/why": why, "/status": status, "/routes": announced}[path]

    state: Any = SimpleNamespace(pods=SimpleNamespace(fetch=fetch))
    speakers: Any = (SimpleNamespace(node="a", pod="a", error=""),)
    return state, speakers


async def wait_for_return(
    command: Command, speakers: tuple[Speaker, ...], timeout: float, drained: tuple[str, ...] = ()
) -> CheckResult:
    """Wait until the node `a` announces `WEB` as before a drain.  `drained`: addresses that return later."""
    return await wait_for_check(
        partial(routes.check_announced, command, speakers, GROUP, "a", drained), timeout
    )


async def test_it_waits_until_all_established_sessions_announce_it_normally(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """The session with y is not established, so the check does not wait for it, but still names it."""
    web = f"{WEB}/32"
    command, speakers = stub_node_a(
        (BgpPlacement(objection=NotRouted.EXCLUDED.text), UP, announcing("a")),
        (PLACED, UP, announcing("a")),
        (PLACED, UP, announcing("a", SpeakerRoute(web, peers=("x",), graceful_shutdown=("x",)))),
        (PLACED, UP, announcing("a", SpeakerRoute(web, peers=("x",)))),
    )
    assert await wait_for_return(command, speakers, 10) == ("x, y", "", pytest.approx(3 * POLL_INTERVAL))


async def test_an_aggregate_is_normal_after_its_last_address() -> None:
    """An aggregate keeps the community while it contains an address that is still drained."""
    shutdown = announcing("a", SpeakerRoute("198.51.100.0/24", peers=("x",), graceful_shutdown=("x",)))
    command, speakers = stub_node_a((PLACED, UP, shutdown))
    assert (await wait_for_return(command, speakers, 10, ("198.51.100.7",))).fault == ""
    result = await wait_for_return(command, speakers, 0, ("198.51.101.7",))
    assert result.fault == f"x is still asked to prefer other nodes for {WEB}"


@pytest.mark.parametrize("objection", [None, NotRouted.NO_LOCAL_ENDPOINT.text])
async def test_a_service_without_bgp_routes_needs_no_wait(objection: str | None) -> None:
    command, speakers = stub_node_a((BgpPlacement(objection=objection), UP, announcing("a")))
    assert (await wait_for_return(command, speakers, 10))[:2] == ("", "")


@pytest.mark.parametrize(
    ("turn", "why", "waited"),
    [
        ((PLACED, UP, announcing("a")), f"{WEB} is not yet announced to x", True),
        ((PLACED, DOWN, announcing("a")), "a has no established session with x, y", True),
        ((BgpPlacement(objection=NotRouted.EXCLUDED.text), UP, announcing("a")), "does not know yet", True),
        ((PLACED, UP, RoutesDocument("a", visible=False)), ROUTES_UNKNOWN, False),  # waiting cannot help
        ("refused", "the speaker on a does not answer: refused", False),  # an exception ends the wait
    ],
)
async def test_the_reason_why_it_is_not_announced(
    turn: tuple[BgpPlacement, SpeakerDocument, RoutesDocument] | str,
    why: str,
    waited: bool,
    autojump_clock: trio.testing.MockClock,
) -> None:
    command, speakers = stub_node_a(turn)
    result = await wait_for_return(command, speakers, 30)
    assert why in result.fault
    assert (result.seconds >= 30) == waited
