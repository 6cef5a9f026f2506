"""Everything that the user docs of the last release show is still there.

`released.txt` lists it, one thing to a line: flags, metrics, fields, routes, reasons of Events.
`surface()` lists what the present source offers.  A line "needs A: B" says that users of A must give the
argument or field B.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.compatibility import surface

RELEASED = Path(__file__).with_name("released.txt").read_text("utf-8").splitlines()


@pytest.fixture(scope="module")
def today() -> set[str]:
    return surface.surface()


def test_nothing_is_missing(today: set[str]) -> None:
    before = {line for line in RELEASED if not line.startswith("needs ")}
    gone = before - today
    texts = surface.texts() if gone else set()
    # `surface()` may miss a reason or a route, so it suffices that `texts`, all string literals, have it.
    events_and_routes = {
        line for line in gone if line.startswith(("Event ", "crier-controller /", "crier-speaker /"))
    }
    gone -= {line for line in events_and_routes if line.split()[-1] in texts}
    assert not gone


def test_nothing_that_existed_needs_more(today: set[str]) -> None:
    """A new argument or field of something older must be optional."""
    new = [line for line in today.difference(RELEASED) if line.startswith("needs ")]
    owners = {line: line.removeprefix("needs ").partition(": ")[0] for line in new}
    owner_patterns = {line: re.compile(rf"{re.escape(owner)}\b") for line, owner in owners.items()}
    assert not [line for line, owner in owner_patterns.items() if any(map(owner.match, RELEASED))]
