"""`crier history`: tells what has happened: silent nodes, outages and lost BGP sessions, the newest last."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from crier.diagnosis.incidents import (
    IncidentLine,
    describe_incidents,
    format_for_people,
    group_repetitions,
    name_some,
    summarize_group,
)
from crier.inspect.incidents import read_record_and_reports
from crier.kube.model.incidents import Kind
from crier.kube.model.timestamps import format_time
from crier.ops.settings.duration import parse_duration
from crier_cli.common.command import CliError, Command, run_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Styled
from crier_cli.common.parsers import make_parser


@dataclass(frozen=True, slots=True)
class History:
    """The JSON document of `crier history`."""

    incidents: list[IncidentLine]
    """The incidents, the newest last."""
    unknown: list[str]
    """The IDs of further incidents that may have hit the Service or node, because their lists are cut."""


def main(argv: list[str]) -> int:
    flags = make_parser("history")
    return run_subcommand(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    about: str = command.options.service or ""
    since = read_since(command.options.since, time.time()) if command.options.since else ""
    record = await read_record_and_reports(command.api, command.namespace)
    # Nodes and Services may have been deleted, so only the record can tell what a name means.  With -n,
    # `run_subcommand` has already put the namespace before a bare name, also that of a node.
    keys = sorted({key for each in record for key in each.services if about in (key, key.partition("/")[2])})
    names = {about, about.rpartition("/")[2], *keys}
    described = describe_incidents(record, keys[0] if len(keys) == 1 else "")
    lines = [each for each in reversed(described) if not each.end or each.end >= since]
    shown = [
        each
        for each in lines
        if not about or about in (each.id, each.part_of) or any(map(each.concerns, names))
    ]
    is_no_service = any(not names.isdisjoint((each.id, *each.nodes)) for each in described)
    ids = {each.id for each in shown}
    unknown = [
        each
        for each in lines
        if each.id not in ids and not is_no_service and any(map(each.may_concern, keys or [about]))
    ]
    if command.options.json:
        command.print_document("History", History(shown, [each.id for each in unknown]))
    elif shown or unknown:
        render(command, shown, keys)
        for each in unknown:
            command.out.say(f"Unknown whether this has hit {about}: {each} [{each.id}]", wrap=True)
    else:
        period = f" since {format_for_people(since)}" if since else ""
        command.say(f"No incident{f' of {about}' if about else ''} is on record{period}.")
    return Exit.PARTIAL if unknown else Exit.OK


def read_since(text: str, now: float) -> str:
    """Return the time (RFC 3339) for a duration or a date.  A date without a zone is local time."""
    with suppress(ValueError, OverflowError, OSError):
        days = text.removesuffix("d")
        seconds = 86_400 * int(days) if days != text else parse_duration(text)
        return format_time(max(0.0, now - float(seconds)))
    with suppress(ValueError, OverflowError, OSError):
        return format_time(datetime.fromisoformat(text).timestamp())
    raise CliError(Exit.USAGE, "--since needs a duration or a time, such as 12h, 3d or '2027-01-15 08:00'")


def render(command: Command, lines: Sequence[IncidentLine], services: Sequence[str]) -> None:
    """Print each incident above those that are part of it.  `services`: the only ones to name, if any."""
    groups = group_repetitions(lines)
    if command.options.all:
        groups = [[each] for group in groups for each in group]
    for number, group in enumerate(sorted(groups, key=lambda group: group[-1].shown_at)):
        incident = group[-1]
        if number:
            command.say()
        command.say(
            Styled(incident.when, "bold"), f"  {summarize_group(group)}  ", Styled(incident.id, "dim")
        )
        for line in filter(
            None, (*incident.details, *_list_hurt(command, incident, services), incident.advice)
        ):
            command.out.say(line, indent=4)
        for part in (each for each in lines if each.part_of == incident.id):
            command.out.say(str(part), indent=4)
            for line in _list_hurt(command, part, services):
                command.out.say(line, indent=8)
    if any(len(group) > 1 for group in groups):
        command.say(Styled("--all lists each repetition.", "dim"))


def _list_hurt(command: Command, incident: IncidentLine, services: Sequence[str]) -> Iterator[str]:
    """Yield the lists of Services.  Each is a sample, unless the user has asked for all."""
    lists = {
        "Address moved": dict.fromkeys(incident.moved_services, ""),
        "Had a pod there": dict.fromkeys(incident.pod_services, ""),
        "Announced by BGP": dict.fromkeys(incident.services if incident.kind == Kind.BGP else (), ""),
        "Reset": {key: f" ({count:,})" for key, count in incident.resets.items()},
    }
    if command.options.all and incident.kind == Kind.SERVICE:
        lists["Gaps"] = {
            key: f" (until {format_for_people(at) or 'now'})" for key, at in incident.ends.items()
        }
    for title, notes in lists.items():
        if names := [key + note for key, note in notes.items() if not services or key in services]:
            yield f"{title}: {', '.join(names) if command.options.all else name_some(names, len(names))}."
