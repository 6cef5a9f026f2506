"""Draws the live picture of `crier drill` and `crier demo` as lines of text.  Does no I/O.

Each node has a row with a timeline: when it had a Service's address, and when its pods served new
connections.  Below are the faults and moves (events) with their outages, and the frames of the last one (the
wire).  Several clusters are side by side, each in a panel.  Colors only repeat what the characters say.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final

from rich.text import Text

from crier_cli.measuring.segment import Segment

RESPONDS, SERVES, FINE, LOST, CONNECTIONS = "█", "▄", "─", "X", "■"
COLOURS: Final = ("cyan", "yellow", "green", "magenta", "bright_blue")
BAD: Final = "bold red"
SPAN: Final = 30.0
"""Seconds that the picture of one LAN shows."""
WIDE: Final = 70
"""With fewer columns, a LAN's picture has no bars, and two lines for each event."""
GUTTER: Final = "│ "
MIN_NAME_WIDTH, MAX_NAME_WIDTH, STATE_WIDTH = 7, 20, 11


@dataclass(frozen=True, slots=True)
class NodeLine:
    """A node, its state in a word or two, and the number of its open connections."""

    name: str
    state: Text
    connections: int
    has_fault: bool = False


@dataclass(frozen=True, slots=True)
class EventLine:
    """An event and its effects.  `outage_ms` is None while the client measures."""

    at: float
    text: str
    outage_ms: float | None = None
    connections_open: int = 0
    connections_lost: int = 0
    excuse: str = ""
    """Why the loss of connections is expected."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Panel:
    """What a client has seen of one cluster between `since` and `now`."""

    title: Text
    since: float
    now: float
    nodes: Sequence[NodeLine]
    owners: Sequence[Segment]
    """Drawn as `RESPONDS`."""
    serving: Sequence[Segment] = ()
    """Drawn as `SERVES`."""
    probes: Sequence[Segment]
    """Drawn as the client's row."""
    legend: str
    events: Sequence[EventLine]
    notes: Sequence[Text] = ()
    wire: Sequence[Text] = ()


@dataclass(frozen=True, slots=True)
class Axis:
    """Maps times to columns."""

    start: float
    step: float
    columns: int

    def cover(self, start: float, end: float) -> range:
        first, last = (int((at - self.start) // self.step) for at in (start, end))
        return range(max(0, first), min(self.columns, last + 1))

    def draw(self, *layers: tuple[str, str, Iterable[Segment]]) -> Text:
        """Return a row.  A layer has a character, a style and periods, and hides the layers before it."""
        cells = [(" ", "")] * self.columns
        for character, style, periods in layers:
            for period in periods:
                for column in self.cover(period.start, period.end):
                    cells[column] = (character, style)
        return Text.assemble(*cells)


def duration(milliseconds: float) -> str:
    return f"{milliseconds:.0f} ms" if milliseconds < 999.5 else f"{milliseconds / 1000:.1f} s"


def shorten(text: str, width: int) -> str:
    """Leave out the middle of a long text, because the names of nodes differ at either end."""
    if len(text) <= width:
        return text
    return f"{text[: width // 2]}…{text[len(text) - (width - 1) // 2 :]}"


def shorten_names(names: Sequence[str], width: int) -> list[str]:
    """Shorten the names of nodes.  Long ones first lose their domains, unless only these tell them apart."""
    hosts = [name.partition(".")[0] if len(name) > width else name for name in names]
    return [shorten(name, width) for name in (hosts if len(set(hosts)) == len(names) else names)]


def draw(
    panels: Sequence[Panel], width: int, height: int, footer: Sequence[Text] = (), *, end: bool = False
) -> list[Text]:
    """Return at most `height` lines.  If they do not suffice, the wire and the oldest events are left out.

    `end`: show the whole time.  With a `footer`, that replaces the events.
    """
    each = (width - len(GUTTER) * (len(panels) - 1)) // len(panels)
    span = max(1.0, panels[0].now - panels[0].since) if end else SPAN * len(panels)
    top = _join_columns([_draw_nodes(panel, each, span) for panel in panels], each)
    top.append(Text(panels[0].legend, "dim"))
    bottom = [Text(), *footer] if footer else []
    room = height - len(top) - len(bottom)
    wire = [Text(), *panels[0].wire] if len(panels) == 1 and panels[0].wire else []
    events_room = 0 if end and footer else 4
    wire = wire if room - len(wire) >= events_room else []
    room -= len(wire) + 1
    events = _join_columns([_draw_events(panel, each, room) for panel in panels], each)
    return [*top, *([Text(), *events] if events and events_room else []), *wire, *bottom][:height]


def _join_columns(columns: Sequence[Sequence[Text]], width: int) -> list[Text]:
    return [
        Text(GUTTER).join(cell + " " * (width - len(cell)) for cell in cells)
        for cells in zip_longest(*columns, fillvalue=Text())
    ]


def _draw_nodes(panel: Panel, width: int, span: float) -> list[Text]:
    """Return the title, the timeline of each node with its open connections, and the client's timeline."""
    wide = width >= WIDE
    names = shorten_names([node.name for node in panel.nodes], MAX_NAME_WIDTH)
    name_width = max(MIN_NAME_WIDTH, *map(len, names))
    state_width, right = (STATE_WIDTH, 17) if wide else (0, 5)
    left = name_width + 1 + state_width
    columns = max(1, width - left - right)
    axis = Axis(max(panel.since, panel.now - span), span / columns, columns)
    marks = [" "] * columns
    for number, event in enumerate(panel.events, 1):
        for column in axis.cover(event.at, event.at):
            marks[column] = str(number % 10)
    heading = "open connections" if wide else "open"
    lines = [panel.title, Text.assemble(" " * left, ("".join(marks), "bold"), (heading.rjust(right), "dim"))]
    total = max(1, sum(node.connections for node in panel.nodes))
    for index, node in enumerate(panel.nodes):
        colour = COLOURS[index % len(COLOURS)]
        strip = axis.draw(
            (SERVES, colour, (period for period in panel.serving if node.name in period.responders)),
            (RESPONDS, colour, (period for period in panel.owners if node.name in period.responders)),
        )
        bar = " " + CONNECTIONS * -(-node.connections * (right - 5) // total) if wide else ""
        state = node.state.copy()
        state.align("left", state_width)
        name = names[index].ljust(name_width + 1)
        name_style = BAD if node.has_fault and not wide else colour
        lines.append(Text.assemble((name, name_style), state, strip, f"{node.connections:4}", (bar, colour)))
    lost = (period for period in panel.probes if not period.responders)
    strip = axis.draw((FINE, "dim", panel.probes), (LOST, BAD, lost))
    return [*lines, Text.assemble("client".ljust(left), strip), *panel.notes]


def _draw_events(panel: Panel, width: int, height: int) -> list[Text]:
    """Return the newest events that fit, each with its outage and its lost connections."""
    events, wide = panel.events, width >= WIDE
    left = 44 if wide else 8
    count = (height - 1) // (1 if wide else 2)
    if not events or count < 1:
        return []
    lines = [Text(f"{'':{left}}{'outage':>8}  connections lost", "dim")]
    for number, event in list(enumerate(events, 1))[-count:]:
        text = shorten(event.text, (left if wide else width) - 2)
        title = Text.assemble((f"{number % 10} ", "bold"), (text, "bold" if event.outage_ms is None else ""))
        figures = Text()
        if event.outage_ms is not None:
            lost = event.connections_lost
            figures.append(f"{duration(event.outage_ms):>8}", BAD if event.outage_ms else "green")
            if lost and event.excuse:
                figures.append(f"{lost:5} ({event.excuse})", "dim")
            elif event.connections_open:
                figures.append(f"{lost:5} of {event.connections_open}", BAD if lost else "green")
        lines += (
            [title + " " * (left - len(title)) + figures] if wide else [title, Text(" " * left) + figures]
        )
    return lines
