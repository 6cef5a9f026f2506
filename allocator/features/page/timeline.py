"""Draws the status page's timeline: which node announced each Service in the last hour.

Each Service gets a row of bars, one for each node that announced it, and a gap for each outage and each
time without knowledge.  The gaps come from the record of incidents, and the nodes from the Services' moves.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from allocator.features.page.elements import collapsible
from crier.diagnosis.overview import Overview
from crier.kube.model.timestamps import format_time, parse_time
from crier.ops.text import escape_html

HOUR: Final = 3600.0
MIN_SPAN: Final = 60.0
"""Shortest time in seconds that the drawing shows."""
MARGIN: Final = 1.1
"""The drawing begins a little before the first change."""
MAX_OPEN: Final = 20
"""Number of Services whose rows are not folded."""
MAX_LEGEND: Final = 24
MAX_LABELS: Final = 6
STEPS: Final = (10, 30, 60, 120, 300, 600, 900, 1200)
"""The possible intervals between two marks on the time axis, in seconds."""
NO_NODE: Final = ""
"""The node's name in an outage, when no node has announced the Service."""
UNKNOWN: Final = "?"
"""The node's name while nothing shows whether a node has announced the Service."""
SOME_NODE: Final = "*"
"""The node's name for a Service without a known owner, such as one that several nodes announce by BGP."""
_GAPS: Final = {NO_NODE: ("not served", "nobody"), UNKNOWN: ("unknown", "gap")}
"""The label and the CSS class of each."""


@dataclass(frozen=True, slots=True)
class Announcement:
    """A node announced a Service from `begin` to `end`, in seconds of Unix time."""

    node: str
    """`NO_NODE` if no node did."""
    begin: float
    end: float


def draw(overview: Overview, colours: Mapping[str, int]) -> str:
    """Return a row for each Service, the last change first.  `colours`: each node's number in the CSS."""
    now = _parse(overview.at)
    found = list(find_announcements(overview, now).items())
    found.sort(key=lambda each: (len(each[1]) == 1, -each[1][-1].begin))  # new Services come last
    if not found:
        return '<p class="none">There was no move and no outage.</p>'
    changes = (bar.begin for _, row in found for bar in row if bar.begin > now - HOUR)
    span = min(HOUR, max(MIN_SPAN, MARGIN * (now - min(changes, default=0.0))))

    def place(at: float) -> float:  # in percent of the width
        return round(100 * max(0.0, 1 - (now - at) / span), 2)

    step = next((step for step in STEPS if span / step <= MAX_LABELS), STEPS[-1])
    axis = "".join(
        f'<text x="{place(at)}%" y="14">{_clock(at)[: 8 if step < 60 else 5]}</text>'
        for at in range(int(now - now % step), int(now - span), -step)
        if 6 < place(at) < 94
    )
    bars = ((escape_html(key), "".join(_bar(each, place, colours) for each in row)) for key, row in found)
    rows = [f"<li><span>{name}</span><svg>{svg}</svg></li>" for name, svg in bars]

    def show(part: Iterable[str]) -> str:
        return f'<ul class="timeline">{"".join(part)}</ul><svg class="axis" aria-hidden="true">{axis}</svg>'

    more = rows[MAX_OPEN:]
    folded = collapsible("timeline", f"{len(more)} more", show(more)) if more else ""
    return show(rows[:MAX_OPEN]) + folded + _draw_legend((bar for _, row in found for bar in row), colours)


def _draw_legend(bars: Iterable[Announcement], colours: Mapping[str, int]) -> str:
    """Return the meaning of each colour, because a short bar has no room for its name."""
    styles = sorted({_choose_style(each.node, colours) for each in bars})[:MAX_LEGEND]
    entries = (
        f'<span><svg class="{colour}" aria-hidden="true"><rect width="100%" height="100%" rx="2"/></svg>'
        f"{escape_html(name)}</span>"
        for name, colour in styles
    )
    return f'<p class="legend">{" ".join(entries)}</p>'


def _choose_style(node: str, colours: Mapping[str, int]) -> tuple[str, str]:
    """Return the label and the CSS class of a bar."""
    if node == SOME_NODE:
        return "served", "never"
    return _GAPS.get(node) or (node, f"n{colours[node]}" if node in colours else "never")


def _bar(announcement: Announcement, place: Callable[[float], float], colours: Mapping[str, int]) -> str:
    """Return an inner SVG, which cuts off a name that is longer than its bar."""
    (name, colour), left = _choose_style(announcement.node, colours), place(announcement.begin)
    width = max(0.3, place(announcement.end) - left)
    title = f"{name} from {_clock(announcement.begin)} to {_clock(announcement.end)} UTC"
    return (
        f'<svg role="img" class="{colour}" x="{min(left, 99.7)}%" width="{width:.2f}%">'
        f'<title>{escape_html(title)}</title><rect width="100%" height="20" rx="4"/>'
        f'<text x="7" y="14">{escape_html(name) if width >= len(name) else ""}</text></svg>'
    )


def find_announcements(overview: Overview, now: float) -> dict[str, list[Announcement]]:
    """Return who served each Service that moved in layer 2, or that was not served, within the last hour.

    The times have whole seconds.  So an announcement or an outage can begin and end at the same time.
    """
    rows = _read_moves(overview, now)
    owners = {service: vip.owner for vip in overview.vips if vip.answering for service in vip.services}
    for outage in overview.outages:
        begin, end = _parse(outage.begin), _parse(outage.end) if outage.end else now
        if end >= now - HOUR and begin <= now:
            # A Service that has not moved is drawn on its present node for the whole hour.
            whole_hour = Announcement(owners.get(outage.service) or SOME_NODE, now - HOUR, now)
            before = rows.get(outage.service) or [whole_hour]
            gap = Announcement(NO_NODE if outage.is_certain else UNKNOWN, begin, min(end, now))
            rows[outage.service] = _cut(before, gap)
    for service, row in rows.items():
        # No speaker confirms the last bar, so it may have ended at any time.
        if service not in owners and row[-1].node not in (*_GAPS, SOME_NODE):
            row[-1] = replace(row[-1], node=f"{row[-1].node}?")
    # Moves outlive a deleted Service.
    existing = {service for vip in overview.vips for service in vip.services}
    return {service: rows[service] for service in sorted(rows.keys() & existing)}


def _read_moves(overview: Overview, now: float) -> dict[str, list[Announcement]]:
    """Return the announcements of each Service that has moved.  Each move ends the previous one."""
    rows: dict[str, list[Announcement]] = {}
    for move in reversed(overview.moves):  # the overview has the newest move first
        at = _parse(move.at)
        if move.protocol == "layer2" and now - HOUR <= at <= now:
            row = rows.setdefault(move.service, [])
            if row:
                row[-1] = replace(row[-1], end=at)
            row.append(Announcement(move.node, at, now))
    return rows


def _cut(row: Sequence[Announcement], outage: Announcement) -> list[Announcement]:
    """Return the announcements in the order of time, with the outage in place of what it overlaps.

    For example, node-1 from 0 to 100 and an outage from 40 to 50 give three bars: node-1, no node, node-1.
    """
    begin, end = outage.begin, outage.end
    before = (replace(bar, end=min(bar.end, begin)) for bar in row if bar.begin < begin or bar.end <= begin)
    after = (replace(bar, begin=max(bar.begin, end)) for bar in row if bar.end > end)
    return [*before, outage, *after]


def _parse(at: str) -> float:
    """Return the Unix time; 0 if the text is invalid."""
    try:
        return parse_time(at)
    except ValueError:
        return 0.0


def _clock(at: float) -> str:
    return format_time(at).partition("T")[2].removesuffix("Z")
