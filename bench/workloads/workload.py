"""The types of a workload, and tools that measure the code of any checkout."""

from __future__ import annotations

import cProfile
import gc
import json
import subprocess
import sys
import time
import tracemalloc
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

CHECKOUT: Final = Path(__file__).resolve().parents[2]


class Cost(NamedTuple):
    """What some work needs beyond the start of its process."""

    cpu_seconds: float
    memory_bytes: float
    calls: float = 0
    """The number of function calls, which no cache and no other process changes; 0 if not counted."""


class Group(NamedTuple):
    """Rows of the table that share one set-up."""

    names: tuple[str, ...]
    unit: str
    """What the size counts, in the plural."""
    usual_size: int
    measure: Callable[[int, Path], Mapping[str, Cost]]
    """Takes the size and the checkout to measure.  Leaves out a row that this checkout cannot run."""


class WrongResult(Exception):
    """The measured code has not done its job, so its cost says nothing."""


def require(is_right: object, problem: str) -> None:
    """Raise `WrongResult` unless `is_right`."""
    if not is_right:
        raise WrongResult(problem)


def python_in(source: Path, code: str) -> tuple[str, ...]:
    """Return a command that runs `code` with this checkout's `bench`, and all other packages of `source`."""
    paths = f"import sys; sys.path[0] = {str(CHECKOUT)!r}; import bench; sys.path[0] = {str(source)!r}"
    return (sys.executable, "-c", f"{paths}\n{code}")


def in_own_process(measure: Callable[[int], Mapping[str, Cost]]) -> Callable[[int, Path], dict[str, Cost]]:
    """Make a `Group.measure` that calls a top-level function in a new process, with the checkout's code."""

    def run(size: int, source: Path) -> dict[str, Cost]:
        code = f"import json; from {measure.__module__} import {measure.__name__} as measure\n"
        code += f"print(json.dumps(measure({size})))"
        done = subprocess.run(python_in(source, code), stdout=subprocess.PIPE, check=False)
        require(done.returncode == 0, f"{measure.__name__} has failed")
        return {name: Cost(*cost) for name, cost in json.loads(done.stdout.splitlines()[-1]).items()}

    return run


def measure_call(work: Callable[[], object]) -> Cost:
    """Call `work` twice: for its CPU time, then for its calls and allocations, since tracing is slow."""
    gc.collect()
    began = time.process_time()
    work()
    seconds = time.process_time() - began
    tracemalloc.start()
    try:
        calls = count_calls(work)
        return Cost(seconds, tracemalloc.get_traced_memory()[1], calls)
    finally:
        tracemalloc.stop()


def count_calls(work: Callable[[], object]) -> int:
    with cProfile.Profile(subcalls=False) as profile:
        work()
    return sum(entry.callcount for entry in profile.getstats())
