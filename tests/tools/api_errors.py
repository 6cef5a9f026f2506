"""Runs a story twice, the second time with API errors, and compares the API's objects after each step.

The errors need no list of requests: in each step, the first request of each kind fails, whoever sends it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any, Final, TypeAlias

import trio

from crier.kube.access import Access
from crier.kube.client import Api
from crier.kube.errors import api_error
from crier.kube.transport import Transport
from tests.tools import virtual
from tests.tools.extended import extended
from tests.tools.virtual.api import Embedded

STATUSES: Final = (403, extended(401), extended(429), extended(503))
_VARYING_FIELD: Final = re.compile(
    r"uid|resourceVersion|generation|leaseTransitions|managedFields|clusterIPs?|.*[nN]odePort"
)
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+|\b18\d{8}\b")


@dataclass
class Trial:
    """One run of a story.  With a `status`, requests fail with it."""

    status: int = 0
    steps: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The objects after each step."""
    events: set[tuple[str, str]] = field(default_factory=set)
    """The object and the reason of each Event."""
    failed: set[tuple[object, ...]] = field(default_factory=set)
    """The kinds of requests that have failed in this step."""

    def connect(self, server: Embedded) -> Api:
        """Return the client for the program under test."""
        self._server = server
        return Api(_FailingTransport(server.access, self))

    async def end_step(self, name: str, seconds: float = 20) -> None:
        """Give the program some time, and record all objects."""
        await trio.sleep(seconds)
        assert bool(self.failed) == bool(self.status)
        self.failed.clear()
        state = self.steps[name] = {}
        for resource, objects in self._server.store._objects.items():
            for key, item in objects.items():
                if resource == "events":
                    self.events.add((item["involvedObject"]["name"], item["reason"]))
                elif resource == "secrets":  # keys are random
                    state[f"{resource} {key}"] = _normalize({**item, "data": sorted(item["data"])})
                elif "generateName" in item["metadata"]:  # names are random, so count equal objects
                    content = str(_normalize({**item, "metadata": {**item["metadata"], "name": ""}}))
                    state[content] = state.get(content, 0) + 1
                elif not resource.startswith("customresourcedefinitions"):
                    state[f"{resource} {key}"] = _normalize(item)


Story: TypeAlias = Callable[[Trial], Awaitable[None]]


class _FailingTransport(Transport):
    def __init__(self, access: Access, trial: Trial) -> None:
        super().__init__(access)
        self._trial = trial

    def with_dead_timeout(self, dead_timeout: float) -> Transport:
        return self

    def _send(
        self, method: str, path: str, query: Mapping[str, str] | None, body: bytes | None, *more: Any
    ) -> Any:
        name = json.loads(body)["metadata"].get("name") if body and method == "POST" else ""
        options = map((query or {}).get, ("watch", "labelSelector", "fieldSelector", "fieldManager"))
        kind = (method, path, name, *options)
        if self._trial.status and kind not in self._trial.failed:
            self._trial.failed.add(kind)
            raise api_error(self._trial.status, b"ordered by a test")
        return super()._send(method, path, query, body, *more)


def _normalize(value: Any) -> Any:
    """Remove what differs between any two runs: times, counters of writes, and random values."""
    if isinstance(value, dict):
        return {
            key: bool(inner) if key in ("caBundle", "holderIdentity") else _normalize(inner)
            for key, inner in value.items()
            if inner != {} and not _VARYING_FIELD.fullmatch(key)
        }
    if isinstance(value, list):
        return [_normalize(each) for each in value]
    return _TIME.sub("TIME", value) if isinstance(value, str) else value


@cache
def _run(story: Story, status: int) -> Trial:
    trial = Trial(status)
    virtual.run(partial(story, trial), seed=virtual.SEEDS[0])
    return trial


def assert_errors_change_nothing(story: Story, status: int) -> None:
    healthy, disturbed = _run(story, 0), _run(story, status)
    for step, wanted in healthy.steps.items():
        found = disturbed.steps[step]
        for key in sorted(wanted.keys() | found.keys()):
            is_same = found.get(key) == wanted.get(key)
            assert is_same, f"{step}: {key} is {found.get(key)} instead of {wanted.get(key)}"
    assert healthy.events <= disturbed.events, f"lost Events: {healthy.events - disturbed.events}"
