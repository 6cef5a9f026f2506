"""`crier demo`: shows a failover on a simulated LAN of network namespaces.

The package `lab` has the demo.
"""

from __future__ import annotations

import argparse
import sys
from importlib.util import find_spec

from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Output


def main(argv: list[str]) -> int:
    """Run the demo.  Return 2 without Linux, or without the package `lab`, as in the production image."""
    if sys.platform != "linux":
        Output(sys.stderr).say("crier demo: it needs Linux; `make demo` in a checkout runs it in a container")
        return Exit.USAGE
    try:
        from lab.demo.command_line import main as run_demo
    except ModuleNotFoundError as error:
        if error.name != "lab":
            raise
        Output(sys.stderr).say("crier demo: the demo is not in this image; run `make demo` in a checkout")
        return Exit.USAGE
    return run_demo(argv)


def make_parser() -> argparse.ArgumentParser:
    """Return the parser of the demo, or one without flags where it cannot run."""
    if sys.platform != "linux" or not find_spec("lab"):
        return argparse.ArgumentParser()
    from lab.demo.command_line import parser

    return parser()
