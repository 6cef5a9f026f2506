"""Draws the status page's timeline as SVG: which node announced each Service in the last hour.

Each Service gets a row of bars, one for each node that announced it, and a gap for each outage.  The moves
and outages in the `Overview` come from the speakers' Kubernetes Events, and from the Services' histories.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import islice
from typing import Final

from allocator.features.page.elements import collapsible
from crier.diagnosis.overview import Overview
from crier.kube.model.timestamps import parse_time
from crier.ops.text import escape_html

HOUR: Final = 3600.0
MIN_SPAN: Final = 60.0
"""Shortest time in seconds that the drawing shows."""
MAX_SERVICES: Final = 40
BAR: Final = 20
"""Height of a Service's bar in pixels."""
AXIS: Final = 22
"""Height of the time axis in pixels."""
LETTER_WIDTH: Final = 6.6
"""Approximate width of a letter in pixels."""
STEPS: Final = (10, 30, 60, 120, 300, 600, 900, 1200)
"""The possible intervals between two marks on the time axis, in seconds."""
NO_NODE: Final = ""
"""The node's name in an outage, when no node has announced the Service."""


@dataclass(frozen=True, slots=True)
class Size:
    """The measures of a drawing in pixels."""

    name: str
    """The class for the style, which shows one drawing on a wide screen and the other one on a phone."""
    width: int
    left: int
    """Where the bars begin."""
    above: int
    """Height of the Service's name above its bar; 0 if it is on the left of it."""
    letters: int
    """Largest number of letters of a Service's name."""
    labels: int
    """Largest number of times on the axis."""

    @property
    def row(self) -> int:
        return self.above + BAR + 10


WIDE: Final = Size("wide", 1100, 190, 0, 27, 8)
NARROW: Final = Size("narrow", 360, 0, 17, 44, 4)


@dataclass(frozen=True, slots=True)
class Announcement:
    """A node announced a Service from `begin` to `end`, in seconds of Unix time."""

    node: str
    """`NO_NODE` if no node did."""
    begin: float
    end: float


def draw(overview: Overview, colours: Mapping[str, int]) -> str:
    """Return the SVGs, which can be folded.  `colours`: each node's number in the style sheet."""
    now = _parse(overview.at)
    rows = find_announcements(overview, now)
    if not rows:
        return '<p class="none">There was no move and no outage.</p>'
    shown = dict(islice(rows.items(), MAX_SERVICES))
    drawings = "".join(_draw(shown, now, colours, size) for size in (WIDE, NARROW))
    summary = f"{len(shown)} of {len(rows)} Services that got a node or had an outage"
    return collapsible("timeline", summary, drawings, is_open=True)


def _draw(rows: Mapping[str, list[Announcement]], now: float, colours: Mapping[str, int], size: Size) -> str:
    span = min(HOUR, max(MIN_SPAN, now - min(row[0].begin for row in rows.values())))
    begin = now - span
    height = 6 + size.row * len(rows) + AXIS
    scale = (size.width - size.left - 8) / span

    # Converts a time to the horizontal position in pixels.
    def x(at: float) -> float:
        return round(size.left + (max(at, begin) - begin) * scale, 1)

    parts = [_grid(begin, now, height, scale, size)]
    for index, (service, announcements) in enumerate(rows.items()):
        top = 6 + size.row * index
        name = service if len(service) <= size.letters else service[: size.letters - 1] + "…"
        baseline = top + (12 if size.above else 15)
        parts.append(
            f'<text x="0" y="{baseline}"><title>{escape_html(service)}</title>{escape_html(name)}</text>'
        )
        shown = (each for each in announcements if each.end > begin)
        parts += [_bar(each, begin, top + size.above, x, colours) for each in shown]
    summary = f"{len(rows)} Services and the nodes that served them from {clock(begin)} to {clock(now)} UTC"
    head = f'<svg class="{size.name}" viewBox="0 0 {size.width} {height}" role="img" aria-label="{summary}">'
    return f"{head}{''.join(parts)}</svg>"


def _bar(
    announcement: Announcement,
    begin: float,
    top: int,
    x: Callable[[float], float],
    colours: Mapping[str, int],
) -> str:
    left, right = x(announcement.begin), x(announcement.end)
    width = max(2.0, round(right - left - 1, 1))
    name = announcement.node or "no node"
    # CSS classes: the node's own colour, `never` for a node that has none, and `nobody` for an outage.
    colour = f"n{colours[name]}" if name in colours else "never" if announcement.node else "nobody"
    title = f"{name} from {clock(max(begin, announcement.begin))} to {clock(announcement.end)} UTC"
    bar = (
        f'<g><title>{escape_html(title)}</title><rect class="{colour}" x="{left}" y="{top}" width="{width}" '
        f'height="{BAR}" rx="4"/>'
    )
    if width > len(name) * LETTER_WIDTH + 10:
        bar += f'<text class="on" x="{left + 7}" y="{top + 14}">{escape_html(name)}</text>'
    return f"{bar}</g>"


def find_announcements(overview: Overview, now: float) -> dict[str, list[Announcement]]:
    """Return who served each layer 2 Service that moved, or that no node served, within the last hour.

    Events have whole seconds.  So an announcement or an outage can begin and end at the same time.
    """
    rows = _read_moves(overview, now)
    owners = {service: vip.owner for vip in overview.vips if vip.answering for service in vip.services}
    for outage in overview.outages:
        begin, end = _parse(outage.begin), _parse(outage.end) if outage.end else now
        if end >= now - HOUR and begin <= now:
            # A Service that has not moved is drawn on its present node for the whole hour.
            whole_hour = Announcement(owners.get(outage.service) or "?", now - HOUR, now)
            before = rows.get(outage.service) or [whole_hour]
            rows[outage.service] = list(_cut(before, Announcement(NO_NODE, begin, min(end, now))))
    for service, row in rows.items():
        # If all speakers die, none writes an Event about it.  So the last bar may have ended at any time.
        if service not in owners and row[-1].node not in (NO_NODE, "?"):
            row[-1] = replace(row[-1], node=f"{row[-1].node}?")
    # Events outlive a deleted Service.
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


def _cut(row: Iterable[Announcement], outage: Announcement) -> Iterable[Announcement]:
    """Yield the announcements in the order of time, with the outage in place of what it overlaps.

    For example, node-1 from 0 to 100 and an outage from 40 to 50 give three bars: node-1, no node, node-1.
    """
    has_yielded_outage = False
    for announcement in row:
        if not has_yielded_outage and outage.begin < announcement.end:
            if announcement.begin < outage.begin:
                yield replace(announcement, end=outage.begin)
            yield outage
            has_yielded_outage = True
        if announcement.end <= outage.begin:
            yield announcement
        elif announcement.end > outage.end:
            yield replace(announcement, begin=max(announcement.begin, outage.end))


def _grid(begin: float, now: float, height: int, scale: float, size: Size) -> str:
    """Return the vertical lines and the labels of the time axis."""
    span, right = now - begin, size.width - 8
    step = next((step for step in STEPS if span / step <= size.labels), STEPS[-1])
    parts = []
    at = begin - begin % step + step
    while at <= now:
        x = round(size.left + (at - begin) * scale, 1)
        parts.append(f'<line class="grid" x1="{x}" y1="0" x2="{x}" y2="{height - AXIS + 2}"/>')
        if size.left + 20 < x < right - 20:
            text = clock(at) if step < 60 else clock(at)[:5]
            parts.append(f'<text class="axis" x="{x}" y="{height - 5}" text-anchor="middle">{text}</text>')
        at += step
    return "".join(parts)


def _parse(at: str) -> float:
    """Return the Unix time; 0 if the text is invalid."""
    try:
        return parse_time(at)
    except ValueError:
        return 0.0


def clock(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).strftime("%H:%M:%S")
