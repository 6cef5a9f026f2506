from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Final, cast

import pytest
from hypothesis import HealthCheck, settings

from lab import cluster
from lab.comparison import metallb
from lab.errors import LabError, NotPossible
from lab.gobuild import Progress
from lab.kube import Kube, KubePrograms, programs, start_kube
from lab.kube.install import Accounts, install
from tests.image import image
from tests.interop.gobuild import go_peers
from tests.manifests import dashboard, helm

# No test may fail only because the machine is busy, or by chance.
settings.register_profile("random", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("seeded", settings.get_profile("random"), derandomize=True)
settings.load_profile("seeded")


def pytest_configure() -> None:
    """Make SIGTERM end the tests like Ctrl-C, so that their processes and network namespaces are removed."""
    # A background job of a shell ignores SIGINT, and so do its children.  Restore the default.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))


LONG: Final = frozenset(
    [
        "test_controller",
        "test_controller_kills",
        "test_host_failures",
        "test_l2_plan",
        "test_network_changes",
        "test_packages",
        "test_reconcile_properties",
        "test_reports",
        "test_simulation",
        "test_stories",
        "test_supervisor",
    ]
)
"""The modules that need many seconds of processor time."""
BUILDERS: Final[Mapping[str, Callable[[Progress], object]]] = {
    "dashboard_reader": dashboard.program,
    "helm_program": helm.program,
    "image": image.make_base,
    "kube_programs": programs,
    "metallb_programs": metallb.programs,
    "programs": go_peers,
}
"""The fixtures that need programs, each with the function that builds these programs."""


def _say(config: pytest.Config, line: str) -> None:
    """Print a line on the terminal, also from a worker process of pytest-xdist."""
    capture = config.pluginmanager.getplugin("capturemanager")
    with capture.global_and_fixture_disabled() if capture is not None else nullcontext():
        print(f"\n{line}", file=sys.__stderr__, flush=True)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the slow tests.  Run those that start real programs first: while they wait, others run."""
    for item in items:
        if _is_slow(item):
            item.add_marker("slow")
    items.sort(key=lambda item: item.get_closest_marker("e2e") is None)


def _is_slow(item: pytest.Item) -> bool:
    """Return whether a test is long, makes network namespaces or starts real programs."""
    if item.path.stem in LONG or any(item.get_closest_marker(name) for name in ("netns", "e2e")):
        return True
    chosen = getattr(item, "callspec", None)
    uses_kube = chosen is not None and "kube" in chosen.params.values()
    return uses_kube or not BUILDERS.keys().isdisjoint(getattr(item, "fixturenames", ()))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_finish(session: pytest.Session) -> None:
    """Build the programs that the selected tests need, before the first test runs."""
    fixtures = {name for item in session.items for name in getattr(item, "fixturenames", ())}
    for name in sorted(BUILDERS.keys() & fixtures):
        with suppress(LabError):  # the fixture fails or skips with the reason
            BUILDERS[name](lambda line: _say(session.config, line))


@pytest.fixture(scope="session")
def progress(request: pytest.FixtureRequest) -> Progress:
    """A function that prints a line on the terminal, although pytest captures the output."""
    return lambda line: _say(request.config, line)


def _built(name: str, progress: Progress) -> Any:
    """Return the result of a builder.  Skip the test if the programs cannot be built here."""
    try:
        return BUILDERS[name](progress)
    except NotPossible as missing:
        pytest.skip(str(missing))


@pytest.fixture(scope="session")
def kube_programs(progress: Progress) -> KubePrograms:
    """The programs of a real API server."""
    return cast("KubePrograms", _built("kube_programs", progress))


@pytest.fixture(scope="session")
def metallb_programs(progress: Progress) -> cluster.Programs:
    """MetalLB's controller and speaker."""
    return cast("cluster.Programs", _built("metallb_programs", progress))


@pytest.fixture(scope="session")
def dashboard_reader(progress: Progress) -> Path:
    """A program that reads a dashboard with Grafana's own types."""
    return cast("Path", _built("dashboard_reader", progress))


@pytest.fixture(scope="session")
def helm_program() -> None:
    """Nothing.  The fixture makes `BUILDERS` build Helm before the first test."""


@pytest.fixture(scope="module")
def real(kube_programs: KubePrograms) -> Iterator[tuple[Kube, Accounts]]:
    """A real API server with Crier's manifests.  All tests of a file share it."""
    with start_kube(kube_programs) as kube:
        yield kube, install(kube)
