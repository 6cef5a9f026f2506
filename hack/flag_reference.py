"""Lists the flags of each subcommand of `crier`, from its parser, for hack/reference.py."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterator
from typing import Final

from markdown_tables import code, table

from crier_cli.common.dispatch import find_parser
from crier_cli.common.flags import subcommand_parser
from crier_cli.common.subcommands import SUMMARIES

MARK: Final = "<!-- From here on: made by hack/reference.py from the parsers of crier. -->\n"
COLUMNS: Final = ("argument", "meaning")


def reference() -> Iterator[str]:
    common = list(list_arguments(subcommand_parser("")))
    yield "\n## Common flags\n"
    yield from table(COLUMNS, common)
    for subcommand in SUMMARIES:
        yield from describe(f"crier {subcommand}", find_parser(subcommand), common)


def describe(command: str, parser: argparse.ArgumentParser, common: list[tuple[str, str]]) -> Iterator[str]:
    rows = list(list_arguments(parser))
    yield f"\n## {command}\n"
    if "--via" in parser._option_string_actions:
        rows = [row for row in rows if row not in common]
        if not rows:
            yield "\nIt takes only the [common flags](#common-flags).\n"
    if rows:
        yield from table(COLUMNS, rows)


def list_arguments(parser: argparse.ArgumentParser) -> Iterator[tuple[str, str]]:
    """Yield usage and help of each argument.  argparse's own format differs between versions of Python."""
    for action in parser._actions:
        if isinstance(action, argparse._HelpAction):
            continue
        if not action.help:
            sys.exit(f"{parser.prog}: {format_usage(action)} needs a help text")
        if action.help != argparse.SUPPRESS:
            yield format_usage(action), re.sub(r"(?<![\w`-])--[\w-]+", r"`\g<0>`", action.help % vars(action))


def format_usage(action: argparse.Action) -> str:
    value = action.metavar or "|".join(map(str, action.choices or ())) or action.dest.upper()
    *aliases, name = action.option_strings or [""]
    return code(*aliases, name if action.nargs == 0 else f"{name} {value}".strip())
