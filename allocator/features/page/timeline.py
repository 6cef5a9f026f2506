"""Draws the last hour of the record of incidents, and nothing else.

There is a row for the network, one for each node, and one for each Service that had a gap.  Each incident is
a bar, and a label with its times, because a phone has neither room in a bar nor tooltips.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from allocator.features.page.elements import collapsible, fold_list
from allocator.features.page.name_lists import NameLists
from crier.diagnosis.incidents import IncidentLine
from crier.diagnosis.overview import Overview
from crier.kube.model.incidents import Cause, Kind
from crier.kube.model.timestamps import format_time, parse_time
from crier.ops.text import escape_html

HOUR: Final = 3600.0
MIN_SPAN: Final = 60.0
"""Shortest time in seconds that the drawing shows."""
MARGIN: Final = 1.1
"""The drawing begins a little before the first incident."""
MIN_WIDTH: Final = 0.5
"""Width of the shortest bar, in percent."""
MAX_OPEN: Final = 12
"""Number of rows of nodes, of rows of Services, and of labels in a row, that are not folded."""
MAX_GAPS: Final = 2000
"""Number of bars in the rows of Services.  Hundreds of Services can lose their pods every few seconds."""
MAX_TICKS: Final = 4
STEPS: Final = (20, 30, 60, 120, 300, 600, 900)
"""The possible intervals between two ticks of the time axis, in seconds."""
NETWORK, ALL_NODES = "the network", "all nodes"
"""The names of two rows.  No node can have them, because of the space."""
_WORDS: Final[dict[str, str]] = {
    Cause.PAUSE: "paused",
    Cause.REBOOT: "rebooted",
    Cause.REMOVED: "silent, then deleted",
    Cause.NO_POD: "no ready pod",
    Kind.NODE: "silent",
    Kind.NETWORK: "failed",
    Kind.CLUSTER: "all Services down",
    Kind.BGP: "no BGP session",
    Kind.CONNECTIONS: "connections ended",
}
"""The label of a cause, or else of a kind.  The others are their own labels."""

type Bar = tuple[IncidentLine, str]
"""An incident, and when it ended for one row; "" while it lasts."""


def draw(overview: Overview, lists: NameLists) -> str:
    """Return the time axis and the rows."""
    now, today = parse_time(overview.at), overview.at.partition("T")[0]
    rows, omitted = _collect_bars(overview, format_time(now - HOUR))
    first = min((parse_time(line.shown_at) for bars in rows.values() for line, _ in bars), default=0.0)
    span = min(HOUR, max(MIN_SPAN, MARGIN * (now - first)))

    def place(at: str) -> float:  # in percent of the width
        return round(100 * min(1.0, max(0.0, 1 - (now - parse_time(at or overview.at)) / span)), 2)

    def draw_rows(element_id: str, names: Iterable[str]) -> str:
        entries = [_draw_row(name, rows[name], place, today, lists) for name in names]
        return fold_list(f"timeline-{element_id}", "timeline", entries, MAX_OPEN, f"more {element_id}")

    step = next(step for step in STEPS if span / step <= MAX_TICKS)
    ticks = map(format_time, range(int(now - now % step), int(now - span), -step))
    axis = "".join(
        f'<text x="{place(at)}%" y="14">{at.partition("T")[2][: 8 if step < 60 else 5]}</text>'
        for at in ticks
        if 9 < place(at) < 91
    )
    common, services = [name for name in rows if " " in name], sorted(name for name in rows if "/" in name)
    nodes = sorted(rows.keys() - {*common, *services}, key=lambda name: (not rows[name], name))
    parts = draw_rows("rows", common), draw_rows("nodes", nodes), draw_rows("Services", services)
    note = f'<p class="none">{omitted:,} older gaps are only in the list of incidents.</p>' if omitted else ""
    return f'<svg class="axis" aria-hidden="true">{axis}</svg>{"".join(parts)}{note}'


def _collect_bars(overview: Overview, since: str) -> tuple[dict[str, list[Bar]], int]:
    """Return the bars of each row, the oldest first, and the number of those beyond `MAX_GAPS`."""
    rows: dict[str, list[Bar]] = {name: [] for name in (NETWORK, *(node.name for node in overview.nodes))}
    gaps = 0
    for line in overview.incidents:
        for name in _name_rows(line):
            if not (end := line.ends.get(name, line.end)) or end >= since:
                gaps += line.kind == Kind.SERVICE
                if line.kind != Kind.SERVICE or gaps <= MAX_GAPS:
                    rows.setdefault(name, []).insert(0, (line, end))
    return rows, max(0, gaps - MAX_GAPS)


def _name_rows(line: IncidentLine) -> Sequence[str]:
    if line.hits_all:
        return [NETWORK if line.kind == Kind.NETWORK else ALL_NODES]
    return line.services if line.kind == Kind.SERVICE else line.nodes or [line.subject]


def _draw_row(
    name: str, bars: Sequence[Bar], place: Callable[[str], float], today: str, lists: NameLists
) -> str:
    shapes, labels = ['<rect class="track" width="100%" height="100%" rx="3"/>'], []
    for line, end in bars:
        is_left_exact = line.is_begin_known or line.kind == Kind.CLUSTER  # the latter is a mark at its end
        is_exact = is_left_exact and line.is_end_known and line.count == 1
        tone = ("info" if line.is_planned else "bad") + ("" if is_exact else " inexact")
        left = min(place(line.shown_at), 100 - MIN_WIDTH)
        width = max(MIN_WIDTH, place(end) - left)
        shapes.append(f'<rect class="{tone}" x="{left}%" width="{width:.2f}%" height="100%"/>')
        words = escape_html(", ".join(_describe(line, end, today)))
        labels.append(f'<a class="{tone}" href="#incident-{escape_html(line.id)}">{words}</a> ')
    earlier, last = "".join(labels[:-MAX_OPEN]), "".join(labels[-MAX_OPEN:])
    folded = earlier and collapsible(f"timeline-of-{name}", f"{len(labels) - MAX_OPEN} earlier", earlier)
    svg = f'<svg aria-hidden="true">{"".join(shapes)}</svg>'
    style = ' class="service"' if "/" in name else ""
    return f"<li{style}>{lists.show_name(name)}<div>{svg}{folded}{last}</div></li>"


def _describe(line: IncidentLine, end: str, today: str) -> Iterator[str]:
    """Yield the parts of a label.  A time that nobody saw is called unknown; the list has its bound."""
    begin = _clock(line.begin, today) if line.is_begin_known else "unknown"
    until = "now" if not end else _clock(end, today) if line.is_end_known else "unknown"
    word = line.cause or line.kind
    times = begin if begin == until else f"{begin} to {until}"
    yield f"{times}: {_WORDS.get(word, word.replace('_', ' '))}"
    if line.count > 1:
        yield f"{line.count} times"
    if line.is_planned:
        yield "planned"


def _clock(at: str, today: str) -> str:
    return at.removeprefix(f"{today}T").removesuffix("Z").replace("T", " ")
