"""Runs the stories of a range of seeds, and prints those that fail; or prints the timeline of one story."""

from __future__ import annotations

import argparse
import gc
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial

from tests.speaker.cluster_simulation.runner import run_story
from tests.speaker.cluster_simulation.seeds import run_seed


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.speaker.cluster_simulation", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=100, help="the number of stories")
    parser.add_argument("--seed", type=int, help="run only the story of this seed")
    parser.add_argument("--nodes", type=int, help="the size of all clusters; by default, each seed draws one")
    parser.add_argument("--jobs", type=int, default=1, help="the number of processes")
    parser.add_argument("--no-shrink", action="store_true", help="leave failing stories as they were drawn")
    parser.add_argument("--trace", action="store_true", help="print the timeline of each printed story")
    return parser.parse_args()


def main() -> int:
    options = parse_arguments()
    gc.freeze()  # or each full collection would visit all modules
    is_single = options.seed is not None
    seeds = [options.seed] if is_single else range(options.first, options.first + options.count)
    run = partial(run_seed, size=options.nodes, shrinks=not options.no_shrink)
    tally: Counter[str] = Counter()
    cpu_time = 0.0
    with ExitStack() as stack:
        run_all = stack.enter_context(ProcessPoolExecutor(options.jobs)).map if options.jobs > 1 else map
        for story, failure, seconds in run_all(run, seeds):
            cpu_time += seconds
            tally[failure.oracle if failure else "passed"] += 1
            if failure or is_single:
                print(f"seed {story.seed}\n{story}\n{failure or '  passes'}", flush=True)
                if options.trace:
                    run_story(story, print)
    print(", ".join(f"{name}: {count}" for name, count in tally.most_common()))
    print(f"{cpu_time:.1f} s of CPU time without shrinking, {cpu_time / len(seeds):.3f} s for each story")
    return int(tally["passed"] < len(seeds))


if __name__ == "__main__":
    sys.exit(main())
