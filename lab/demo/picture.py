"""Draws the live picture of `crier demo` as lines of text.  Does no I/O.

Each node has a row with a timeline: when it responded to ARP or NDP for a Service's address, and when its
pods served new connections.  Below are the injected faults (events) with their outages, and the frames of the
last failover (the wire).  With `--compare`, two LANs are side by side.  Colors only repeat what the
characters say.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final

from rich.text import Text

from lab.client.probes import Segment
from lab.demo.observe import HISTORY, Snapshot
from lab.demo.report import OutgoingResult
from lab.demo.scenarios import Event, Fault
from lab.demo.wire import Frame

RESPONDS, SERVES, FINE, LOST, CONNECTIONS = "█", "▄", "─", "X", "■"
COLOURS: Final = ("cyan", "yellow", "green", "magenta", "bright_blue")
BAD: Final = "bold red"
SPAN: Final = 30.0
"""Seconds that the picture of one LAN shows."""
WIDE: Final = 70
"""With fewer columns, a LAN's picture has no bars, and two lines for each event."""
GUTTER: Final = "│ "


@dataclass(frozen=True, slots=True)
class Scene:
    """The state of one LAN."""

    title: str
    since: float
    snapshot: Snapshot
    faults: Mapping[str, Fault]
    events: Sequence[Event]
    wire: Sequence[Frame] = ()
    outgoing: OutgoingResult | None = None
    has_bpf: bool = True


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


def draw(
    scenes: Sequence[Scene], width: int, height: int, footer: Sequence[Text] = (), *, end: bool = False
) -> list[Text]:
    """Return at most `height` lines.  If they do not suffice, the wire and the oldest events are left out.

    `end`: show the whole time.  With a `footer`, that replaces the events.
    """
    each = (width - len(GUTTER) * (len(scenes) - 1)) // len(scenes)
    elapsed = scenes[0].snapshot.begun_at - scenes[0].since
    span = min(HISTORY, max(1.0, elapsed) if end else SPAN * len(scenes))
    legend = f"{RESPONDS} answers ARP or NDP   {SERVES} serves new connections   {LOST} packets lost"
    top = [*_join_columns([_draw_nodes(scene, each, span) for scene in scenes], each), Text(legend, "dim")]
    bottom = [Text(), *footer] if footer else []
    room = height - len(top) - len(bottom)
    wire = [Text(), *_draw_wire(scenes[0].wire)] if len(scenes) == 1 and scenes[0].wire else []
    events_room = 0 if end and footer else 4
    wire = wire if room - len(wire) >= events_room else []
    room -= len(wire) + 1
    events = _join_columns([_draw_events(scene, each, room) for scene in scenes], each)
    return [*top, *([Text(), *events] if events and events_room else []), *wire, *bottom][:height]


def _join_columns(columns: Sequence[Sequence[Text]], width: int) -> list[Text]:
    return [
        Text(GUTTER).join(cell + " " * (width - len(cell)) for cell in cells)
        for cells in zip_longest(*columns, fillvalue=Text())
    ]


def _draw_nodes(scene: Scene, width: int, span: float) -> list[Text]:
    """Return the title, the timeline of each node with its open connections, and the client's timeline."""
    snapshot, wide = scene.snapshot, width >= WIDE
    left, right = (19, 17) if wide else (8, 5)
    columns = max(1, width - left - right)
    axis = Axis(max(scene.since, snapshot.begun_at - span), span / columns, columns)
    marks = [" "] * columns
    for number, event in enumerate(scene.events, 1):
        for column in axis.cover(event.at, event.at):
            marks[column] = str(number % 10)
    addresses = next(iter(snapshot.vips)) if len(snapshot.vips) == 1 else f"{len(snapshot.vips)} addresses"
    heading = "open connections" if wide else "open"
    lines = [
        Text.assemble((scene.title, "bold"), f"  {addresses}"),
        Text.assemble(" " * left, ("".join(marks), "bold"), (heading.rjust(right), "dim")),
    ]
    vips = snapshot.segments.values()
    owners = [period for vip in vips for period in vip.owners]
    serving = [period for vip in vips for period in vip.pods or vip.served]
    total = max(1, sum(snapshot.connections.values()))
    for index, node in enumerate(snapshot.speakers):
        colour = COLOURS[index % len(COLOURS)]
        strip = axis.draw(
            (SERVES, colour, (period for period in serving if node in period.responders)),
            (RESPONDS, colour, (period for period in owners if node in period.responders)),
        )
        count = snapshot.connections.get(node, 0)
        bar = " " + CONNECTIONS * -(-count * (right - 5) // total) if wide else ""
        state = _name_state(scene, node) if wide else Text()
        state.align("left", left - 8)
        name = Text(f"{node:8}", BAD if node in scene.faults and not wide else colour)
        lines.append(Text.assemble(name, state, strip, f"{count:4}", (bar, colour)))
    probes = [period for vip in vips for period in vip.served]
    strip = axis.draw((FINE, "dim", probes), (LOST, BAD, (p for p in probes if not p.responders)))
    lines.append(Text.assemble("client".ljust(left), strip))
    if scene.outgoing is not None:
        lines.append(Text(scene.outgoing.describe(), BAD if scene.outgoing.problem() else "green"))
    return lines


def _name_state(scene: Scene, node: str) -> Text:
    if node in scene.faults:
        return Text(scene.faults[node], BAD)
    if scene.snapshot.speakers[node] is None:
        return Text("starting", "dim")
    responds = any(node in vip.owners for vip in scene.snapshot.vips.values())
    return Text(("routed" if scene.snapshot.routed else "answers") if responds else "", "bold")


def _draw_events(scene: Scene, width: int, height: int) -> list[Text]:
    """Return the newest events that fit, each with its outage and its lost connections."""
    events, wide = scene.events, width >= WIDE
    left = 44 if wide else 8
    count = (height - 1) // (1 if wide else 2)
    if not events or count < 1:
        return []
    lines = [Text(f"{'':{left}}{'outage':>8}  connections lost", "dim")]
    for number, event in list(enumerate(events, 1))[-count:]:
        title = Text.assemble((str(number % 10), "bold"), " ", (event.text, "" if event.result else "bold"))
        figures = Text()
        if (result := event.result) is not None:
            lost = result.connections
            figures.append(f"{duration(result.outage_ms):>8}", BAD if result.outage_ms else "green")
            if lost.reset and result.has_moved_vip and not scene.has_bpf:
                figures.append(f"{lost.reset:5} (no BPF)", "dim")
            elif lost.open:
                figures.append(f"{lost.reset:5} of {lost.open}", BAD if lost.reset else "green")
        lines += (
            [title + " " * (left - len(title)) + figures] if wide else [title, Text(" " * left) + figures]
        )
    return lines


def _draw_wire(frames: Sequence[Frame]) -> list[Text]:
    """Return a line for each frame of a failover."""
    return [
        Text(f"On the wire, from the last answer of {frames[0].source}:", "dim"),
        *(
            Text(
                f"{(frame.at - frames[0].at) * 1000:6.1f} ms {frame.source} > {frame.target:7} {frame.text}",
                "bold" if frame.kind == "gratuitous" else "",
            )
            for frame in frames
        ),
    ]
