"""Measures each feature at a usual size and at ten times that.  Exits with 1 if a cost grows over 12-fold.

    python bench/scaling.py [--only WORD...] [--baseline CHECKOUT] [--runs N]

Needs root.  The rows are in `bench/workloads`.  Each figure is the median of the runs, and leaves out the
start of the process, which would hide growth.  A factor of memory counts from 2 MiB, because a process
hides that much in its free heap.  If a row's function calls are counted and grow at most 12-fold, its time
may grow 20-fold, because large data outgrow the processor's cache.

With `--baseline`, the two checkouts take turns, and the baseline's figures are in the columns "before".
"""

from __future__ import annotations

import argparse
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from importlib import import_module
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.workloads.workload import CHECKOUT, Cost, Group, WrongResult

MODULES: Final = ("endpoint_changes", "edits", "allocation", "webhook", "command", "failures", "libraries")
"""The modules of `bench/workloads`, in the order of the table."""
SCALE: Final = 10
MOST_GROWTH: Final = 12.0
MOST_GROWTH_BY_CACHE: Final = 20.0
MIB: Final = 2**20
LEAST_MEMORY: Final = 2 * MIB
COLUMNS: Final = ("CPU time, ms", "growth", "growth of calls", "memory, MiB", "growth")


class Growth(NamedTuple):
    """The costs of one row in one checkout."""

    usual: Cost
    large: Cost

    @property
    def cpu_factor(self) -> float:
        return self.large.cpu_seconds / max(self.usual.cpu_seconds, 1e-6)

    @property
    def memory_factor(self) -> float:
        return max(self.large.memory_bytes, LEAST_MEMORY) / max(self.usual.memory_bytes, LEAST_MEMORY)

    @property
    def call_factor(self) -> float:
        return self.large.calls / self.usual.calls if self.usual.calls else 0.0

    @property
    def cpu_limit(self) -> float:
        return MOST_GROWTH_BY_CACHE if 0 < self.call_factor <= MOST_GROWTH else MOST_GROWTH

    @property
    def is_missed(self) -> bool:
        return self.cpu_factor > self.cpu_limit or self.memory_factor > MOST_GROWTH


def measure(group: Group, sources: Sequence[Path], runs: int) -> Iterator[tuple[str, list[Growth | None]]]:
    """Yield each row's name, and its growth in each checkout; None where the checkout cannot run the row."""
    sizes = (group.usual_size, SCALE * group.usual_size)
    costs: dict[tuple[str, int, int], list[Cost]] = defaultdict(list)
    for size in sizes * runs:
        for turn, source in enumerate(sources):
            try:
                for name, cost in group.measure(size, source).items():
                    costs[name, turn, size].append(cost)
            except WrongResult as problem:
                print(f"{source}, {size} {group.unit}: {problem}", file=sys.stderr)

    def summarize(name: str, turn: int) -> Growth | None:
        samples = [costs[name, turn, size] for size in sizes]
        if not all(samples):
            return None
        return Growth(*(Cost(*map(median, zip(*each, strict=True))) for each in samples))

    for name in group.names:
        yield name, [summarize(name, turn) for turn in range(len(sources))]


def format_cells(growth: Growth | None) -> list[str]:
    if growth is None:
        return ["-"] * len(COLUMNS)
    return [
        " → ".join(f"{1000 * cost.cpu_seconds:,.{int(cost.cpu_seconds < 0.1)}f}" for cost in growth),
        format_factor(growth.cpu_factor, growth.cpu_limit),
        f"{growth.call_factor:.1f}" if growth.call_factor else "",
        " → ".join(f"{cost.memory_bytes / MIB:,.1f}" for cost in growth),
        format_factor(growth.memory_factor),
    ]


def format_factor(factor: float, limit: float = MOST_GROWTH) -> str:
    return f"**{factor:.1f}**" if factor > limit else f"{factor:.1f}"


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def select(words: Sequence[str]) -> Iterator[Group]:
    """Yield the groups whose module or rows match one of the words; all groups without words."""
    for module in MODULES:
        for group in import_module(f"bench.workloads.{module}").GROUPS:
            if not words or any(word == module or word in name for word in words for name in group.names):
                yield group


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", nargs="+", default=(), metavar="WORD", help="a module, or a part of a row")
    parser.add_argument("--baseline", type=Path, metavar="CHECKOUT", help="also measure this checkout")
    parser.add_argument("--runs", type=int, default=1, metavar="N")
    options = parser.parse_args()
    groups = list(select(options.only))
    if not groups:
        parser.error("no row matches")
    sources = [options.baseline.resolve(), CHECKOUT] if options.baseline else [CHECKOUT]
    before = [f"before: {column}" for column in COLUMNS if options.baseline]
    header = ("work", "usual size", *before, *COLUMNS)
    print_row(*header)
    print_row(*["---"] * len(header))
    is_missed = False
    for group in groups:
        for name, growths in measure(group, sources, options.runs):
            cells = (cell for growth in growths for cell in format_cells(growth))
            print_row(name, f"{group.usual_size:,} {group.unit}", *cells)
            is_missed |= growths[-1] is None or growths[-1].is_missed
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
