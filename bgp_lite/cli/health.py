"""Runs the health checks of the command `announce`, so that only working services are announced.

A `Service` is a health check, a *disable file* whose existence withdraws routes, or both, with the routes
that depend on it.  Its `state` is DISABLED while the file exists, else UP or DOWN as the check says, and
UNKNOWN before the first result.  Its `form` says how the routes are sent: normally while it is UP, with the
community GRACEFUL_SHUTDOWN for `graceful` seconds after the file has appeared, and otherwise not at all.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial

import anyio

from bgp_lite.cli.report import Report
from bgp_lite.cli.routes import Service
from bgp_lite.host.health_checks import TIMEOUT, repeat, run_once


@dataclass(slots=True)
class Watcher:
    """Watches services, and calls `changed` when the routes of one must be announced or withdrawn."""

    interval: float
    """Seconds between two checks."""
    rise: int
    """Successes in a row after which a failed service works again."""
    fall: int
    """Failures in a row after which a service counts as failed."""
    graceful: float
    """Seconds between asking routers to prefer other paths and withdrawing, if a file disables a service."""
    report: Report
    changed: Callable[[Service], None]
    _progress: anyio.Event = field(default_factory=anyio.Event)
    """Set, and replaced, whenever the state of a service changes."""

    async def wait_decided(self, services: Collection[Service]) -> None:
        """Wait until each service has a result."""
        while any(service.routes and service.state == "UNKNOWN" for service in services):
            with anyio.move_on_after(self.interval):  # a service may lose its routes instead
                await self._progress.wait()

    async def watch(self, service: Service) -> None:
        """Run the check of a service, and poll its disable file, as long as it has routes."""
        # The outer loop starts again if the service gets a new route while its check is being cancelled.
        while service.routes:
            async with anyio.create_task_group() as tasks:
                if service.check is not None:
                    # One check may take `TIMEOUT` intervals.  `repeat` runs it in each interval, and calls
                    # `checked` once `rise` or `fall` results in a row agree.
                    once = partial(run_once, service.check, self.interval * TIMEOUT)
                    checked = partial(self._checked, service)
                    tasks.start_soon(
                        partial(repeat, once, self.interval, checked, rise=self.rise, fall=self.fall)
                    )
                while service.routes:
                    if service.disable_file:
                        is_disabled = await _exists(service.disable_file)
                        service.set_disabled(is_disabled, anyio.current_time(), self.graceful)
                    self._update(service)
                    # Wake up often enough to end a graceful shutdown in time.
                    await anyio.sleep(min(self.interval, self.graceful or self.interval))
                tasks.cancel_scope.cancel()
        service.is_watched = False  # so that the service's next route starts `watch` again

    def _checked(self, service: Service, reason: str) -> None:
        """Store a result of the check: the reason for its failure, or "" for a success."""
        service.checked(reason)
        self._update(service)

    def _update(self, service: Service) -> None:
        """Report a new state of the service, and call `changed` if its routes must be sent differently."""
        old_form, old_state = service.form, service.state
        # `update` computes `state` and `form` again, and returns True if `state` has changed.
        if service.update(anyio.current_time()):
            self.report("health", check=service.name, old=old_state, new=service.state, why=service.why)
            self._progress.set()
            self._progress = anyio.Event()
        if service.form is not old_form:
            self.changed(service)


async def _exists(file: str) -> bool:
    try:
        return await anyio.Path(file).exists()
    except OSError:  # this process may not read the directory
        return False
