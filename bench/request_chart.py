"""Draws the README's chart of the HTTP requests through an ingress, from a node's death to its return.

    python bench/request_chart.py [LOGS]

With the `--logs` directory of `bench/whole_failure.py`, it first replaces the requests that
`bench/requests.json` records.  The dead node had the VIP.  Of several runs, the chart has the median one, by
the number of requests that failed or were slow.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench import svg
from bench.whole_failure import HTTP_CLIENTS, LAN, SYSTEMS, read_attempts
from lab.application.attempts import TIMEOUT, Attempt
from lab.application.cluster import VICTIM
from lab.application.outages import Phase

REQUESTS: Final = Path(__file__).with_name("requests.json")
CHART: Final = Path(__file__).parents[1] / "docs/images/requests.svg"
SECONDS: Final = range(-5, 110)
"""The seconds after the death that have a bar."""
LEGEND: Final = {"failed": "#cf222e", "served after more than 1 s": "#e3a008", "served": "#c6dfcc"}
EVENTS: Final = ("the node dies", "Kubernetes notices", "the node boots")

# The layout, in pixels.
WIDTH: Final = 840
MARGIN: Final = 16
FIRST_BAR: Final = 134
BAR_WIDTH: Final = 6
BAR_HEIGHT: Final = 40
FIRST_ROW: Final = 70
ROW_HEIGHT: Final = 70
LEGEND_LEFTS: Final = (FIRST_BAR, 220, 450)
TICK_SECONDS: Final = 20


class Row(NamedTuple):
    """What one client saw in one run."""

    system: str
    policy: str
    events: Sequence[float]
    """For each of `EVENTS`, the seconds since the death."""
    counts: Sequence[Sequence[int]]
    """For each of `SECONDS`, the requests that began in it, in the order of `LEGEND`."""

    @property
    def harmed(self) -> int:
        return sum(failed + slow for failed, slow, _ in self.counts)


def count_requests(attempts: Sequence[Attempt], died_at: float) -> list[list[int]]:
    counts = {second: [0] * len(LEGEND) for second in SECONDS}
    for each in attempts:
        # A request that the death interrupted counts as begun then.
        began_at = max(each.began_at, died_at) if each.ended_at > died_at else each.began_at
        if bar := counts.get(int((began_at - died_at) // 1)):
            bar[0 if each.error else 1 if each.ended_at - each.began_at > TIMEOUT else 2] += 1
    return list(counts.values())


def read_run(directory: Path, system: str, policy: str) -> Row:
    starts = [Phase(*each).start for each in json.loads((directory / "phases.json").read_bytes())]
    attempts = read_attempts([directory / f"{LAN}-clients.log"])[HTTP_CLIENTS[policy].name(VICTIM)]
    events = [round(start - starts[0], 1) for start in starts]
    return Row(SYSTEMS[system], policy, events, count_requests(attempts, starts[0]))


def read_median_runs(logs: Path) -> Iterator[Row]:
    for policy in HTTP_CLIENTS:
        for system in SYSTEMS:
            runs = [read_run(each.parent, system, policy) for each in logs.glob(f"{system}-*/phases.json")]
            if not runs or any(len(each.events) != len(EVENTS) for each in runs):
                sys.exit(f"{logs} needs runs of {SYSTEMS[system]} in which Kubernetes notices the death")
            yield sorted(runs, key=lambda each: each.harmed)[len(runs) // 2]


def read_recorded() -> list[Row]:
    return [Row(*each) for each in json.loads(REQUESTS.read_bytes())]


def draw(rows: Sequence[Row]) -> str:
    """Return an SVG image with a row for each client, and a bar for each second."""
    axis = FIRST_ROW + ROW_HEIGHT * len(rows) - MARGIN
    title = "HTTP requests through an ingress controller when one of three nodes dies (a bar for each second)"
    parts = [svg.text(MARGIN, 24, title)]
    for number, row in enumerate(rows):
        parts += _draw_row(row, top=FIRST_ROW + number * ROW_HEIGHT)
    for second in range(0, SECONDS.stop, TICK_SECONDS):
        parts.append(svg.text(_position(second), axis, f"{second} s", anchor="middle"))
    for left, (label, color) in zip(LEGEND_LEFTS, LEGEND.items(), strict=True):
        parts += [svg.box(left, axis + 20, 12, 12, color), svg.text(left + 18, axis + 26, label)]
    return svg.image(WIDTH, axis + 48, parts)


def _draw_row(row: Row, top: int) -> Iterator[str]:
    yield f'<g font-weight="bold">{svg.text(MARGIN, top + 11, row.system)}</g>'
    yield svg.text(MARGIN, top + 29, f"policy {row.policy}")
    for second, counts in zip(SECONDS, row.counts, strict=True):
        bottom = top + BAR_HEIGHT
        for number, color in enumerate(LEGEND.values(), 1):
            edge = top + BAR_HEIGHT - round(BAR_HEIGHT * sum(counts[:number]) / max(1, sum(counts)))
            if edge < bottom:
                yield svg.box(_position(second), edge, BAR_WIDTH - 1, bottom - edge, color)
            bottom = edge
    for label, moment in zip(EVENTS, row.events, strict=True):
        yield svg.box(_position(moment) - 1, top - 16, 1, BAR_HEIGHT + 16, "#59636e")
        yield f'<g font-size="12" fill="#59636e">{svg.text(_position(moment) + 4, top - 10, label)}</g>'


def _position(second: float) -> int:
    return round(FIRST_BAR + BAR_WIDTH * (second - SECONDS.start))


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("logs", type=Path, nargs="?", help="the --logs directory of bench/whole_failure.py")
    if logs := parser.parse_args().logs:
        rows = ",\n".join(json.dumps(row, separators=(",", ":")) for row in read_median_runs(logs))
        REQUESTS.write_text(f"[\n{rows}\n]\n", encoding="utf-8")
    CHART.write_text(draw(read_recorded()), encoding="utf-8")


if __name__ == "__main__":
    main()
