"""Measures what events of one node cost the others in a large cluster.  Exits with 1 if a limit is missed.

    bench/scale.py --nodes 1000 --vips 5000

The parts are in `bench/large`.  With 1,000 nodes they take 12 to 30 minutes and 6 GB of memory.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.large import control_plane, lan, simulation
from bench.large.figure import Figure

MOST_GROWTH: Final = 15.0
"""Limit for the packets of an event, compared with a cluster of a tenth of the size."""
SMALLEST_COMPARED: Final = 100


def simulate(nodes: int, vips: int) -> list[Figure]:
    """Run the simulation, and compare its packets with those of a smaller cluster."""
    figures = simulation.measure(nodes, vips)
    if nodes >= SMALLEST_COMPARED:
        small = {each.name: each.value for each in simulation.measure(nodes // 10, vips // 10)}
        for each in [each for each in figures if each.name.endswith("packets")]:
            name = f"{each.name}, compared with {nodes // 10} nodes"
            figures.append(Figure(name, each.value / small[each.name], "x", MOST_GROWTH))
    return figures


PARTS: Final[dict[str, Callable[[int, int], list[Figure]]]] = {
    "lan": lan.measure,
    "control-plane": control_plane.measure,
    "simulation": simulate,
}


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, default=100)
    parser.add_argument("--vips", type=int, default=500)
    parser.add_argument("--only", choices=PARTS, action="append", help="run only this part")
    options = parser.parse_args()
    if options.nodes < 10 or options.vips < 50:
        parser.error("use at least 10 nodes and 50 VIPs")
    missed = 0
    for name in options.only or PARTS:
        print(f"{name}: {options.nodes} nodes, {options.vips} VIPs", flush=True)
        for figure in PARTS[name](options.nodes, options.vips):
            limit = "" if figure.limit is None else f"{'MISSED: ' * figure.is_missed}at most {figure.limit:g}"
            print(f"  {figure.name:<68}{figure.value:>10.1f} {figure.unit:<4}{limit}", flush=True)
            missed += figure.is_missed
    return int(missed > 0)


if __name__ == "__main__":
    sys.exit(main())
