"""Remembers the events about each Service, so that the same event is not recorded again.  Does no I/O."""

from __future__ import annotations

from collections.abc import Collection

from allocator.events import ServiceEvent


class ReportedEvents:
    def __init__(self) -> None:
        self._current: dict[str, frozenset[ServiceEvent]] = {}
        """The events that apply to each Service."""

    @property
    def warnings(self) -> list[ServiceEvent]:
        """The warnings that still apply."""
        return [
            event
            for _, events in sorted(self._current.items())
            for event in sorted(events, key=str)
            if event.type == "Warning"
        ]

    def replace(self, service: str, events: Collection[ServiceEvent]) -> list[ServiceEvent]:
        """Replace the events that apply to a Service.  Return the new ones."""
        before = self._current.pop(service, frozenset())
        if events:
            self._current[service] = frozenset(events)
        return [event for event in events if event not in before]
