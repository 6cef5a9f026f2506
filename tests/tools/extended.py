"""A plugin of pytest that keeps `make test` short: every test runs there, but with few seeds and examples.

`make test-extended` runs the tests with the marker `extended`, and the property tests with all examples.
"""

from __future__ import annotations

import math
import sys
from collections import defaultdict
from typing import Final, NamedTuple

import pytest

SEED_PARAMETERS: Final = ("seed", "virtual_clock", "opened", "open_any_cluster")
"""The names of the parameters and fixtures whose integer values are seeds."""
SHARE_OF_SEEDS: Final = 0.1
SMALL_CLUSTER: Final = 3
"""The largest `size` of a simulated cluster in `make test`, unless a test has only larger ones."""
SHARE_OF_EXAMPLES: Final = 0.1
MIN_EXAMPLES: Final = 10


class _Case(NamedTuple):
    item: pytest.Item
    seed: int
    size: int


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--few-examples", action="store_true", help="run a share of each property's examples")


def extended(*values: object, name: str | None = None) -> object:
    """Return a case for `pytest.mark.parametrize` that `make test` leaves out."""
    return pytest.param(*values, id=name, marks=pytest.mark.extended)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    _mark_further_variants(items)
    _mark_further_seeds_and_sizes(items)


def _name_test(item: pytest.Item) -> str:
    """Return the ID of a test without its parameters."""
    return item.nodeid.partition("[")[0]


def _mark_further_variants(items: list[pytest.Item]) -> None:
    """Give the marker `extended` to all cases but the first of each test with the marker `variants`."""
    seen: set[str] = set()
    for item in items:
        if item.get_closest_marker("variants"):
            if _name_test(item) in seen:
                item.add_marker("extended")
            seen.add(_name_test(item))


def _mark_further_seeds_and_sizes(items: list[pytest.Item]) -> None:
    cases_by_test: defaultdict[str, list[_Case]] = defaultdict(list)
    for item in items:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        seed = next((parameters[name] for name in SEED_PARAMETERS if name in parameters), None)
        if isinstance(seed, int):
            cases_by_test[_name_test(item)].append(_Case(item, seed, parameters.get("size", 0)))
    for cases in cases_by_test.values():
        seeds = list(dict.fromkeys(case.seed for case in cases))
        first_seeds = seeds[: math.ceil(len(seeds) * SHARE_OF_SEEDS)]
        largest_size = max(SMALL_CLUSTER, min(case.size for case in cases if case.seed in first_seeds))
        for case in cases:
            if case.seed not in first_seeds or case.size > largest_size:
                case.item.add_marker("extended")


def pytest_collection_finish(session: pytest.Session) -> None:
    """Lower `max_examples` of each property test and each state machine, with `--few-examples`."""
    if not session.config.option.few_examples or "hypothesis" not in sys.modules:
        return
    from hypothesis import settings  # the tests of the suite start pytest often, and without hypothesis

    functions = [item.function for item in session.items if isinstance(item, pytest.Function)]
    machines = [item.cls for item in session.items if isinstance(item, pytest.Function) and item.cls]
    # Hypothesis has no public way to change the settings of a test; test_suite.py checks this one.
    for owners, attribute in ((functions, "_hypothesis_internal_use_settings"), (machines, "settings")):
        for owner in set(owners):
            if isinstance(full := getattr(owner, attribute, None), settings):
                few = max(MIN_EXAMPLES, round(full.max_examples * SHARE_OF_EXAMPLES))
                setattr(owner, attribute, settings(full, max_examples=min(few, full.max_examples)))
