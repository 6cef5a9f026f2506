"""Tests how the moves and outages of a Service are derived from its Events.

`assigned_event(service, node, time)` says that a node has started to announce it.  `reconstruct_moves(events,
owners)` returns `Move(at, service, node, protocol, before, why, second)`, the newest first.  `owners` has
each Service's present node; `second` announced it, too (split brain).  An `Outage` is (service, begin, end,
why).  `assigned` and `not_announced` are the speaker's Events, whose `facts` repeat the message as fields.
"""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from crier.diagnosis.history import (
    Move,
    list_moves,
    reconstruct_moves,
)
from crier.kube.model.move_history import PastMove, format_history
from crier.kube.model.timestamps import parse_time
from speaker.controlplane.status.events import assigned
from tests.crier_cli.builders import assigned_event, event
from tests.speaker.controlplane.builders import service

FIRST, THEN, LAST = (f"2026-01-01T00:00:0{second}Z" for second in (1, 5, 9))


def test_a_move_names_the_previous_node() -> None:
    assert reconstruct_moves(
        [assigned_event("default/web", "a", FIRST), assigned_event("default/web", "b", THEN)], {}
    ) == (
        Move(THEN, "default/web", "b", "layer2", "a"),
        Move(FIRST, "default/web", "a", "layer2", ""),
    )


@given(st.text(min_size=1, max_size=40), st.text(max_size=40))
def test_the_facts_of_an_event_are_read_as_a_speaker_writes_them(node: str, why: str) -> None:
    written = assigned(service("web"), node, why=why)
    (move,) = reconstruct_moves(
        [event("default/web", written.reason, "changed text", FIRST, facts=written.facts)], {}
    )
    assert (move.node, move.protocol, move.why) == (node, "layer2", why)


def test_metallbs_speakers_write_only_a_text() -> None:
    message = assigned(service("web"), "a", why="no answer from b: it is down").message
    (move,) = reconstruct_moves([event("default/web", "nodeAssigned", message, FIRST)], {})
    assert (move.node, move.protocol, move.why) == ("a", "layer2", "no answer from b: it is down")


def test_a_repeated_event_is_two_moves() -> None:
    # Kubernetes merges repeated Events, and keeps the first and the last time.
    events = [assigned_event("default/web", "a", LAST, first=FIRST), assigned_event("default/web", "b", THEN)]
    assert [move.node for move in reconstruct_moves(events, {})] == ["a", "b", "a"]


def test_the_owners_event_is_the_last_of_the_last_second() -> None:
    events = [assigned_event("default/web", "a", THEN), assigned_event("default/web", "b", THEN)]
    for owner in "ab":
        assert reconstruct_moves(events, {"default/web": owner})[0].node == owner


def test_events_of_an_earlier_second_are_ordered_by_resource_version() -> None:
    events = [
        assigned_event("default/web", "a", FIRST, revision=1),
        assigned_event("default/web", "b", FIRST, revision=2),
        assigned_event("default/web", "a", LAST, revision=3),
    ]
    assert [move.node for move in reconstruct_moves(events, {"default/web": "a"})] == ["a", "b", "a"]


@given(st.text(), st.text(max_size=40))
def test_any_message_is_at_most_one_move(message: str, at: str) -> None:
    assert len(reconstruct_moves([event("default/web", "nodeAssigned", message, at)], {})) <= 1


def test_a_node_that_was_cut_off_is_only_a_second_owner() -> None:
    """The owner has no newer Event, so it has never stopped.  Its own Event can have expired."""
    events = [assigned_event("default/web", "a", FIRST), assigned_event("default/web", "b", THEN)]
    for known in (events, events[1:]):
        last = reconstruct_moves(known, {"default/web": "a"})[0]
        assert last == Move(THEN, "default/web", "a", "layer2", "a", "b announced it, too, for a while", "b")
    assert reconstruct_moves(events, {"default/web": "c"})[0].node == "b", "the Event of c is on its way"


def test_all_nodes_that_started_after_the_owner_are_second_owners() -> None:
    events = [assigned_event("default/web", *each) for each in (("a", FIRST), ("b", THEN), ("c", LAST))]
    found = reconstruct_moves(events, {"default/web": "a"})
    assert [(move.node, move.second) for move in found] == [("a", "c"), ("a", "b"), ("a", "")]


def test_a_remembered_move_replaces_its_event_and_outlives_it() -> None:
    web, long_ago = service("web"), "2025-12-24T03:00:00Z"
    remembered = [
        PastMove("2099-01-01T00:00:00Z", "x", "y", "forged"),
        PastMove(FIRST, "a", "b", "cordon"),
        PastMove(long_ago, "b", "c", "power"),
    ]
    web = replace(web, history=format_history(remembered, web.uid))
    events = [assigned_event(web.key, "b", THEN), assigned_event(web.key, "c", LAST)]
    moves = list_moves([web], events, {}, parse_time(LAST))
    assert [(each.at, each.node, each.why) for each in moves] == [
        (LAST, "c", ""),
        (FIRST, "b", "cordon"),
        (long_ago, "c", "power"),
    ]


def started(node: str, at: str, why: str, cause: str = ""):
    announcement = assigned(service("web"), node, why=why, cause=cause)
    return event("default/web", "nodeAssigned", announcement.message, at, facts=announcement.facts)


def test_two_quick_failures_are_not_shown_as_one() -> None:
    web = service("web")
    stored = PastMove(THEN, "c", "a", "no answer from b", "owner_failed")
    web = replace(web, history=format_history([stored], web.uid))
    events = [started("b", FIRST, "no answer from c"), started("a", THEN, "no answer from b")]
    newest, _ = list_moves([web], events, {}, parse_time(LAST))
    assert (newest.before, newest.why) == ("b", "no answer from b")
    (only,) = list_moves([web], [], {}, parse_time(LAST))
    assert (only.before, only.why) == ("c", "it left c; then no answer from b")
