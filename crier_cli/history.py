"""`crier history`: tells what has happened: silent nodes, outages and lost BGP sessions, the newest last."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from crier.diagnosis.incidents import IncidentLine, describe_incidents, format_for_people
from crier.inspect.incidents import read_record_and_reports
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


def main(argv: list[str]) -> int:
    flags = make_parser("history")
    return run_subcommand(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    about: str | None = command.options.service
    since = read_since(command.options.since, time.time()) if command.options.since else ""
    lines = describe_incidents(await read_record_and_reports(command.api, command.namespace))
    shown = [each for each in reversed(lines) if not each.end or each.end >= since]
    if about:
        shown = [each for each in shown if _concerns(each, about)]
    if command.options.json:
        command.print_document("History", History(shown))
    elif shown:
        render(command, shown)
    else:
        period = f" since {format_for_people(since)}" if since else ""
        command.say(f"No incident{f' of {about}' if about else ''} is on record{period}.")
    return Exit.OK


def read_since(text: str, now: float) -> str:
    """Return the time (RFC 3339) for a duration or a date.  A date without a zone is local time."""
    with suppress(ValueError, OverflowError, OSError):
        days = text.removesuffix("d")
        seconds = 86_400 * int(days) if days != text else parse_duration(text)
        return format_time(max(0.0, now - float(seconds)))
    with suppress(ValueError, OverflowError, OSError):
        return format_time(datetime.fromisoformat(text).timestamp())
    raise CliError(Exit.USAGE, "--since needs a duration or a time, such as 12h, 3d or '2027-01-15 08:00'")


def _concerns(incident: IncidentLine, name: str) -> bool:
    """Return whether an incident has hit a node or Service.  Both may have been deleted since."""
    # With -n, `run_subcommand` has already put the namespace before a bare name, also that of a node.
    names = {name, name.rpartition("/")[2]}
    bare_services = (each.partition("/")[2] for each in incident.services)
    return incident.concerns(name) or name in bare_services or not names.isdisjoint(incident.nodes)


def render(command: Command, incidents: Sequence[IncidentLine]) -> None:
    for number, incident in enumerate(incidents):
        if number:
            command.say()
        command.say(Styled(format_for_people(incident.shown_at), "bold"), f"  {incident.summary}")
        for line in filter(None, (*incident.details, incident.advice)):
            command.out.say(line, indent=4)
