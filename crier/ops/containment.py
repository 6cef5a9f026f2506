"""Keeps a bug in one part of a program from ending the other parts, and makes it visible instead.

All speakers read the same objects, so they would all crash at the same moment.  A `Boundary` therefore
surrounds each optional feature, and the work for each Service.  Each exception that it contains becomes a log
line with the stack, an Event, a metric, and an entry in `/status`.  Catch `Exception` nowhere else.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from importlib import import_module
from itertools import islice
from typing import Any, Final

import msgspec

from crier.ops import logs
from crier.ops.metrics import Reported

log = logs.get(__name__)

REPORT_INTERVAL: Final = 3600.0
"""Seconds after which the same bug is logged again.  The API deletes its Event after that time."""
SERVICE_RETRY_INTERVAL: Final = 30.0
"""Longest time in seconds until the work for a Service is tried again."""
MAX_LISTED_SERVICES: Final = 20


class Failure(msgspec.Struct, frozen=True):
    """A part of a program that has raised an unexpected exception."""

    part: str
    """Such as `egress` or `allocation`."""
    error: str = ""
    stack: str = ""
    fallback: str = ""
    """What holds until the part works again."""
    services: tuple[str, ...] = ()
    """The first few Services for which it fails; none if it fails as a whole."""

    @property
    def place(self) -> str:
        """The file, line and function that has raised the exception."""
        return self.stack.partition(" < ")[0]

    def __str__(self) -> str:
        scope = f" for {', '.join(self.services)}" if self.services else ""
        return f"a bug in Crier has stopped {self.part}{scope} ({self.error}), so {self.fallback}"


class Failures:
    """The boundaries of one process."""

    def __init__(self, record_event: Callable[[Failure], object] = lambda _: None) -> None:
        self._record_event = record_event
        self._boundaries: dict[str, Boundary] = {}
        self._adopted: tuple[Failure, ...] = ()
        self._reported_at: dict[tuple[str, str], float] = {}
        """By part and place, so the number of bugs limits its size."""
        self.metric = Reported(
            "crier_failed_parts",
            "1 for each part that has raised an unexpected exception, and does not work again yet.",
            "gauge",
            lambda: [((each.part,), 1.0) for each in self.current],
            ("part",),
        )

    def add_boundary(self, part: str, fallback: str) -> Boundary:
        """Return a new boundary, which replaces an earlier one of the same part."""
        self._boundaries[part] = Boundary(part, fallback, self.report)
        return self._boundaries[part]

    @property
    def current(self) -> tuple[Failure, ...]:
        return (*filter(None, (each.failure for each in self._boundaries.values())), *self._adopted)

    @property
    def retry_interval(self) -> float:
        """Seconds after which the program must plan again even if nothing changes."""
        return SERVICE_RETRY_INTERVAL if any(each.services for each in self.current) else math.inf

    def adopt(self, failures: Iterable[Failure]) -> None:
        """Report the present failures of another process, which has no API and no metrics."""
        self._adopted = tuple(failures)
        for failure in self._adopted:
            self.report(failure)

    def report(self, failure: Failure) -> None:
        """Log a failure and record its Event, unless that has happened lately for the same bug."""
        bug, now = (failure.part, failure.place), time.monotonic()
        if now >= self._reported_at.get(bug, -math.inf) + REPORT_INTERVAL:
            self._reported_at[bug] = now
            log.error("exception_contained", **msgspec.structs.asdict(failure))
            self._record_event(failure)


class Containment:
    """Passes the exception of a `with` block to a handler.  Cancellations pass, also in a group with it."""

    def __init__(self, handle: Callable[[BaseException], None]) -> None:
        self._handle = handle

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, problem: BaseException | None, _traceback: object) -> bool:
        cancellations = None
        if isinstance(problem, BaseExceptionGroup):
            problem, cancellations = problem.split(Exception)
        if not isinstance(problem, Exception):
            return False
        while isinstance(problem, ExceptionGroup):
            problem = problem.exceptions[0]
        self._handle(problem)
        if cancellations is not None:
            raise cancellations
        return True


class Boundary:
    """Contains the exceptions of one part, and remembers them until the next try."""

    def __init__(self, part: str, fallback: str, report: Callable[[Failure], None]) -> None:
        self._part, self._fallback, self._report = part, fallback, report
        self.failed: dict[str, Failure] = {}
        """By Service; "" stands for the whole part."""

    def contain(self, service: str = "", *, on_failure: Callable[[], object] = lambda: None) -> Containment:
        """Return a context that reports an exception, calls `on_failure`, and lets the program go on."""

        def handle(problem: BaseException) -> None:
            # The log's formats hide secrets, and limit the length.
            error, stack = str(logs.to_json(problem)), logs.format_stack(problem)
            self.failed[service] = Failure(
                self._part, error, stack, self._fallback, (service,) if service else ()
            )
            self._report(self.failed[service])
            on_failure()

        return Containment(handle)

    def take_failed(self) -> set[str]:
        """Forget the failures, and return their Services, so that the caller tries these again."""
        failed, self.failed = self.failed, {}
        return failed.keys() - {""}

    @property
    def failure(self) -> Failure | None:
        if not self.failed:
            return None
        services = tuple(islice(filter(None, self.failed), MAX_LISTED_SERVICES))
        return msgspec.structs.replace(next(iter(self.failed.values())), services=services)


def import_optional(package: str, location: str) -> Any | None:
    """Import `module:name` below a package of features.  Return None if the feature is not installed."""
    module, _, name = location.partition(":")
    try:
        return getattr(import_module(f"{package}.{module}"), name)
    except ModuleNotFoundError as problem:
        # A missing module outside of the features is a real error.
        if not f"{problem.name}.".startswith(f"{package}."):
            raise
        return None
