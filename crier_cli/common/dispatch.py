"""Finds the subcommand in the arguments of `crier`, and runs it.

Each subcommand has a line in `subcommands.py`, and its flags in `parsers.py`.  Its module, or `command.py` in
its folder, has a `main(argv) -> int`.  Only the subcommand that runs is imported, so it may need packages
that another installation does not have.
"""

from __future__ import annotations

import argparse
import importlib
import os
import sys
from itertools import pairwise
from typing import Any

import crier
from crier_cli.common.exit_status import Exit
from crier_cli.common.flags import FLAGS_WITH_VALUE
from crier_cli.common.parsers import BUILDERS, make_parser
from crier_cli.common.streams import CannotWrite, print_error, replace_closed_streams, write
from crier_cli.common.subcommands import GROUPS, SUMMARIES


def dispatch(arguments: list[str]) -> int:
    """Run a command line, and return the exit status."""
    replace_closed_streams()
    try:
        status = _run(arguments)
    except BrokenPipeError:  # from a subcommand that does not write with `Output`
        status = Exit.OK
    except KeyboardInterrupt:
        status = Exit.INTERRUPTED
    except CannotWrite as problem:
        print_error(f"crier: {problem}")
        status = Exit.WRONG
    except SystemExit as end:  # argparse has printed its help, or an error
        if not end.code:
            raise SystemExit(_flush(Exit.OK)) from None
        raise
    return _flush(status)


def _flush(status: int) -> int:
    """Write what standard output still buffers, and return the exit status.

    Otherwise Python prints a traceback at its end if the disk is full or the pipe is closed.
    """
    try:
        write(sys.stdout, "")
    except CannotWrite as problem:
        if status == Exit.OK:
            print_error(f"crier: {problem}")
            return Exit.WRONG
    return status


def split_subcommand(arguments: list[str]) -> tuple[str, list[str]]:
    """Return the subcommand, or "", and the other arguments.  As with kubectl, flags may come before it."""
    for index, (before, word) in enumerate(pairwise(["", *arguments])):
        if not word.startswith("-") and before not in FLAGS_WITH_VALUE:
            return word, arguments[:index] + arguments[index + 1 :]
    if ("--cluster", "check") in pairwise(arguments):  # only this subcommand's --cluster takes no value
        return "check", [word for word in arguments if word != "check"]
    return "", arguments


def _run(arguments: list[str]) -> int:
    # A shell has started this process to complete a word.  `complete_line` prints the choices, and exits.
    if "_ARGCOMPLETE" in os.environ:
        module_of("completion").complete_line()
    subcommand, rest = split_subcommand(arguments)
    if arguments[:1] == ["--version"]:
        write(sys.stdout, f"{crier.__version__}\n")
        return Exit.OK
    if not subcommand and {"-h", "--help"} & set(rest):
        write(sys.stdout, _format_usage())
        return Exit.OK
    if subcommand not in SUMMARIES:
        if subcommand:
            print_error(f"crier: there is no subcommand {subcommand}")
        write(sys.stderr, _format_usage())
        return Exit.USAGE
    if subcommand in BUILDERS and {"-h", "--help"} & set(rest):
        make_parser(subcommand).parse_known_args(rest)  # prints the help, and exits
    return int(module_of(subcommand).main(rest))


def find_parser(subcommand: str) -> argparse.ArgumentParser:
    """Return the parser of any subcommand."""
    return make_parser(subcommand) if subcommand in BUILDERS else module_of(subcommand).make_parser()


def module_of(subcommand: str) -> Any:
    """Import and return the module that has the `main` of a subcommand."""
    module = importlib.import_module(f"crier_cli.{subcommand.replace('-', '_')}")
    is_package = hasattr(module, "__path__")
    return importlib.import_module(".command", module.__name__) if is_package else module


def _format_usage() -> str:
    lines = [
        "usage: crier SUBCOMMAND [options]",
        "",
        "`crier status` shows what is wrong in the cluster of your kubeconfig, and what to do.",
        "`crier why web` tests the Service web.",
    ]
    for title, group in GROUPS.items():
        lines += ["", f"{title}:", *(f"  {name:<16}{summary}" for name, summary in group.items())]
    return "\n".join([*lines, "", "crier SUBCOMMAND --help shows the options of a subcommand.", ""])
