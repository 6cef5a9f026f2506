"""Draws the phases of a VIP from the table in `speaker/dataplane/ownership/machine.py`.

`hack/reference.py` writes the result into docs/internals/failover.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from speaker.dataplane.ownership.machine import ROWS

MARK: Final = "<!-- From here on: made by hack/reference.py from machine.py. -->\n"


def reference() -> Iterator[str]:
    yield "\n```mermaid\nstateDiagram-v2\n    [*] --> Idle\n"
    arrows: dict[tuple[str, str], list[str]] = {}
    for (phase, result), row in ROWS.items():
        if row.next_phase not in (None, phase):
            arrows.setdefault((phase.__name__, row.next_phase.__name__), []).append(result.value)
    for (start, end), results in arrows.items():
        yield f"    {start} --> {end}: {', '.join(results)}\n"
    yield "```\n"
