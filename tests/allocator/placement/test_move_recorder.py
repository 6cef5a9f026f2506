"""Tests that a Service's history gets each real move once, and no other.  `web` starts on node-1."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from allocator.placement.annotating import MAX_WRITES
from allocator.placement.displaced import MOVE_TIMEOUT, SETTLE_DELAY
from crier.kube.model.node import Node
from crier.kube.model.timestamps import format_time
from tests.allocator.placement.world import World, world_with_web_on_node_1

VIP, WEB = "10.20.30.1", "default/web"


@pytest.fixture
def world() -> World:
    made = world_with_web_on_node_1(VIP)
    made.writes.clear()
    return made


def history(world: World, key: str = WEB) -> list[str]:
    return [f"{each.before} {each.after}: {each.why}" for each in world.services[key].past_moves]


def causes(world: World) -> list[str]:
    return [each.cause for each in world.services[WEB].past_moves]


def pin(world: World, node: str) -> None:
    world.services[WEB] = replace(world.services[WEB], is_pinned_by_user=True)
    world.annotate("web", node)


@pytest.mark.parametrize("has_controller_failed", [False, True])
def test_a_failover_is_recorded_with_the_speakers_time_in_the_usual_write(
    world: World, has_controller_failed
) -> None:
    failed_at = format_time(world.now)
    if has_controller_failed:
        world = World(services=world.services, now=world.now + 300)
        world.configure()
    world.report_owner("web", "node-2", taken_over_at=failed_at, takeover_reason="power")
    world.wait(SETTLE_DELAY)
    world.wait(1000.0)
    assert (history(world), len(world.writes)) == (["node-1 node-2: power"], 1)
    assert world.services[WEB].past_moves[0].at == failed_at


def test_the_reason_outlasts_a_time_without_pods(world: World) -> None:
    world.report_owner("web", "node-2", takeover_reason="power")
    world.report_owner("web")
    world.wait(300.0)
    world.report_owner("web", "node-3", takeover_reason="new address")
    world.wait(SETTLE_DELAY)
    assert history(world) == ["node-1 node-3: power"]


@pytest.mark.parametrize("at", ["", "soon", "2099-01-01T00:00:00Z"])
def test_without_a_plausible_time_the_controller_uses_its_own(world: World, at: str) -> None:
    world.report_owner("web", "node-2", taken_over_at=at)
    world.wait(SETTLE_DELAY)
    assert world.services[WEB].past_moves[0].at == format_time(world.now - SETTLE_DELAY)


@pytest.mark.parametrize("owner", ["node-2", "node-1"])
def test_a_planned_move_stays_in_the_history_only_if_the_speakers_make_it(world: World, owner: str) -> None:
    world.report_owner("web", "node-1", safe_to="node-2", move_reason="CORDON")
    world.run_pass()
    world.report_owner("web", owner)
    world.wait(MOVE_TIMEOUT)
    assert history(world) == ["node-1 node-2: node-1 was cordoned or shut down"] * (owner == "node-2")


def test_a_users_move_is_recorded_once_it_has_happened(world: World) -> None:
    pin(world, "node-3")
    world.run_pass()
    assert not history(world)
    world.report_owner("web", "node-3")
    world.run_pass(blocked=frozenset({WEB}))
    assert not history(world)
    world.run_pass()
    world.wait(1000.0)
    assert history(world) == ["node-1 node-3: a user set the annotation crier.dev/node"]
    assert causes(world) == ["user"]


def test_the_controller_gives_up_if_a_webhook_removes_the_history(world: World) -> None:
    pin(world, "node-3")
    writes = []
    for _ in range(10):
        world.report_owner("web", "node-3")
        writes += world.lose_writes()
    assert len(writes) == MAX_WRITES


@pytest.mark.parametrize("annotated", ["", "node-2", "unknown"])
def test_an_edit_that_moves_nothing_is_no_move(world: World, annotated: str) -> None:
    world.annotate("web", annotated)
    world.wait(MOVE_TIMEOUT)
    assert (world.node_of("web"), history(world)) == ("node-1", [])


def test_the_first_announcement_is_no_move(world: World) -> None:
    assert world.allocate("new", "10.20.30.2", local=True) != "node-1"
    world.report_owner("new", "node-1")
    world.wait(SETTLE_DELAY)
    assert (world.node_of("new"), history(world, "default/new")) == ("node-1", [])


def test_the_history_keeps_the_last_five_failovers(world: World) -> None:
    for number in range(1, 8):
        world.report_owner("web", f"node-{1 + number % 2}", takeover_reason=str(number))
        world.wait(SETTLE_DELAY)
    assert [each.why for each in world.services[WEB].past_moves] == list("76543")


@pytest.mark.parametrize("change", [lambda world: world.delete("web"), lambda world: pin(world, "node-4")])
def test_a_waiting_entry_does_not_undo_the_users_next_change(world: World, change) -> None:
    pin(world, "node-3")
    world.report_owner("web", "node-3")
    change(world)
    assert not world.lose_writes()


def test_the_controller_does_not_guess_that_a_preference_has_moved_a_vip(world: World) -> None:
    preferred = [{"weight": 1, "preference": {"matchLabels": {"fast": "yes"}}}]
    nodes = Node(name="node-1", labels={"fast": "yes"}), Node(name="node-2")
    world.configure(*nodes, preferredNodeSelectors=preferred)
    for owner in ("node-2", "node-1"):
        world.report_owner("web", owner)
        world.wait(SETTLE_DELAY)
    assert history(world)[0] == "node-2 node-1: the speaker gave no reason"
    assert causes(world) == ["", ""]


def test_the_history_and_the_event_have_the_speakers_cause(world: World) -> None:
    world.report_owner("web", "node-2", takeover_reason="power", takeover_cause="owner_failed")
    world.wait(SETTLE_DELAY)
    (event,) = world.writes[0].events
    assert (causes(world), event.cause) == (["owner_failed"], "owner_failed")
    assert event.message.endswith('not on "node-1": power')


@pytest.mark.parametrize("reason", ["CORDON", "TERMINATING_POD"])
def test_the_controller_stores_the_cause_of_its_own_move(world: World, reason: str) -> None:
    world.set_pods("web", node_2="ready")
    world.report_owner("web", "node-1", safe_to="node-2", move_reason=reason)
    world.run_pass()
    world.report_owner("web", "node-2", unanswered=("TCP/80/192.0.2.9",), answered_before_by="node-1")
    world.run_pass()
    assert [event.cause for write in world.writes for event in write.events] == [reason.lower(), "undone"]
    assert [each["cause"] for each in json.loads(world.writes[-1].moves)["moves"]] == [
        "undone",
        reason.lower(),
    ]
