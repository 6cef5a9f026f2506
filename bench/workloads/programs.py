"""Measures one run of a command, without the start of Python and the imports."""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from importlib import import_module
from pathlib import Path
from typing import Final, TypeAlias

from bench.workloads.workload import Cost, count_calls, python_in, require

Starter: TypeAlias = Callable[..., subprocess.Popen[bytes]]

REPEATS: Final = 3
MOST_CPU_SECONDS: Final = 120
"""A command that needs more is killed, and its row gets a dash."""


def measure_command(
    source: Path, words: Sequence[str], expected: str, start: Starter = subprocess.Popen
) -> Cost:
    """Run `crier`, `memberlist` or `bgp_lite` with arguments.  Its output must contain `expected`."""
    return _run(source, words, expected, start, counts=False)


def measure_short_command(
    source: Path, words: Sequence[str], expected: str, start: Starter = subprocess.Popen
) -> Cost:
    """Return the median cost of some runs, because a short one is noisy, and the number of calls."""
    # Not the lowest: only the small size fits into a moment in which the machine is fast.
    costs = sorted(measure_command(source, words, expected, start) for _ in range(REPEATS))
    return costs[REPEATS // 2]._replace(calls=count_command_calls(source, words, expected, start))


def count_command_calls(source: Path, words: Sequence[str], expected: str, start: Starter) -> float:
    """Return the number of function calls of a command.  Counting makes it twice as slow."""
    return _run(source, words, expected, start, counts=True).calls


def _run(source: Path, words: Sequence[str], expected: str, start: Starter, *, counts: bool) -> Cost:
    code = f"from {__name__} import run_and_report; run_and_report(counts={counts})"
    command = (*python_in(source, code), *words)
    process = start(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output = process.communicate()[0].decode()
    problem = f"{' '.join(words)} has ended with status {process.returncode}: {output[-500:]}"
    require(process.returncode == 0 and expected in output, problem)
    return Cost(*map(float, output.split()[-3:]))


def run_and_report(*, counts: bool) -> None:
    """Run the command in the arguments of this process, and print its cost."""
    resource.setrlimit(resource.RLIMIT_CPU, (MOST_CPU_SECONDS, MOST_CPU_SECONDS))
    program = sys.argv.pop(1)
    main = import_module("crier_cli.main" if program == "crier" else f"{program}.__main__").main
    if program == "crier":
        import_module("crier_cli.common.dispatch").module_of(sys.argv[1])
    began, memory = time.process_time(), read_memory(os.getpid(), "VmRSS")
    calls = 0
    if counts:
        calls = count_calls(main)
    else:
        main()
    print(f"\n{time.process_time() - began} {read_memory(os.getpid(), 'VmHWM') - memory} {calls}")


def read_memory(pid: int, field: str) -> int:
    """Return bytes of a process: `VmRSS` is its memory now, and `VmHWM` the peak."""
    return 1024 * int(Path(f"/proc/{pid}/status").read_text("utf-8").partition(f"{field}:")[2].split()[0])
