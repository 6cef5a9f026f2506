"""Tests the status page's timeline with changes within one second, the resolution of Events.

`overview_with_a_move()` summarizes the nodes iris1 to iris3, of which iris2 is dead, at 08:00 (Unix time
1,800,000,000).  The VIP 10.20.30.1 of default/web came to iris1 at 07:50, and to its present node at 07:55.
Its `moves` have the newest first.
"""

from __future__ import annotations

from dataclasses import replace

from allocator.features.page.timeline import NO_NODE, find_announcements
from crier.diagnosis.incidents import Outage
from crier.diagnosis.overview import Overview
from crier.kube.model.timestamps import format_time
from tests.allocator.features.page.builders import overview_with_a_move

NOW = 1_800_000_000.0


def row(overview: Overview) -> list[tuple[str, float]]:
    """Return the nodes that served the only Service, each with the seconds."""
    (announcements,) = find_announcements(overview, NOW).values()
    return [(each.node, each.end - each.begin) for each in announcements]


def test_an_outage_ends_in_the_second_in_which_it_began() -> None:
    overview, at = overview_with_a_move(), format_time(NOW - 100)
    owner = overview.moves[0].node
    outages = (Outage("default/web", at, at, ""),)  # Service, begin, end, reason
    assert row(replace(overview, outages=outages)) == [
        ("iris1", 300),
        (owner, 200),
        (NO_NODE, 0),
        (owner, 100),
    ]


def test_two_moves_in_one_second_are_both_shown() -> None:
    summary = overview_with_a_move()
    moves = tuple(replace(move, at=format_time(NOW - 100)) for move in summary.moves)
    assert row(replace(summary, moves=moves)) == [("iris1", 0), (moves[0].node, 100)]


def test_a_deleted_service_gets_no_row():
    assert find_announcements(replace(overview_with_a_move(), vips=()), NOW) == {}
