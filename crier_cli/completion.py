"""`crier completion SHELL`: prints the script that lets a shell complete subcommands, flags and object names.

At each Tab, the script runs `crier` with the command line in the environment, as argcomplete defines it.
`common/dispatch.py` then calls `complete_line`.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
from typing import Any, Final

import argcomplete
from argcomplete.completers import FilesCompleter
from argcomplete.lexers import split_line

from crier.kube import resources
from crier_cli.common import streams
from crier_cli.common.dispatch import find_parser, split_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.flags import NamespaceAction, subcommand_parser, usual_namespace
from crier_cli.common.parsers import make_parser
from crier_cli.main import verbs

KINDS: Final = {
    "[NAMESPACE/]SERVICE": resources.SERVICES,
    "[NAMESPACE/]NAME": resources.SERVICES,
    "NAMESPACE": resources.NAMESPACES,
    "NODE": resources.NODES,
    "POOL": resources.IP_ADDRESS_POOLS,
}
"""The objects that an argument names, by its placeholder in the help."""
TIMEOUT: Final = 2.0
"""Seconds for which a Tab waits for the API server."""


def main(argv: list[str]) -> int:
    flags = make_parser("completion")
    streams.configure(sys.stdout)
    streams.write(sys.stdout, argcomplete.shellcode(["crier"], shell=flags.parse_args(argv).shell))
    return Exit.OK


def complete_line() -> None:
    """Print the choices for the word at the cursor, and exit."""
    line = os.environ["COMP_LINE"][: int(os.environ["COMP_POINT"])]
    # Item 3 of `split_line` has the complete words before the cursor.  The first of them is `crier`.
    subcommand, _ = split_subcommand(split_line(line)[3][1:])
    if subcommand in verbs():  # a complete name; its parser expects only the words after that name
        line = re.sub(rf"\s{subcommand}(?=\s)", "", line, count=1)
        os.environ.update(COMP_LINE=line, COMP_POINT=str(len(line)))
        offer(find_parser(subcommand))
    else:
        flags = subcommand_parser("")  # only the flags that all subcommands share
        flags.add_argument("verb", choices=verbs())
        offer(flags)


def offer(flags: argparse.ArgumentParser) -> None:
    """Print the choices that this parser has for the word at the cursor, and exit."""
    argcomplete.safe_actions.add(NamespaceAction)  # otherwise it would ignore -n
    argcomplete.autocomplete(flags, always_complete_options=False, default_completer=_choices)  # type: ignore[arg-type]


def _choices(prefix: str, action: argparse.Action, parsed_args: argparse.Namespace, **_: Any) -> list[str]:
    """Return the file names, or the names of API objects, that can be the value of an argument."""
    kind = KINDS.get(str(action.metavar).removesuffix("|ADDRESS"))
    if kind is None:
        return list(FilesCompleter()(prefix)) if "FILE" in str(action.metavar or action.dest).upper() else []
    if "kubeconfig" not in parsed_args:  # the subcommand needs no cluster
        return []
    from crier_cli.common.names import complete_names  # only this kind of Tab needs networking libraries

    parsed_args.timeout = TIMEOUT
    given = parsed_args.namespace
    # For Services, -n selects their namespace, unless it names Crier's own.  None lists all namespaces.
    scope = given if kind is resources.SERVICES and given != usual_namespace() else None
    names = complete_names(parsed_args, kind, scope)
    return [f"{each.namespace}/{each.name}" if "/" in prefix else each.name for each in names]
