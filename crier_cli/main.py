"""The entry point of the command `crier`: finds the subcommand in the arguments, and runs it.

Each subcommand has a line in `common/subcommands.py`, and a `main(argv) -> int` in its module or in the
`command.py` of its folder.  Only the subcommand that runs is imported, so it may need packages that another
installation does not have.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import os
import sys
from itertools import pairwise
from typing import Any, Final

import crier
from crier.ops.settings.flags import undo_typographic_dashes
from crier_cli.common.command import FLAGS_WITH_VALUE, Exit
from crier_cli.common.output import CannotWrite, Output, replace_closed_streams
from crier_cli.common.subcommands import GROUPS, SUMMARIES

GC_THRESHOLD: Final = 100_000
"""New objects between two garbage collections.  Nearly all objects of a subcommand live until its end."""


def verbs() -> list[str]:
    """Return the names of all subcommands, sorted."""
    return sorted(SUMMARIES)


def main(argv: list[str] | None = None) -> int:
    """Run the command line, by default that of this process, and return the exit status."""
    if argv is None:
        gc.set_threshold(GC_THRESHOLD)
        atexit.register(gc.freeze)  # spares the collections at Python's exit
    replace_closed_streams()
    try:
        status = _run(sys.argv[1:] if argv is None else argv)
    except BrokenPipeError:  # from a subcommand that does not write with `Output`
        status = Exit.OK
    except KeyboardInterrupt:
        status = Exit.INTERRUPTED
    except CannotWrite as problem:
        Output(sys.stderr).say(f"crier: {problem}")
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
        Output(sys.stdout).write("")
    except CannotWrite as problem:
        if status == Exit.OK:
            Output(sys.stderr).say(f"crier: {problem}")
            return Exit.WRONG
    return status


def split_subcommand(arguments: list[str]) -> tuple[str, list[str]]:
    """Return the subcommand, or "", and the other arguments.  As with kubectl, flags may come before it."""
    for index, (before, word) in enumerate(pairwise(["", *arguments])):
        if not word.startswith("-") and before not in FLAGS_WITH_VALUE:
            return word, arguments[:index] + arguments[index + 1 :]
    return "", arguments


def _run(arguments: list[str]) -> int:
    # A shell has started this process to complete a word.  `complete_line` prints the choices, and exits.
    if "_ARGCOMPLETE" in os.environ:
        module_of("completion").complete_line()
    subcommand, rest = split_subcommand(undo_typographic_dashes(arguments))
    if arguments[:1] == ["--version"]:
        Output(sys.stdout).say(crier.__version__)
        return Exit.OK
    if not subcommand and {"-h", "--help"} & set(rest):
        _usage(Output(sys.stdout))
        return Exit.OK
    if subcommand not in verbs():
        errors = Output(sys.stderr)
        if subcommand:
            errors.say(f"crier: there is no subcommand {subcommand}")
        _usage(errors)
        return Exit.USAGE
    return int(module_of(subcommand).main(rest))


def module_of(subcommand: str) -> Any:
    """Import and return the module that has the `main` of a subcommand."""
    module = importlib.import_module(f"crier_cli.{subcommand.replace('-', '_')}")
    is_package = hasattr(module, "__path__")
    return importlib.import_module(".command", module.__name__) if is_package else module


def _usage(out: Output) -> None:
    out.say("usage: crier SUBCOMMAND [options]")
    out.say()
    out.say("`crier status` shows what is wrong in the cluster of your kubeconfig, and what to do.")
    out.say("`crier why web` tests the Service web.")
    for title, group in GROUPS.items():
        out.say()
        out.say(f"{title}:")
        for subcommand, summary in group.items():
            out.say(f"  {subcommand:<16}{summary}")
    out.say()
    out.say("crier SUBCOMMAND --help shows the options of a subcommand.")


if __name__ == "__main__":
    sys.exit(main())
