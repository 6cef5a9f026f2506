"""Runs one optional feature of the speaker or the controller inside a boundary (`containment.py`).

If the feature's import, constructor, start, a hook or a task raises an exception, the runner drops the
instance, cancels its tasks, and lets it fall back to a safe state.  A new instance is tried after 5 s, 20 s,
80 s and so on.  An exception while the feature only describes itself, as for `/status`, does not stop it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import trio

from crier.ops import logs
from crier.ops.containment import Containment, Failures
from crier.ops.metrics import Family, Reported

log = logs.get(__name__)

FIRST_RETRY: Final = 5.0
RETRY_FACTOR: Final = 4
"""The pauses grow fast, because peers and routers can notice each attempt."""
MAX_RETRY: Final = 900.0
"""Longest pause in seconds.  After a run of this length, the pauses begin with `FIRST_RETRY` again."""
RECOVERY_TIME: Final = 30.0
"""Seconds for which a new instance must run until the feature no longer counts as failed."""


class FeatureRunner[F](ABC):
    """Holds the working instance of a feature.  Call `load`, and then `run`."""

    def __init__(
        self, name: str, fallback: str, failures: Failures, needs: Sequence[FeatureRunner[F]] = ()
    ) -> None:
        """`fallback` names the safe state.  The feature stops while one that it `needs` has failed."""
        self.feature: F | None = None
        """None while the feature has failed, or if it is not installed."""
        self.is_installed = True
        self._name, self._failures, self._needs = name, failures, needs
        self._boundary = failures.add_boundary(name, fallback)
        self._dependents: list[FeatureRunner[F]] = []
        self._tasks = trio.CancelScope()
        for needed in needs:
            needed._dependents.append(self)

    @abstractmethod
    def _create(self, *needed: F) -> F | None:
        """Import the feature, and return an instance; None if it is not installed."""

    @abstractmethod
    async def _start(self, feature: F, nursery: trio.Nursery) -> None:
        """Start the tasks of an instance."""

    def _catch_up(self) -> None:  # noqa: B027
        """Tell the instance that replaces a failed one what it has missed."""

    async def _fall_back(self) -> None:  # noqa: B027
        """Establish the safe state.  This runs after the feature's tasks have ended, until the next try."""

    # ------------------------------------------------------------------------------------------------- hooks

    def call[T](self, hook: Callable[[F], T], default: T) -> T:
        """Return the result of a hook; `default` if the feature has failed, now or before."""
        if self.feature is not None:
            with self.contain():
                return hook(self.feature)
        return default

    def contain(self) -> Containment:
        """Return a context in which an exception stops the feature."""
        return self._boundary.contain(on_failure=self._stop)

    def describe[T](self, what: str, hook: Callable[[F], T], default: T) -> T:
        """Do the same as `call` for a hook that only reports.  The feature goes on if that fails."""
        if self.feature is not None:
            with self.contain_report(what):
                return hook(self.feature)
        return default

    def contain_report(self, what: str) -> Containment:
        """Return a context in which an exception costs only this report, until its next success."""
        return self._failures.add_boundary(f"{self._name} {what}", "that report is incomplete").contain()

    def read_metrics(self, hook: Callable[[F], Iterable[Family]]) -> list[Family]:
        """Return the metrics that a hook lists, with their samples already computed."""

        def read(feature: F) -> list[Family]:
            return [
                Reported(each.name, each.help, each.kind, list(each.samples()).copy, each.labels)
                for each in hook(feature)
            ]

        return self.describe("metrics", read, [])

    # -------------------------------------------------------------------------------------------- life cycle

    def load(self) -> None:
        """Create the first instance.  Its hooks are called from now on, even before it has started."""
        with self.contain():
            self.feature = self._create_if_possible()

    def _create_if_possible(self) -> F | None:
        needed = [each.feature for each in self._needs if each.feature is not None]
        if len(needed) < len(self._needs):
            self.is_installed = all(each.is_installed for each in self._needs)
            return None
        if (feature := self._create(*needed)) is None:
            self.is_installed = False
            log.warning("feature_not_installed", feature=self._name)
        return feature

    def _stop(self) -> None:
        self.feature = None
        self._tasks.cancel()
        for dependent in self._dependents:
            dependent._stop()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled.  Calls `task_status.started` when the first instance has started or failed."""
        has_begun = trio.Event()
        async with trio.open_nursery() as nursery:
            if self.is_installed:
                nursery.start_soon(self._run_instances, has_begun)
                await has_begun.wait()
            task_status.started()

    async def _run_instances(self, has_begun: trio.Event) -> None:
        if self.feature is not None:
            with self.contain(), self._tasks:
                async with trio.open_nursery() as nursery:
                    await self._start(self.feature, nursery)
                    has_begun.set()
                    await trio.sleep_forever()
        has_begun.set()
        pause = FIRST_RETRY
        while self.is_installed:
            await self._rest(pause)
            began_at, self._tasks = trio.current_time(), trio.CancelScope()
            with self.contain(), self._tasks:
                await self._run_new_instance()
            was_stable = trio.current_time() - began_at >= MAX_RETRY
            pause = FIRST_RETRY if was_stable else min(pause * RETRY_FACTOR, MAX_RETRY)

    async def _rest(self, pause: float) -> None:
        """Stay in the safe state for so many seconds, and until the needed features work."""

        async def fall_back() -> None:
            with self._boundary.contain():
                await self._fall_back()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fall_back)
            await trio.sleep(pause if self._boundary.failed else FIRST_RETRY)
            while any(each.feature is None for each in self._needs):  # noqa: ASYNC110
                await trio.sleep(FIRST_RETRY)
            nursery.cancel_scope.cancel()

    async def _run_new_instance(self) -> None:
        if (feature := self._create_if_possible()) is None:
            return
        async with trio.open_nursery() as nursery:
            await self._start(feature, nursery)
            await trio.lowlevel.checkpoint_if_cancelled()  # a needed feature may have failed meanwhile
            self.feature = feature
            self._catch_up()
            await trio.sleep(RECOVERY_TIME)
            await trio.lowlevel.checkpoint_if_cancelled()
            self._boundary.failed.clear()
            log.info("feature_recovered", feature=self._name)
            await trio.sleep_forever()
