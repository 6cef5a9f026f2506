"""The pytest plugin of hack/mutants.py: it runs the collected tests against each mutant.

pytest starts and collects once.  A forked process then runs the tests with probes, to learn which tests can
notice which mutation.  Then each mutant gets a forked process, which replaces the code of one function in
memory, and runs these tests until one fails.  No file changes, so a test's child processes are not mutated.
"""

from __future__ import annotations

import gc
import hashlib
import importlib
import inspect
import json
import os
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol
from mutations import PROBE, Mutation, Source

SLOWDOWN: Final = 10
GRACE_SECONDS: Final = 2
"""A test hangs, and so notices the mutant, after SLOWDOWN times its usual time plus these seconds."""


@dataclass
class History:
    """What earlier runs have shown about a mutant.  Tests are named by `identify_test`."""

    noticed_by: str | None = None
    missed_by: list[str] = field(default_factory=list)
    is_reached: bool = False
    """Whether the mutation makes a difference at its line in any test."""


@dataclass
class Mutant:
    """A mutation, and the test files that should notice it."""

    id: str
    source: Source
    mutation: Mutation
    test_files: frozenset[Path]
    history: History
    untried_tests: int = 0
    """The number of tests that could notice the mutant, but for which its time did not suffice."""


def identify_test(item: pytest.Item) -> str:
    """Return a digest that changes with the name or the text of a test."""
    definition = getattr(item, "function", None)
    text = inspect.getsource(definition) if definition else ""
    return hashlib.sha256((item.nodeid + text).encode()).hexdigest()[:8]


class MutantRuns:
    """Replaces pytest's loop over the tests, and updates the history of each mutant."""

    def __init__(self, mutants: Sequence[Mutant], seconds: float, report: Callable[[Mutant], None]) -> None:
        self._mutants = mutants
        self._seconds_per_mutant = seconds
        self._report = report
        self._tests: dict[str, pytest.Item] = {}
        self._functions: defaultdict[tuple[str, int, str], list[FunctionType]] = defaultdict(list)
        self._durations: dict[str, float] = {}
        self._reaching_tests: defaultdict[str, list[str]] = defaultdict(list)
        self._noticed_counts = Counter[tuple[object, str]]()
        """How many mutants each test has noticed, for each function and each file."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("the tests cannot be collected")
        self._tests = {identify_test(item): item for item in session.items}
        open_mutants = [mutant for mutant in self._mutants if mutant.history.noticed_by not in self._tests]
        self._index_functions({mutant.source for mutant in open_mutants})
        self._probe(open_mutants)
        for mutant in open_mutants:
            self._try_mutant(mutant)
            self._report(mutant)
        return True

    def _index_functions(self, sources: set[Source]) -> None:
        for source in sources:
            importlib.import_module(".".join(source.path.with_suffix("").parts).removesuffix(".__init__"))
        gc.unfreeze()  # `get_objects` omits frozen objects
        for function in gc.get_objects():
            if type(function) is FunctionType:
                self._functions[_locate_code(function.__code__)].append(function)
        gc.freeze()

    def _replace_function(self, mutation: Mutation, module: CodeType) -> list[FunctionType]:
        """Give the mutation's function the code that it has in a compiled module, and return the function."""
        definition = mutation.function
        first_line = min(node.lineno for node in [definition, *definition.decorator_list])
        location = (module.co_filename, first_line, definition.name)
        code = next(code for code in _walk_code(module) if _locate_code(code) == location)
        for function in self._functions[location]:
            function.__code__ = code
        return self._functions[location]

    def _list_new_tests(self, mutant: Mutant) -> list[str]:
        """Return the mutant's tests that have not missed it before."""
        missed_by = set(mutant.history.missed_by)
        tests = self._tests.items()
        return [test for test, item in tests if item.path in mutant.test_files and test not in missed_by]

    def _probe(self, mutants: Sequence[Mutant]) -> None:
        """Run the tests without a mutation, to learn their durations and the mutations that they reach."""
        new_tests = {test for mutant in mutants for test in self._list_new_tests(mutant)}
        tests = [test for test in self._tests if test in new_tests]

        def run_tests() -> Iterator[Any]:
            reached = self._insert_probes(mutants)
            for test in tests:
                started = time.monotonic()
                if not _passes(self._tests[test]):
                    return
                yield test, time.monotonic() - started, list(reached)
                reached.clear()
            yield list(sys.modules)

        results = _run_forked(run_tests)
        if len(results) <= len(tests):
            failed = self._tests[tests[len(results)]].nodeid if len(results) < len(tests) else "a probe"
            pytest.exit(f"{failed} fails without a mutation")
        for module in results.pop():  # import once what each mutant's process would import again
            with suppress(ImportError):
                importlib.import_module(module)
        for test, self._durations[test], mutation_ids in results:
            for mutation_id in mutation_ids:
                self._reaching_tests[mutation_id].append(test)

    def _insert_probes(self, mutants: Sequence[Mutant]) -> set[str]:
        """Put probes into the mutants' functions.  Return the set in which they collect the reached IDs."""
        reached: set[str] = set()
        mutations = {mutant.id: mutant.mutation for mutant in mutants}

        def probe(mutation_id: str, value: object) -> object:
            if mutation_id not in reached and mutations[mutation_id].makes_difference(value):
                reached.add(mutation_id)
            return value

        for source in {mutant.source for mutant in mutants}:
            of_source = {mutant.id: mutant.mutation for mutant in mutants if mutant.source is source}
            module = source.compile_with_probes(of_source)
            for mutation in of_source.values():
                for function in self._replace_function(mutation, module):
                    function.__globals__[PROBE] = probe
        return reached

    def _try_mutant(self, mutant: Mutant) -> None:
        history, new_tests = mutant.history, self._list_new_tests(mutant)
        reaching = set(self._reaching_tests[mutant.id]).intersection(new_tests)
        history.is_reached |= bool(reaching)
        history.missed_by += [test for test in new_tests if test not in reaching]
        tests = self._choose_tests(mutant, reaching)

        def run_tests() -> Iterator[str]:
            self._replace_function(mutant.mutation, mutant.source.compile_mutated(mutant.mutation))
            for test in tests:
                limit = SLOWDOWN * self._durations[test] + GRACE_SECONDS
                signal.setitimer(signal.ITIMER_PROF, limit)  # of CPU time; the signal ends the process
                signal.setitimer(signal.ITIMER_REAL, 2 * limit)  # for a test that waits
                if not _passes(self._tests[test]):
                    return
                yield test

        passed = _run_forked(run_tests) if tests else []
        history.missed_by += passed
        history.noticed_by = tests[len(passed)] if len(passed) < len(tests) else None
        mutant.untried_tests = len(reaching) - len(tests)
        if history.noticed_by:
            history.missed_by = []
            for scope in (mutant.mutation.function, mutant.source):
                self._noticed_counts[scope, history.noticed_by] += 1

    def _choose_tests(self, mutant: Mutant, tests: set[str]) -> list[str]:
        """Return as many of the tests as the time for a mutant allows, the most promising first."""

        def seconds_per_success(test: str) -> float:
            in_function = self._noticed_counts[mutant.mutation.function, test]
            in_file = self._noticed_counts[mutant.source, test]
            return self._durations[test] / (1 + in_file + 10 * in_function)

        chosen, seconds = [], 0.0
        for test in sorted(sorted(tests), key=seconds_per_success):
            if seconds < self._seconds_per_mutant:
                chosen.append(test)
                seconds += self._durations[test]
        return chosen


def _locate_code(code: CodeType) -> tuple[str, int, str]:
    return code.co_filename, code.co_firstlineno, code.co_name


def _walk_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _walk_code(constant)


def _passes(item: pytest.Item) -> bool:
    """Run a test with its fixtures."""
    return not any(report.failed for report in runtestprotocol(item, log=False))


def _run_forked(produce: Callable[[], Iterator[Any]]) -> list[Any]:
    """Run a generator in a forked process, and return what it has yielded until that process ended."""
    with tempfile.TemporaryFile("w+", encoding="utf-8") as results:
        if (pid := os.fork()) == 0:
            try:
                for result in produce():
                    print(json.dumps(result), file=results, flush=True)
            except Exception:  # noqa: BLE001  nothing may return into the parent's code
                traceback.print_exc()
            finally:
                os._exit(0)
        try:
            os.waitpid(pid, 0)
        except KeyboardInterrupt:
            os.kill(pid, signal.SIGKILL)
            raise
        results.seek(0)
        return [json.loads(line) for line in results]
