"""The timeline of the status page with changes within one second.  Events have no finer times."""

from __future__ import annotations

from dataclasses import replace

from allocator.features.page.timeline import NONE, find_announcements
from crier.diagnosis.history import Outage
from crier.diagnosis.overview import Overview
from crier.kube.model.timestamps import format_time
from tests.allocator.features.page.builders import overview_with_a_move

NOW = 1_800_000_000.0


def row(overview: Overview) -> list[tuple[str, float]]:
    """Return the nodes that served the only Service, each with the seconds."""
    (announcements,) = find_announcements(overview, NOW).values()
    return [(each.node, each.end - each.begin) for each in announcements]


def test_an_outage_ends_in_the_second_in_which_it_began() -> None:
    found, at = overview_with_a_move(), format_time(NOW - 100)
    last = found.moves[0].node
    outages = (Outage("default/web", at, at, ""),)
    assert row(replace(found, outages=outages)) == [("iris1", 300), (last, 200), (NONE, 0), (last, 100)]


def test_two_moves_in_one_second_are_both_shown() -> None:
    summary = overview_with_a_move()
    moves = tuple(replace(move, at=format_time(NOW - 100)) for move in summary.moves)
    assert row(replace(summary, moves=moves)) == [("iris1", 0), (moves[0].node, 100)]
