"""Warns of Services that ask for egress and cannot get it.  Does no I/O.

The controller has no other part in egress: the speakers do all of it, and report the problems of their nodes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from typing import Final

from allocator import events
from allocator.events import ReportedEvents, ServiceEvent
from crier.kube.model.egress import EgressMistake, read_egress
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState

WARNING_GRACE_PERIOD: Final = 30.0
"""Seconds until a Service gets the warning that no speaker has `--egress`.  Users apply the component and the
Service together, and the first new speaker needs some time to start."""


class EgressWarnings:
    """Call `review` after each change and at `next_at`."""

    def __init__(self, lb_class: str = "") -> None:
        self.reported = ReportedEvents()
        self._lb_class = lb_class
        self._asking: set[str] = set()
        """The Services with a valid request."""
        self._is_off = False
        """True if speakers run, and none of them has `--egress`."""
        self._due: dict[str, float] = {}
        """The time at which each Service gets the warning about that, the earliest first."""

    @property
    def next_at(self) -> float:
        return next(iter(self._due.values()), inf)

    def set_speakers(
        self, states: Iterable[ConfigurationState], records: Iterable[NodeFacts], now: float
    ) -> None:
        """Read whether a speaker has `--egress`.  Only the state ends with its speaker; the record stays."""
        running = {state.node for state in states if state.node}
        able = {record.node for record in records if record.egress_ports is not None}
        is_off = bool(running) and running.isdisjoint(able)
        if is_off != self._is_off:
            self._is_off = is_off
            self._due = dict.fromkeys(sorted(self._asking), now + WARNING_GRACE_PERIOD) if is_off else {}
            for key in self._asking:
                self.reported.replace(key, ())

    def review(
        self, services: Mapping[str, Service], changed: Iterable[str], now: float
    ) -> list[ServiceEvent]:
        """Return the new warnings.  `changed`: the keys of Services that changed or disappeared."""
        new = [event for key in changed for event in self._read(key, services.get(key), now)]
        while self.next_at <= now:
            del self._due[key := next(iter(self._due))]
            new += self.reported.replace(key, [events.egress_off(key)])
        return new

    def _read(self, key: str, service: Service | None, now: float) -> list[ServiceEvent]:
        try:
            asks = service is not None and self._is_ours(service) and read_egress(service) is not None
        except EgressMistake as mistake:
            self._forget(key)
            return self.reported.replace(key, [events.invalid_egress(key, mistake)])
        if not asks:
            self._forget(key)
        elif key in self._asking:
            return []
        else:
            self._asking.add(key)
            if self._is_off:
                self._due[key] = now + WARNING_GRACE_PERIOD
        return self.reported.replace(key, ())

    def _is_ours(self, service: Service) -> bool:
        return not service.is_load_balancer or (service.load_balancer_class or "") == self._lb_class

    def _forget(self, key: str) -> None:
        self._asking.discard(key)
        self._due.pop(key, None)
