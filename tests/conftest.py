from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Final

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants
from trio._core import _thread_cache  # trio has no public way to end its idle threads

from lab import cluster
from lab.comparison import metallb
from lab.errors import LabError
from lab.host.gobuild import Progress
from lab.kube import KubePrograms, programs
from tests.manifests import dashboard, helm
from tests.tools.programs import BUILDERS

# pytest shows the values in a failed assertion only in test modules, and in these helper modules.
pytest.register_assert_rewrite(
    "tests.allocator.controller_process",
    "tests.bgp_lite.simulated_router",
    "tests.crier_cli.command",
    "tests.crier.diagnosis.findings",
    "tests.e2e.dead_nodes.site",
    "tests.e2e.drill.site",
    "tests.e2e.switches.site",
    "tests.e2e.probed_cluster",
    "tests.e2e.senders",
    "tests.e2e.installers.site",
    "tests.manifests.metrics",
    "tests.memberlist.simulated_cluster",
    "tests.e2e.migration.steps",
    "tests.speaker.dataplane.on_lan",
)
pytest_plugins = ["tests.tools.suite", "tests.tools.extended", "tests.tools.contained"]
collect_ignore = [] if os.environ.get("CRIER_TEST_CLUSTER") else ["e2e/cluster"]

# No test may fail only because the machine is busy, or by chance.
settings.register_profile("random", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("seeded", settings.get_profile("random"), derandomize=True)
settings.register_profile("unshrunk", settings.get_profile("seeded"), phases=[Phase.explicit, Phase.generate])
settings.load_profile("seeded")

# `crier why` would try addresses of the tests on this machine's own network.  Only hosts of a lab may test.
os.environ["CRIER_NO_CLIENT_TEST"] = "1"

LABS: Final = (
    *("e2e/routed", "e2e/migration", "e2e/dead_nodes", "e2e/applications", "e2e/drill", "e2e/switches"),
    *("crier_cli/test_lan", "e2e/image", "e2e/test_", "e2e/dynamic_pools", "bgp_lite", "e2e/interop"),
    "sites/test_lab",
)
"""The paths at the front of the queue, the longest tests first."""
WITHOUT_CLUSTERS: Final = (
    *("crier_cli", "speaker/dataplane", "hack", "e2e/differential", "e2e/installers", "allocator"),
    *("speaker", "manifests", "e2e/kernels"),
)
"""The paths of system tests at the back of the queue, from its end, the longest tests first.

Workers take tests from both ends (tests/tools/suite.py), and so finish together with the short ones between.
"""


def pytest_configure(config: pytest.Config) -> None:
    """Make SIGTERM end the tests like Ctrl-C, and fix the examples of hypothesis."""
    # A background job of a shell ignores SIGINT, and so do its children.  Restore the default.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    if config.getoption("hypothesis_profile") != "random":
        # Hypothesis also draws the constants that it finds in our modules, so any edit would change the
        # examples of all tests.  It has no setting for that; tests/tools/test_suite.py checks it.
        providers.is_local_module_file = lambda _: False
        providers.constants_from_imports = lambda _: Constants()


def _say(config: pytest.Config, line: str) -> None:
    """Print a line on the terminal, also from a worker process of pytest-xdist."""
    capture = config.pluginmanager.getplugin("capturemanager")
    with capture.global_and_fixture_disabled() if capture is not None else nullcontext():
        print(f"\n{line}", file=sys.__stderr__, flush=True)


def _programs_of(item: pytest.Item) -> set[tuple[str, ...]]:
    """Return the keys of `BUILDERS` that a test needs, each with the parameter of its fixture."""
    chosen = item.callspec.params if hasattr(item, "callspec") else {}
    names = BUILDERS.keys() & getattr(item, "fixturenames", ())
    if "kube" in chosen.values():
        names.add("kube_programs")
    return {(name, chosen[name]) if name in chosen else (name,) for name in names}


def _rank_at_the_back(item: pytest.Item) -> list[bool]:
    is_system = item.get_closest_marker("system") is not None
    return [is_system and item.nodeid.startswith(f"tests/{start}") for start in WITHOUT_CLUSTERS]


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the tests whose fixtures need programs as `system`, and their further cases as `long`.  Sort."""
    for item in items:
        if _programs_of(item) or item.get_closest_marker("long"):
            item.add_marker("system")
        if item.get_closest_marker("system") and item.get_closest_marker("extended"):
            item.add_marker("long")
    items.sort(key=_rank_at_the_back)
    items.sort(key=lambda item: [not item.nodeid.startswith(f"tests/{start}") for start in LABS])


@pytest.hookimpl(tryfirst=True)
def pytest_collection_finish(session: pytest.Session) -> None:
    """Build the programs that the selected tests need, before the first test runs."""
    if not session.config.option.collectonly:
        for name, *parameters in sorted({needed for item in session.items for needed in _programs_of(item)}):
            with suppress(LabError):  # the fixture fails with the reason
                BUILDERS[name](lambda line: _say(session.config, line), *parameters)


@pytest.fixture(scope="session")
def progress(request: pytest.FixtureRequest) -> Progress:
    """A function that prints a line on the terminal, although pytest captures the output."""
    return lambda line: _say(request.config, line)


@pytest.fixture(scope="session")
def kube_programs(progress: Progress) -> KubePrograms:
    """The programs of a real API server."""
    return programs(progress)


@pytest.fixture(
    params=[*(pytest.param(old, marks=pytest.mark.long) for old in metallb.VERSIONS[:-1]), metallb.VERSION]
)
def metallb_programs(request: pytest.FixtureRequest, progress: Progress) -> cluster.Programs:
    """MetalLB's controller and speaker, in each version."""
    return metallb.programs(progress, request.param)


@pytest.fixture(scope="session")
def dashboard_reader(progress: Progress) -> Path:
    """A program that reads a dashboard with Grafana's own types."""
    return dashboard.program(progress)


@pytest.fixture(scope="session")
def helm_program(progress: Progress) -> Path:
    """Helm.  A test that runs it names this fixture, so that Helm is there before the first test."""
    return helm.program(progress)


@pytest.fixture(autouse=True)
def own_worker_threads(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keep the worker threads that trio starts inside a network namespace from serving later tests."""
    with pytest.MonkeyPatch.context() as patch:
        if request.node.get_closest_marker("netns"):
            patch.setattr(_thread_cache, "THREAD_CACHE", _thread_cache.ThreadCache())
        yield
