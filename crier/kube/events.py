"""Sends Kubernetes Events about API objects. `kubectl describe` shows them.

`Recorder` sends the events in the background. `Aggregator` limits their number, and combines repeated ones.
"""

from __future__ import annotations

import itertools
import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from types import MappingProxyType
from typing import Any, Final, Literal, TypeAlias

import trio
from msgspec import Struct

from crier.kube.client import Api, PatchType
from crier.kube.errors import AlreadyExists, ApiError, Invalid, NotFound, TooManyRequests, Unavailable
from crier.kube.model.timestamps import format_time
from crier.kube.resources import EVENTS
from crier.kube.retry import MAX_REFUSALS
from crier.ops.clock import unix_time
from crier.ops.pacing import RateLimit, Wakeup, backoff_seconds

log = logging.getLogger(__name__)

BURST: Final = 25
"""Number of events about one object that may be sent in quick succession. client-go has the same limit."""
REFILL: Final = 300.0
"""Seconds until one more event about the object may be sent."""
MAX_LIMITED: Final = 4096
"""Limit for the objects whose rate of events is remembered, as in client-go."""
MAX_REMEMBERED: Final = 1024
"""Limit for the events that are remembered to count repetitions.  Each takes about 1 KiB."""
FORGET_AFTER: Final = 600.0
"""Seconds after which a repeated message becomes a new event."""
MAX_QUEUED: Final = 10_000
"""Limit for the events that wait to be sent."""
MAX_MESSAGE: Final = 1024
"""Limit for the length of a message, in characters. The API refuses longer ones."""

BATCH: Final = 16
"""Number of events that are sent in one call of a worker thread."""

EventType: TypeAlias = Literal["Normal", "Warning"]


class Reference(Struct, frozen=True):
    """Identifies the object that an event is about."""

    api_version: str
    kind: str
    namespace: str
    name: str
    uid: str

    @property
    def event_namespace(self) -> str:
        """The namespace of events about the object. Events about Nodes are in `default`."""
        return self.namespace or "default"


@dataclass(frozen=True, slots=True)
class Event:
    """An event to send."""

    name: str
    about: Reference
    type: EventType
    reason: str
    message: str
    at: float
    annotations: Mapping[str, str] = field(default_factory=dict)
    count: int = 1
    """Number of occurrences that passed the rate limit.  A repetition only changes the first event."""


_RepetitionKey: TypeAlias = tuple[Reference, str, str, str]
"""What makes an event a repetition of another: the same object, type, reason and message."""


class Aggregator:
    """Decides which events are sent. A repeated event only increases the count of the first one.

    For each object it allows `BURST` events in quick succession, and then one every `REFILL` seconds.
    """

    def __init__(self) -> None:
        self._recent: OrderedDict[_RepetitionKey, Event] = OrderedDict()
        """The last event with each key, the least recently used first."""
        self._limit = RateLimit(BURST, REFILL, MAX_LIMITED)  # for each object and type
        self._serial = 0

    def offer(
        self,
        about: Reference,
        kind: EventType,
        reason: str,
        message: str,
        now: float,
        annotations: Mapping[str, str] = MappingProxyType({}),
    ) -> Event | None:
        """Return the event to send, or None if there are too many about this object.

        `now` is the Unix time in seconds.
        """
        if not self._limit.try_acquire(
            hash((about, kind)), now
        ):  # the hash keeps no texts of deleted objects
            return None
        message = message if len(message) <= MAX_MESSAGE else message[: MAX_MESSAGE - 3] + "..."
        same = (about, kind, reason, message)
        event = self._recent.pop(same, None)
        if event is not None and now - event.at < FORGET_AFTER:
            event = replace(event, at=now, count=event.count + 1)
        else:
            self._serial += 1
            # The serial number makes the name unique in this process, and the time makes it unique among all
            # processes.
            # The object's name is cut, so that the result has at most 253 characters.
            name = f"{about.name[:200].rstrip('.-')}.{int(now * 1e6):x}{self._serial:x}"
            event = Event(name, about, kind, reason, message, now, annotations)
        self._recent[same] = event
        if len(self._recent) > MAX_REMEMBERED:
            self._recent.popitem(last=False)
        return event


class Recorder:
    """Sends events about API objects. `record` puts an event into a queue, and `run` sends them."""

    def __init__(
        self, api: Api, component: str, *, host: str = "", clock: Callable[[], float] = unix_time
    ) -> None:
        self.dropped = 0
        """Number of events that were not sent: there were too many, or the API has refused them."""
        self._api = api
        self._component = component
        self._host = host
        self._clock = clock
        self._aggregator = Aggregator()
        self._queue: deque[Event] = deque()
        self._wakeup = Wakeup()
        self._refusals = 0
        """Number of requests that the API has refused since it has last accepted an event."""

    def record(
        self,
        about: Reference,
        kind: EventType,
        reason: str,
        message: str,
        annotations: Mapping[str, str] = MappingProxyType({}),
    ) -> bool:
        """Send an event about an object. This only adds it to a queue, so it never waits and never fails.

        Events with the same text must have the same annotations.
        Returns False if there are too many events about this object.
        """
        event = self._aggregator.offer(about, kind, reason, message, self._clock(), annotations)
        if event is None:
            self.dropped += 1
            return False
        if len(self._queue) >= MAX_QUEUED:
            self._queue.popleft()
            self.dropped += 1
        self._queue.append(event)
        self._wakeup.set()
        return True

    async def run(self) -> None:
        """Send events until cancelled. While the API is unavailable, keep the newest `MAX_QUEUED` events."""
        failures = 0
        while True:
            if not self._queue:
                await self._wakeup.wait()
                continue
            events = list(itertools.islice(self._queue, BATCH))
            done, problem = await self._api.in_thread(partial(self._send_all, events))
            for event in events[:done]:
                if self._queue and self._queue[0] is event:  # otherwise `record` has dropped it
                    self._queue.popleft()
            if problem is None:
                failures = 0
                continue
            # If some events were sent, the API has worked in between, so the backoff starts again.
            failures = 1 if done else failures + 1
            wait = problem.retry_after if isinstance(problem, TooManyRequests) else 0.0
            await trio.sleep(max(wait, backoff_seconds(failures)))

    def _send_all(self, events: Sequence[Event]) -> tuple[int, ApiError | None]:
        """Send events. Return how many were sent or refused, and the error that stopped the others."""
        for done, event in enumerate(events):
            try:
                self._send(event)
                self._refusals = 0
            except (Unavailable, TooManyRequests) as problem:
                return done, problem
            except ApiError as problem:
                # It is normal that the namespace is gone or being deleted, as after `crier verify`.
                is_gone = isinstance(problem, NotFound) or "is being terminated" in problem.message
                if not is_gone and not isinstance(problem, AlreadyExists | Invalid):
                    self._refusals += 1
                    if self._refusals < MAX_REFUSALS:
                        return done, problem
                self.dropped += 1
                report = log.debug if is_gone else log.warning
                report("event_refused", extra={"object": event.about.name, "error": str(problem)})
        return len(events), None

    def _send(self, event: Event) -> None:
        # A repetition only updates the count and the time of the first event.
        if event.count > 1:
            path, kind = EVENTS.path(event.about.event_namespace, event.name), PatchType.MERGE.value
            with suppress(NotFound):  # the API has deleted the event already: create it again
                change = {"count": event.count, "lastTimestamp": format_time(event.at)}
                self._api.call("PATCH", path, body=change, content_type=kind)
                return
        about, when = event.about, format_time(event.at)
        namespace = about.event_namespace
        body: dict[str, Any] = {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {
                "name": event.name,
                "namespace": namespace,
                **({"annotations": dict(event.annotations)} if event.annotations else {}),
            },
            "involvedObject": {
                "apiVersion": about.api_version,
                "kind": about.kind,
                "namespace": about.namespace,
                "name": about.name,
                "uid": about.uid,
            },
            "type": event.type,
            "reason": event.reason,
            "message": event.message,
            "source": {"component": self._component, **({"host": self._host} if self._host else {})},
            "reportingComponent": self._component,
            "reportingInstance": self._host,
            "firstTimestamp": when,
            "lastTimestamp": when,
            "count": 1,
        }
        self._api.call("POST", EVENTS.path(namespace), body=body)
