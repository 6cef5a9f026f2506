"""Lets a test make requests to the lab's small Kubernetes API server fail or take long.

The test sets rules.  This module decides for each request which rule applies, and `server.py` injects the
fault.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from lab.api.errors import RefusedRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultRule:
    """An error or a delay for all requests with a given verb and resource."""

    verb: str = "*"
    """get, list, watch, create, update, patch, delete, or `*` for all."""
    resource: str = "*"
    """Resource of the requests, such as `services`, `services/status` or `ipaddresspools.metallb.io`; `*` for
    all."""
    share: float = 1.0
    """Share of the matching requests that fail, from 0 to 1."""
    status: Literal[409, 422, 429, 500, 503, 504] | None = None
    """HTTP status of the error.  If None, the request succeeds after `latency`."""
    retry_after: int | None = None
    """Value of the header Retry-After in seconds, for status 429 (default: 1) and 503."""
    latency: float = 0.0
    """Seconds by which the response is delayed."""
    times: int | None = None
    """Number of requests that fail.  If None, there is no limit."""
    applied: bool = False
    """If True, the request is carried out although its response is an error."""

    def matches(self, verb: str, resource: str) -> bool:
        return self.verb in ("*", verb) and self.resource in ("*", resource)


@dataclass(frozen=True, slots=True)
class RequestFaults:
    """The faults that the server causes for one request: a delay, an error, or none."""

    latency: float = 0.0
    error: RefusedRequest | None = None
    applied: bool = True
    """True if the request is carried out, whatever its response is."""


class Faults:
    """The current faults, and the callbacks with which the server causes them."""

    def __init__(self, *, rng: random.Random) -> None:
        self._rng = rng
        self._rules: tuple[FaultRule, ...] = ()
        self._hits: list[int] = []
        self.outage = False
        self.on_outage: Callable[[], None] = lambda: None
        self.drop_watches: Callable[[], None] = lambda: None
        """Function that ends all watches at once, without a final event.  The server sets this function and
        `forget_history`."""
        self.forget_history: Callable[[], None] = lambda: None
        """Function that deletes the history.  Then requests that continue from an earlier revision get status
        410."""
        self.counted: dict[str, int] = {}
        """Number of requests by `verb resource`, for assertions in tests."""

    def set(self, *rules: FaultRule) -> None:
        """Replace the rules.  For each request, the first rule that matches it is used."""
        self._rules, self._hits = rules, [0] * len(rules)

    def clear(self) -> None:
        self.set()
        self.set_outage(False)

    def set_outage(self, outage: bool) -> None:
        """Begin or end an outage.  During an outage, the server resets every connection."""
        self.outage = outage
        if outage:
            self.on_outage()

    def judge(self, verb: str, resource: str, name: str) -> RequestFaults:
        """Count a request, and return the faults that the server must cause for it."""
        label = f"{verb} {resource}"
        self.counted[label] = self.counted.get(label, 0) + 1
        for index, rule in enumerate(self._rules):
            if not rule.matches(verb, resource) or (
                rule.times is not None and self._hits[index] >= rule.times
            ):
                continue
            if rule.share < 1.0 and self._rng.random() >= rule.share:
                continue
            self._hits[index] += 1
            if rule.status is None:
                return RequestFaults(latency=rule.latency)
            return RequestFaults(rule.latency, _error(rule, resource, name), applied=rule.applied)
        return RequestFaults()


def _error(rule: FaultRule, resource: str, name: str) -> RefusedRequest:
    match rule.status:
        case 409:
            why = (
                "the object has been modified; please apply your changes to the latest version and try again"
            )
            return RefusedRequest(409, f'Operation cannot be fulfilled on {resource} "{name}": {why}')
        case 422:
            return RefusedRequest(422, f'{resource} "{name}" is invalid')
        case 429:
            retry_after = 1 if rule.retry_after is None else rule.retry_after
            return RefusedRequest(429, "Too many requests, please try again later.", retry_after=retry_after)
        case 503:
            return RefusedRequest(
                503, "the server is currently unable to handle the request", retry_after=rule.retry_after
            )
        case 504:
            return RefusedRequest(504, "the server was unable to return a response in the time allotted")
    return RefusedRequest(500, "Internal error occurred: ordered by a test")
