"""Warns of Services whose annotation `crier.dev/egress` has no effect.  Does no I/O.

The annotation requests that the Service's pods use its address as the source of outgoing connections (SNAT).
It has no effect if it is invalid, or if no speaker runs with `--egress`.  The controller has no other part in
egress: the speakers do all of it, and report the problems of their nodes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from math import inf
from typing import Final

from allocator.events import ReportedEvents, ServiceEvent
from allocator.feature import NodeSnapshot, PassContext, PassFeature
from crier.kube.model.egress import ADD_COMPONENT, NO_COMPONENT, NO_EFFECT, EgressMistake, read_egress
from crier.kube.model.service import Service

WARNING_GRACE_PERIOD: Final = 30.0
"""Seconds until a Service gets the warning that no speaker has `--egress`.  Users enable the flag and create
the Service together, and the first new speaker needs some time to start."""


class EgressWarnings(PassFeature):
    """Builds the warning Events at the end of each pass of the controller over the Services."""

    def __init__(self, context: PassContext) -> None:
        super().__init__(context)
        self._reported = ReportedEvents()
        """The warnings that apply to each Service."""
        self._requesting: set[str] = set()
        """The Services with a valid request."""
        self._is_disabled = False
        """True if speakers run, and none of them has `--egress`."""
        self._warn_at: dict[str, float] = {}
        """The time at which each Service gets the warning that egress is disabled, the earliest first."""

    @property
    def next_at(self) -> float:
        return next(iter(self._warn_at.values()), inf)

    def list_warnings(self) -> Iterable[ServiceEvent]:
        return self._reported.warnings

    def handle_nodes(self, snapshot: NodeSnapshot, now: float) -> None:
        """Read whether any running speaker has `--egress`.

        A node Lease says which speaker has the flag, but it outlives the speaker.  A ConfigurationState
        exists only while its speaker runs.
        """
        if not snapshot.are_leases_listed:
            return
        running = {state.node for state in snapshot.states if state.node}
        # Only a speaker with `--egress` has the annotation with its source ports, even if that is empty.
        with_egress = {lease.node for lease in snapshot.leases if lease.egress_ports is not None}
        is_disabled = bool(running) and running.isdisjoint(with_egress)
        if is_disabled != self._is_disabled:
            self._is_disabled = is_disabled
            self._warn_at = (
                dict.fromkeys(sorted(self._requesting), now + WARNING_GRACE_PERIOD) if is_disabled else {}
            )
            for key in self._requesting:
                self._reported.replace_and_list_new(key, ())

    def finish_pass(
        self, services: Mapping[str, Service], changed: Collection[str], now: float
    ) -> list[ServiceEvent]:
        """Return the new warnings.  `changed`: the keys of Services that changed or disappeared."""
        new = [event for key in changed for event in self._read(key, services.get(key), now)]
        while self.next_at <= now:
            key = next(iter(self._warn_at))
            del self._warn_at[key]
            message = f"{NO_EFFECT}: {NO_COMPONENT}; {ADD_COMPONENT}"
            warning = ServiceEvent(key, "Warning", "EgressOff", message)
            new += self._reported.replace_and_list_new(key, [warning])
        return new

    def _read(self, key: str, service: Service | None, now: float) -> list[ServiceEvent]:
        """Track whether a changed Service requests egress.  Return a warning if its annotation is invalid."""
        try:
            requests_egress = (
                service is not None and self._is_ours(service) and read_egress(service) is not None
            )
        except EgressMistake as mistake:
            self._forget(key)
            warning = ServiceEvent(key, "Warning", "InvalidEgress", f"{NO_EFFECT}: {mistake}")
            return self._reported.replace_and_list_new(key, [warning])
        if not requests_egress:
            self._forget(key)
        elif key in self._requesting:  # nothing has changed, so an earlier warning stays
            return []
        else:
            self._requesting.add(key)
            if self._is_disabled:
                self._warn_at[key] = now + WARNING_GRACE_PERIOD
        return self._reported.replace_and_list_new(key, ())

    def _is_ours(self, service: Service) -> bool:
        """Return False for another load balancer's Service.  Other types count, to warn of the wrong type."""
        return not service.is_load_balancer or (service.load_balancer_class or "") == self._context.lb_class

    def _forget(self, key: str) -> None:
        self._requesting.discard(key)
        self._warn_at.pop(key, None)
