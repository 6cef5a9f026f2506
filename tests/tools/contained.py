"""A plugin of pytest that fails a test if Crier contains an exception, in this process or in a lab.

The exception of `raise_bug` does not count, so a test can plant it on purpose.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import pytest
import trio

from crier.ops.containment import Failure, Failures
from lab.host.run_directory import Run

LOG_EVENT: Final = "exception_contained"
BUG: Final = "OverflowError: a planted bug"
_contained: Final[list[str]] = []


def note_log(text: str) -> None:
    """Let the present test fail if this log of a program shows a contained exception."""
    _contained.extend(line for line in text.splitlines() if LOG_EVENT in line)


def pytest_configure() -> None:
    report, remove = Failures.report, Run.remove

    def note_and_report(failures: Failures, failure: Failure) -> None:
        _contained.append(f"{failure} at {failure.stack}")
        report(failures, failure)

    def read_logs_and_remove(run: Run) -> None:
        with suppress(OSError):
            for path in run.directory.glob("logs/*.log"):
                note_log(path.read_text(errors="replace"))
        remove(run)

    patch = pytest.MonkeyPatch()
    patch.setattr(Failures, "report", note_and_report)
    patch.setattr(Run, "remove", read_logs_and_remove)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Iterator[None]:
    result = yield
    unexpected = {each for each in _contained if BUG not in each}
    _contained.clear()
    assert not unexpected, f"Crier has contained an exception: {unexpected}"
    return result


pytest_runtest_teardown = pytest_runtest_call  # a lab that several tests share ends there


def list_entry_points(feature_class: type, base: type) -> list[str]:
    """Return the places in which a feature can raise an exception."""
    hooks = (name for name in vars(base) if not name.startswith("_") and name in vars(feature_class))
    return ["import", "__init__", *hooks, *["task"] * hasattr(base, "start")]


def raise_bug(*_: object, **__: object) -> Any:
    raise OverflowError("a planted bug")


def plant_bug(patch: pytest.MonkeyPatch, feature_class: Any, entry_point: str) -> None:
    """Let one of `list_entry_points` raise `BUG`."""
    if entry_point == "import":
        module = inspect.getmodule(feature_class)
        patch.delattr(module, feature_class.__name__)
        patch.setattr(
            module,
            "__getattr__",
            lambda name: raise_bug() if name == feature_class.__name__ else getattr(object, name),
            raising=False,
        )
    elif entry_point == "task":
        start = feature_class.start

        async def fail_later() -> None:
            await trio.sleep(1)
            raise_bug()

        async def start_with_bug(feature: Any, nursery: trio.Nursery, *arguments: Any) -> None:
            await start(feature, nursery, *arguments)
            nursery.start_soon(fail_later)

        patch.setattr(feature_class, "start", start_with_bug)
    else:
        is_property = isinstance(getattr(feature_class, entry_point), property)
        patch.setattr(feature_class, entry_point, property(raise_bug) if is_property else raise_bug)
