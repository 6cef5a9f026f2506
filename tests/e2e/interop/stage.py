"""Runs tests with whole clusters in parallel, because each one mostly waits for timeouts.

`in_parallel` turns an async test into one that pytest calls as usual.  The first such call of a module starts
a thread, which runs all cases of the module, a few at a time.  Each call then only waits for its own case.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

import pytest
import trio

Play: TypeAlias = Callable[..., Awaitable[None]]
Programs: TypeAlias = Mapping[str, Sequence[str]]
"""The command that runs each kind of member, such as "python" or "0.6.0"."""

AT_ONCE: Final = 4
SCENE_SECONDS: Final = 400.0


@dataclass(frozen=True, slots=True)
class Scene:
    """One test with its arguments."""

    play: Play
    arguments: tuple[tuple[str, Any], ...] = ()

    @property
    def name(self) -> str:
        return "-".join(getattr(value, "name", str(value)) for _, value in self.arguments) or "once"


def in_parallel(*, in_turn: Mapping[str, Iterable[Any]] = {}, **axes: Iterable[Any]) -> Callable[[Play], Any]:
    """Run a test for each combination of these arguments, beside the other tests of its module.

    The arguments in `in_turn` add no combinations: each case gets their next value.
    """

    def decorate(play: Play) -> Any:
        @pytest.mark.parametrize("scene", _list_scenes(play, in_turn, axes), ids=lambda scene: scene.name)
        def wait_for_outcome(stage: Stage, scene: Scene) -> None:
            stage.outcome(scene)

        return wait_for_outcome

    return decorate


def _list_scenes(
    play: Play, in_turn: Mapping[str, Iterable[Any]], axes: Mapping[str, Iterable[Any]]
) -> list[Scene]:
    combinations: list[tuple[tuple[str, Any], ...]] = [()]
    for axis, values in axes.items():
        combinations = [(*chosen, (axis, value)) for value in values for chosen in combinations]
    turns = {axis: itertools.cycle(values) for axis, values in in_turn.items()}
    return [
        Scene(play, (*chosen, *((axis, next(values)) for axis, values in turns.items())))
        for chosen in combinations
    ]


@dataclass
class Stage:
    """Runs scenes in a thread.  It starts with the first request for a result."""

    programs: Programs
    wanted: Sequence[Scene]
    _outcomes: dict[Scene, Future[None]] = field(default_factory=dict)
    _thread: threading.Thread | None = None
    _token: trio.lowlevel.TrioToken | None = None
    _scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    def outcome(self, scene: Scene) -> None:
        """Wait for the end of a scene, and raise its exception."""
        if self._thread is None:
            self._outcomes = {wanted: Future() for wanted in self.wanted}
            self._thread = threading.Thread(target=trio.run, args=(self._play_all,), name="stage")
            self._thread.start()
        # A scene may have to wait for those before it, each of which has a time limit.
        self._outcomes[scene].result(timeout=SCENE_SECONDS * len(self.wanted))

    def close(self) -> None:
        """Stop all scenes and wait until their processes have ended."""
        if self._thread is None:
            return
        if self._token is not None:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self._scope.cancel)
        self._thread.join()

    async def _play_all(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        turns = trio.CapacityLimiter(AT_ONCE)
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    for scene in self.wanted:
                        await turns.acquire_on_behalf_of(scene)
                        nursery.start_soon(self._play, scene, turns)
        finally:
            for outcome in self._outcomes.values():
                outcome.cancel()

    async def _play(self, scene: Scene, turns: trio.CapacityLimiter) -> None:
        outcome = self._outcomes[scene]
        try:
            with trio.fail_after(SCENE_SECONDS):
                await scene.play(self.programs, **dict(scene.arguments))
        except Exception as error:  # noqa: BLE001 (the test that asks for the outcome raises it)
            outcome.set_exception(_cause(error))
        else:
            outcome.set_result(None)
        finally:
            turns.release_on_behalf_of(scene)


def _cause(error: Exception) -> Exception:
    """Return an exception without the groups that nurseries put around it."""
    while isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
