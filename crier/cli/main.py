"""Finds and runs the verb of `crier VERB ...`.

Each verb is a module of this package with a `SUMMARY` and a `main(argv) -> int`.  Only the verb that runs is
imported, so a verb may need packages that another installation does not have.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Mapping
from itertools import chain
from typing import Any, Final

from crier import __version__
from crier.cli._command import Exit
from crier.cli._output import CannotWrite, Output, replace_closed_streams
from crier.ops.flags import restore_dashes

GROUPS: Final[Mapping[str, tuple[str, ...]]] = {
    "Start here": ("status", "why", "verify"),
    "When something is wrong": ("doctor", "events", "pools", "support-bundle"),
    "Maintenance": ("simulate", "drain", "undrain", "rebalance"),
    "Without a cluster": ("check", "demo", "manifest", "decode"),
}
"""The verbs in the order in which a user needs them."""


def verbs() -> list[str]:
    """Return the names of all verbs, sorted."""
    return sorted(chain.from_iterable(GROUPS.values()))


def main(argv: list[str] | None = None) -> int:
    """Run the command line, by default that of this process, and return the exit status."""
    replace_closed_streams()
    try:
        status = _run(sys.argv[1:] if argv is None else argv)
    except BrokenPipeError:  # from a verb that does not write with `Output`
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


def _run(arguments: list[str]) -> int:
    if not arguments or arguments[0] in ("-h", "--help"):
        _usage(Output(sys.stdout if arguments else sys.stderr))
        return Exit.OK if arguments else Exit.USAGE
    if arguments[0] == "--version":
        Output(sys.stdout).say(__version__)
        return Exit.OK
    verb, rest = arguments[0], arguments[1:]
    if verb not in verbs():
        errors = Output(sys.stderr)
        errors.say(f"crier: there is no verb {verb}")
        _usage(errors)
        return Exit.USAGE
    return int(_module(verb).main(restore_dashes(rest)))


def _module(verb: str) -> Any:
    return importlib.import_module(f"crier.cli.{verb.replace('-', '_')}")


def _usage(out: Output) -> None:
    out.say("usage: crier VERB [options]")
    out.say()
    out.say("`crier status` shows what is wrong in the cluster of your kubeconfig, and what to do.")
    out.say("`crier why web` tests the Service web.")
    for title, group in GROUPS.items():
        out.say()
        out.say(f"{title}:")
        for verb in group:
            out.say(f"  {verb:<16}{_module(verb).SUMMARY}")
    out.say()
    out.say("crier VERB --help shows the options of a verb.")


if __name__ == "__main__":
    sys.exit(main())
