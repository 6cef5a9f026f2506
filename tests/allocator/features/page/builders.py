"""Builds the overview of a cluster for tests of the status page."""

from __future__ import annotations

from dataclasses import replace

from crier.diagnosis.overview import Overview, overview
from tests.crier_cli.builders import assigned_event, cluster


def overview_with_a_move() -> Overview:
    """Return the overview at 08:00.  iris2 is dead; `web` came to iris1 at 07:50, and moved at 07:55."""
    owner = overview(cluster()).vips[0].owner
    events = (
        assigned_event("default/web", "iris1", "2027-01-15T07:50:00Z"),
        assigned_event("default/web", owner, "2027-01-15T07:55:00Z"),
    )
    summary = overview(cluster(dead=["iris2"], events=events))
    return replace(summary, at="2027-01-15T08:00:00Z")
