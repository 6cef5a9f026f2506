"""Draws the manual's chart of the outage after a power loss, from the samples of `bench/failover.py`.

    python bench/outage_chart.py [SAMPLES.json]

With a file of samples, it first replaces the outages that `bench/outages.json` records.
"""

from __future__ import annotations

import argparse
import json
import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Final

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench import svg
from bench.tables.failover import Book, Sample

OUTAGES: Final = Path(__file__).with_name("outages.json")
CHART: Final = Path(__file__).parents[1] / "docs/images/outage.svg"
LABELS: Final = {
    "crier": "Crier, default",
    "keepalived": "keepalived, default",
    "metallb": "MetalLB, default",
    "crier-10ms": "Crier, shortest setting",
    "keepalived-10ms": "keepalived, shortest setting",
}
NODES: Final = 3
TICKS: Final = {10: "10 ms", 100: "100 ms", 1_000: "1 s", 10_000: "10 s"}

# The layout, in pixels.
WIDTH: Final = 780
MARGIN: Final = 16
FIRST_TICK: Final = 250
DECADE: Final = 140
FIRST_ROW: Final = 70
ROW_HEIGHT: Final = 32


def select_outages(samples: Sequence[Sample]) -> dict[str, list[float]]:
    """Return each system's outages in milliseconds, for the row `power-off`."""
    runs = [
        each
        for each in samples
        if (each.scenario, each.nodes, each.service) == ("power-off", NODES, "web") and not each.undone
    ]
    return {system: [each.outage for each in runs if each.system == system] for system in LABELS}


def draw(outages: Mapping[str, Sequence[float]]) -> str:
    """Return an SVG image with a row for each system, and a dot for each run."""
    axis = FIRST_ROW + ROW_HEIGHT * len(LABELS)
    parts = [
        svg.text(MARGIN, 24, "Outage when the address's node loses power (a dot for each run, log scale)"),
        svg.text(WIDTH - MARGIN, 44, "median", anchor="end"),
    ]
    for milliseconds, label in TICKS.items():
        x = _position(milliseconds)
        parts.append(f'<path d="M{x} {FIRST_ROW - MARGIN}V{axis - MARGIN}" stroke="#d1d9e0"/>')
        parts.append(svg.text(x, axis, label, anchor="middle"))
    for row, system in enumerate(LABELS):
        parts += _draw_row(system, outages[system], y=FIRST_ROW + row * ROW_HEIGHT)
    return svg.image(WIDTH, axis + MARGIN, parts)


def _draw_row(system: str, outages: Sequence[float], y: int) -> Iterator[str]:
    color = "#0969da" if system.startswith("crier") else "#59636e"
    yield svg.text(MARGIN, y, LABELS[system])
    for outage in outages:
        yield f'<circle cx="{_position(outage)}" cy="{y}" r="6" fill="{color}" opacity="0.4"/>'
    yield svg.text(WIDTH - MARGIN, y, f"{median(outages):,.0f} ms", anchor="end")


def _position(milliseconds: float) -> int:
    return round(FIRST_TICK + DECADE * math.log10(milliseconds / min(TICKS)))


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("samples", type=Path, nargs="?", help="the --json file of bench/failover.py")
    if samples := parser.parse_args().samples:
        outages = select_outages(Book(samples).samples)
        if missing := [system for system, runs in outages.items() if not runs]:
            parser.error(f"{samples} has no power-off of {', '.join(missing)}")
        OUTAGES.write_text(json.dumps(outages, indent=1) + "\n", encoding="utf-8")
    CHART.write_text(draw(json.loads(OUTAGES.read_text(encoding="utf-8"))), encoding="utf-8")


if __name__ == "__main__":
    main()
