"""Keeps the results of blocking work that `head_start.py` has begun before a subcommand needs them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from concurrent.futures import CancelledError, Future
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, TypeVar

from crier.kube.transport import Transport, WrappedTransport

T = TypeVar("T")


class EarlyResults:
    """Results by key, for any thread.  Each is used only once, so that a repeated test is a new one."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._results: dict[Hashable, Future[Any] | None] = {}
        """None for a key that was taken."""
        self._is_closed = False

    def start(self, key: Hashable, work: Callable[[], T]) -> Future[T]:
        """Run `work` in a thread.  Raises CancelledError if the subcommand was faster, or needs no more."""
        result: Future[T] = Future()
        with self._lock:
            if self._is_closed or self._results.setdefault(key, result) is not result:
                raise CancelledError

        def run() -> None:
            try:
                result.set_result(work())
            except Exception as problem:  # noqa: BLE001 - `take` raises it
                result.set_exception(problem)

        threading.Thread(target=run, daemon=True).start()
        return result

    def take(self, key: Hashable, work: Callable[[], T]) -> T:
        """Wait for the work that was started for this key, or else run `work` now.  Blocks the thread."""
        with self._lock:
            result: Future[T] | None = self._results.get(key)
            if not self._is_closed:
                self._results[key] = None
        return work() if result is None else result.result()

    def close(self) -> None:
        """Drop the unused results, which a later test would take for new ones."""
        with self._lock:
            self._is_closed = True
            self._results.clear()


class EarlyTransport(WrappedTransport):
    """Returns the response to an early request with the same method and path, instead of sending another."""

    def __init__(self, inner: Transport, early: EarlyResults) -> None:
        super().__init__(inner)
        self._early = early

    def around(self, _: str, /) -> AbstractContextManager[None]:
        return nullcontext()

    def request(self, method: str, path: str, **options: Any) -> bytes:
        return self._early.take((method, path), partial(self._inner.request, method, path, **options))
