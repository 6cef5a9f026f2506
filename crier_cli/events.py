"""`crier events`: shows the Kubernetes Events of Crier's pods (controller and speakers), the newest last."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from crier.inspect.objects import Event
from crier.inspect.reader import ReadOptions
from crier_cli.common import tables
from crier_cli.common.cluster import find_services_at, read_address, read_cluster, require_kinds
from crier_cli.common.command import Command, run_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Table
from crier_cli.common.parsers import make_parser

OPTIONS: Final = ReadOptions(kinds=frozenset({"events"}), speakers=False)
WIDE: Final = 120
"""Least width of a terminal, in characters, for a table with a column for the message.

On a narrower terminal, each message is on a line of its own.
"""


@dataclass(frozen=True, slots=True)
class Events:
    """The JSON document of `crier events`."""

    events: list[Event]
    """The Events of controller and speakers, the newest last."""


def main(argv: list[str]) -> int:
    flags = make_parser("events")
    return run_subcommand(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    # The argument is called `service`, but can name any object, or an address.
    about: str | None = command.options.service
    address = read_address(about)
    cluster = await read_cluster(
        command, replace(OPTIONS, kinds=OPTIONS.kinds | {"services"}) if address else OPTIONS
    )
    require_kinds(cluster, "events")
    if address:  # the Events that name it also show which Services had it before
        services = find_services_at(cluster, address)
        as_word = rf"(?<![\w.:]){re.escape(str(address))}(?![.:]?\w)"
        events = [
            each for each in cluster.events if each.about in services or re.search(as_word, each.message)
        ]
    else:
        events = [event for event in cluster.events if _is_about(event, about, command.service_namespace)]
    if command.options.warnings:
        events = [event for event in events if event.type == "Warning"]
    if command.options.json:
        command.print_document("Events", Events(events))
    elif events:
        render(command, events)
    else:
        command.say(f"No Events{f' about {about}' if about else ''}. The API server keeps them for an hour.")
    return Exit.OK


def _is_about(event: Event, wanted: str | None, scope: str) -> bool:
    """Return whether an Event is about `wanted` or, without it, in `scope`: the namespace of -n, or ""."""
    # With -n, `run_subcommand` has already put the namespace before a bare name.
    namespace, _, name = event.about.partition("/")
    return scope in ("", namespace) if wanted is None else wanted in (event.about, name)


def render(command: Command, events: Sequence[Event]) -> None:
    width = command.out.terminal_width
    table = Table("LAST", "COUNT", "TYPE", "REASON", "ABOUT", "SOURCE", "MESSAGE")
    now = time.time()
    for event in events:
        kind = tables.colour_state("warning" if event.type == "Warning" else "info")
        source = event.host or event.component.removeprefix("metallb-")
        about = event.about if event.about_kind == "Service" else f"{event.about_kind} {event.about}"
        last = tables.format_age_of(event.last, now)
        if width is None or width >= WIDE:
            table.add_row(last, str(event.count), kind, event.reason, about, source, event.message)
            continue
        times = f", {event.count} times" if event.count > 1 else ""
        command.say(f"{last}{times}  ", kind, f"  {event.reason}  {about}  {source}")
        command.out.say(event.message, indent=4)
    if width is None or width >= WIDE:
        command.print_table(table)
