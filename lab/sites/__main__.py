"""Plays sites in the lab.  Ends with 1 if only MetalLB serves one of their clients.  Needs root."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

import trio

from lab.cluster import CONTROLLER_FLAGS, Programs
from lab.sites.draw import draw_steps
from lab.sites.judge import judge


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m lab.sites", description=__doc__)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int, nargs="?", default=1, help="the number of seeds")
    parser.add_argument("--programs", type=Path, metavar="DIR", help="where another version of Crier is")
    options = parser.parse_args()
    programs = options.programs and Programs(
        (str(options.programs / "crier-controller"), *CONTROLLER_FLAGS),
        (str(options.programs / "crier-speaker"),),
    )
    has_fault = False
    for seed in range(options.first, options.first + options.count):
        steps = draw_steps(seed)
        faults, notes = trio.run(judge, steps, programs)
        story = [str(steps[0].site), *(each.event for each in steps)] if faults else []
        print(f"seed {seed}: {'FAULT' if faults else 'ok'}", *story, *faults, *notes, sep="\n  ", flush=True)
        has_fault |= bool(faults)
    return int(has_fault)


if __name__ == "__main__":
    sys.exit(main())
