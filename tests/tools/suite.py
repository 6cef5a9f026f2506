"""A plugin of pytest that keeps the parts of the suite apart, and tells hack/tests.py what happened."""

from __future__ import annotations

import fcntl
import gc
import json
import os
import shutil
import subprocess
import sys
import textwrap
import traceback
from collections.abc import Generator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import pytest
from xdist.scheduler import LoadScopeScheduling

from lab.errors import LabError
from lab.host.privileges import Privileges, advise_root, find_privileges

REAL_PROGRAMS: Final = frozenset(
    ["go", "helm", "kubectl", "kube-apiserver", "etcd", "promtool", "prometheus", "runc", "serf", "chromium"]
) | {
    "bgpd",
    "bfdd",
    "zebra",
    "vtysh",
    "bird",
    "gobgpd",
    "keepalived",
    "qemu-system-x86_64",
    "qemu-system-aarch64",
}
"""The programs that only a test with the marker `system` may start."""
WRAPPERS: Final = frozenset(["nsenter", "setpriv", "unshare", "nice", "timeout", "chrt", "env"])
"""Programs that start another one, which their arguments name."""
NEEDS: Final = {
    "root": (Privileges.ROOT, "they need root, most of them to load BPF"),
    "netns": (Privileges.NAMESPACES, "they need network namespaces, and user namespaces are forbidden here"),
}
"""The privileges that each marker stands for, and the reason for leaving its tests out."""
TOGETHER: Final = {
    "tests/e2e/differential/": "differential",
    "tests/e2e/routed/": "routed",
    "tests/allocator/addresses/test_former_addresses_lease.py": "controller",
    "tests/allocator/test_controller.py": "controller",
    "tests/allocator/test_controller_metallb.py": "controller",
    "tests/allocator/test_main.py": "controller",
    "tests/allocator/writes/test_overwrites.py": "controller",
    "tests/speaker/controlplane/test_main.py": "control plane",
    "tests/speaker/controlplane/test_reports.py": "control plane",
    "tests/crier_cli/test_docs.py": "cli",
    "tests/crier_cli/test_like_kubectl.py": "cli",
    "tests/crier_cli/common/test_output.py": "cli",
    "tests/crier_cli/test_subcommands.py": "cli",
    "tests/crier_cli/verify/test_verify.py": "cli",
    "tests/lab/api/test_api_": "contract",
    "tests/lab/kube/test_kube_crds.py": "kube",
    "tests/lab/kube/test_kube_roles.py": "kube",
    "tests/manifests/test_pod_failover.py": "policies",
    "tests/manifests/test_tokens.py": "policies",
    "tests/e2e/image/": "image",
}
"""Files that share a lab or a server, by the start of their paths.  One worker runs each group."""
STRICT_PYTHON: Final = (3, 14)
"""The image's Python.  A newer one may deprecate what the pinned libraries use, which must fail no test."""
MAX_SUMMARY: Final = 400
GC_THRESHOLD: Final = 50_000
"""Allocations between two garbage collections.  The simulations allocate much, and make few cycles."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--no-skips", action="store_true", help="a skipped test fails")
    parser.addoption("--only", action="append", metavar="TEST", help="ignore the paths, and run this test")
    parser.addoption("--notes", type=Path, metavar="FILE", help="write down failures and tests left out")


def pytest_configure(config: pytest.Config) -> None:
    config.args = config.option.only or config.args
    gc.set_threshold(GC_THRESHOLD)
    if sys.version_info[:2] == STRICT_PYTHON:
        for category in ("DeprecationWarning", "PendingDeprecationWarning", "FutureWarning"):
            config.addinivalue_line("filterwarnings", f"error::{category}")
    config.pluginmanager.register(Guard())
    if config.option.notes:
        config.pluginmanager.register(Notes(config))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Skip the tests that this process has too few privileges for."""
    privileges = find_privileges()
    lacking = {marker: reason for marker, (needed, reason) in NEEDS.items() if privileges < needed}
    for item in items:
        if marker := next(filter(item.get_closest_marker, lacking), None):
            item.add_marker(pytest.mark.skip(f"{lacking[marker]}: {advise_root('make test')}"))


class Guard:
    """Fails a test without the marker `system` when it starts a real program."""

    def __init__(self) -> None:
        self._armed = False
        start = subprocess.Popen.__init__

        # An audit hook would see the same commands, but Python also calls it for each `id` and stack frame.
        def check_and_start(process: subprocess.Popen[Any], args: Any, *rest: Any, **options: Any) -> None:
            command = [args] if isinstance(args, str | bytes | os.PathLike) else args
            if self._armed and (program := real_program(command)):
                pytest.fail(f"this test starts {program}, so it needs the marker `system`")
            start(process, args, *rest, **options)

        subprocess.Popen.__init__ = check_and_start  # type: ignore[method-assign,assignment]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._armed = item.get_closest_marker("system") is None
        try:
            return (yield)
        finally:
            self._armed = False


def real_program(command: Sequence[str | os.PathLike[str]]) -> str | None:
    """Return the real program that a command starts.  A script that a test wrote is none."""
    words = [Path(os.fsdecode(word)) for word in command]
    wraps = words[0].name in WRAPPERS or words[:3] == [Path("ip"), Path("netns"), Path("exec")]
    for word in words if wraps else words[:1]:
        if word.name in REAL_PROGRAMS:
            return None if "/pytest-of-" in str(shutil.which(word) or word) else word.name
    return None


class Notes:
    """Writes one line of JSON for each result, duration and test that is left out: what, test and details."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._worker = getattr(config, "workerinput", {}).get("workerid")

    def _write(self, what: str, test: str, details: str = "") -> None:
        with self._config.option.notes.open("a", encoding="utf-8") as file:
            print(json.dumps([what, test, details]), file=file)

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Leave out the tests with the marker `alone`.  hack/tests.py runs them afterwards."""
        if not self._config.option.only:
            alone = [item for item in items if item.get_closest_marker("alone")]
            items[:] = [item for item in items if not item.get_closest_marker("alone")]
            for item in alone if self._worker in (None, "gw0") else ():
                self._write("alone", item.nodeid)

    def pytest_deselected(self, items: Sequence[pytest.Item]) -> None:
        for item in items if self._worker in (None, "gw0") else ():
            if item.get_closest_marker("system") and not item.get_closest_marker("long"):
                self._write("system", item.nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if self._worker is None:
            self._write("seconds", f"{report.nodeid}::{report.when}", f"{report.duration:.3f}")
            if report.failed:
                self._write("failed", report.nodeid, getattr(report, "error", ""))
                if getattr(report, "has_no_lab", False):
                    self._write("no lab", report.nodeid)
            elif report.skipped and isinstance(report.longrepr, tuple):
                self._write("skipped", report.nodeid, report.longrepr[2].removeprefix("Skipped: "))
            elif report.when == "call":
                self._write(report.outcome, report.nodeid)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed and self._worker is None:
            self._write("broken", report.nodeid)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, Any]:
    report = yield
    report.has_no_lab = (
        call.when == "setup" and call.excinfo is not None and call.excinfo.errisinstance(LabError)
    )
    if report.failed and call.excinfo is not None:
        report.error = _summarize(call.excinfo.value)
    return _without_skip(item.config, report)


def _summarize(error: BaseException) -> str:
    """Return the place and the text of an error in one line.  Of a group, take the first error."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    frames = traceback.extract_tb(error.__traceback__)[-2:]
    places = " > ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames)
    return textwrap.shorten(f"{places}: {type(error).__name__}: {error}", MAX_SUMMARY)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    if not isinstance(collector, pytest.Module):
        return _without_skip(collector.config, (yield))
    with collector.path.open("rb") as source:
        # One worker compiles the module, and the others read its bytecode.
        with suppress(OSError):  # NFS refuses this lock on a file that is open only for reading
            fcntl.flock(source, fcntl.LOCK_EX)
        return _without_skip(collector.config, (yield))


def _without_skip(config: pytest.Config, report: Any) -> Any:
    if config.option.no_skips and report.skipped and not hasattr(report, "wasxfail"):
        report.outcome, report.longrepr = "failed", f"{report.longrepr[2]} (--no-skips forbids that)"
    return report


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    """Collect garbage after a test with processes, so that one that it has left fails no later test."""
    try:
        return (yield)
    finally:
        if item.get_closest_marker("system"):
            gc.collect()
        elif any(map(item.get_closest_marker, NEEDS)):
            gc.collect(1)  # its objects are young, and a full collection takes longer than the test


def pytest_collection_finish() -> None:
    gc.collect()
    gc.freeze()  # later collections need not look at the modules and the thousands of tests


class _Scheduler(LoadScopeScheduling):  # type: ignore[misc]
    def _split_scope(self, nodeid: str) -> str:
        groups = (group for start, group in TOGETHER.items() if nodeid.startswith(start))
        return next(groups, nodeid.partition("::")[0])

    def _assign_work_unit(self, node: Any) -> None:
        """Let every second worker take from the back of the queue, which has no labs.

        A lab uses CPU time for as long as it runs, so labs that compete for the CPU need more of it.
        """
        if self.nodes.index(node) % 2:
            self.workqueue.move_to_end(next(reversed(self.workqueue)), last=False)
        super()._assign_work_unit(node)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> LoadScopeScheduling:
    """Give each file, or each group of `TOGETHER`, to one worker."""
    return _Scheduler(config, log)
