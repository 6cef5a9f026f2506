"""Holds the results of `crier demo`, and writes them as `report.json` (see lab/README.md).

A scenario has up to two events: a fault, and its repair.  For each event, the test client measures each VIP
with UDP probes, HTTP requests, ARP requests and long-lived connections.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from crier import __version__
from lab.client.prober import ConnectionCounts, ProbedVip, VipRecord

SCHEMA: Final = 1
SCENARIOS: Final = ("stop", "kill", "drain", "partition", "power-off", "return", "hiccup", "update")
"""The scenarios of `--scenario all`."""
EGRESS: Final = "egress"
"""A further scenario.  It changes the cluster for all others: pods keep connections to a server outside."""
NO_FORWARDING: Final = "no-forwarding"
"""A further scenario.  It needs three nodes, layer 2, and Services with a TCP port."""
KNOWN_SCENARIOS: Final = (*SCENARIOS, EGRESS, NO_FORWARDING)
STORY: Final = ("power-off", "return", "hiccup", "drain", "update")
"""The scenarios of a demo without `--scenario`."""


@dataclass(frozen=True, slots=True)
class VipResult:
    """The effect of an event on a VIP, as the client measured it.  Durations are in milliseconds."""

    service: str
    address: str
    outage_ms: float
    """The longest time without a reply to a probe; 0 if no probe was lost."""
    probes_sent: int
    probes_lost: int
    requests_sent: int
    requests_lost: int
    requests_failed_ms: float
    """Time from the event until the last failed request was sent; 0 if none failed."""
    connections_open: int
    """Number of long-lived TCP connections at the time of the event."""
    connections_reset: int
    """Number of long-lived TCP connections that ended, or were stalled at the end of the measurement."""
    arp_gap_ms: float | None
    """The longest time without an ARP or NDP reply for the VIP; None with a router."""
    two_owners_ms: float | None
    """The longest time for which several nodes sent ARP or NDP replies for the VIP; None with a router."""
    gratuitous_ms: float | None
    """Time from the event to the first gratuitous ARP or NDP of the VIP's new node; None if there
    was none.
    """
    before: tuple[str, ...]
    """The nodes that responded for the VIP before the event, usually one.  With a router: the node that
    served.
    """
    after: tuple[str, ...]
    recovered: bool
    """True if the client's last probe got a reply."""

    @property
    def healthy(self) -> bool:
        return self.recovered and len(self.after) == 1

    def problem(self) -> str | None:
        """Return the problem that the VIP still has at the end, as a sentence; None if there is none."""
        subject = f"{self.service} {self.address}"
        if not self.after:
            return f"{subject}: no node answers"
        if len(self.after) > 1:
            return f"{subject}: {' and '.join(self.after)} answer at once"
        return None if self.recovered else f"{subject}: the client never recovered"

    def document(self) -> dict[str, Any]:
        return {
            "service": self.service,
            "address": self.address,
            "outage_ms": self.outage_ms,
            "probes_sent": self.probes_sent,
            "probes_lost": self.probes_lost,
            "requests_sent": self.requests_sent,
            "requests_lost": self.requests_lost,
            "requests_failed_ms": self.requests_failed_ms,
            "connections_open": self.connections_open,
            "connections_reset": self.connections_reset,
            "arp_gap_ms": self.arp_gap_ms,
            "two_owners_ms": self.two_owners_ms,
            "gratuitous_ms": self.gratuitous_ms,
            "from": self.before[0] if len(self.before) == 1 else None,
            "to": self.after[0] if len(self.after) == 1 else None,
            "owners_after": list(self.after),
            "recovered": self.recovered,
        }


def vip_result(
    vip: ProbedVip,
    record: VipRecord,
    *,
    event_at: float,
    before: tuple[str, ...],
    after: tuple[str, ...],
    routed: bool = False,
) -> VipResult:
    """Convert the client's measurements to the result for one VIP and one event."""
    changed = after if after != before else ()
    gratuitous = [at for at, node in record.announcements if node in changed and at >= event_at]
    return VipResult(
        service=vip.service.key,
        address=vip.address,
        outage_ms=_ms(record.probes.outage),
        probes_sent=record.probes.sent,
        probes_lost=record.probes.lost,
        requests_sent=record.requests.sent,
        requests_lost=record.requests.lost,
        requests_failed_ms=_ms((record.requests.last_lost_at or event_at) - event_at),
        connections_open=record.connections.open,
        connections_reset=record.connections.reset,
        arp_gap_ms=None if routed else _ms(record.arp_requests.outage),
        two_owners_ms=None if routed else _ms(record.arp_requests.shared),
        gratuitous_ms=_ms(gratuitous[0] - event_at) if gratuitous else None,
        before=before,
        after=after,
        recovered=record.probes.recovered,
    )


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 1)


@dataclass(frozen=True, slots=True)
class OutgoingResult:
    """The pods' egress connections after an event, as the server outside the cluster sees them."""

    address: str
    """The address of the pods' Service."""
    connections_open: int
    """Number of connections at the time of the event."""
    connections_reset: int
    sources: Mapping[str, int]
    """For new connections: how many have each source, or each error."""

    def describe(self) -> str:
        total, kept = sum(self.sources.values()), self.connections_open - self.connections_reset
        seen = ", ".join(f"{source} on {count} of {total}" for source, count in self.sources.items())
        old = f"; {kept} of {self.connections_open} kept" if self.connections_open else ""
        return f"outside sees {seen} new connections{old}"

    def problem(self) -> str | None:
        return None if set(self.sources) == {self.address} else self.describe()


@dataclass(frozen=True, slots=True)
class EventResult:
    """An event and its effects on all VIPs."""

    event: str
    at: float
    """Seconds since the start of the demo."""
    took: float
    """Seconds until the cluster had recovered."""
    vips: tuple[VipResult, ...]
    client_late_ms: float
    """The longest delay of the client's event loop.  The error of the other times can be as large as this
    value."""
    backend_late_ms: float
    """The longest time for which a probe waited in a backend's socket before the backend read it."""
    outgoing: OutgoingResult | None = None

    @property
    def outage_ms(self) -> float:
        return max(vip.outage_ms for vip in self.vips)

    @property
    def has_moved_vip(self) -> bool:
        return any(vip.before != vip.after for vip in self.vips)

    @property
    def connections(self) -> ConnectionCounts:
        """Return the sums for all VIPs."""
        return ConnectionCounts(
            sum(vip.connections_open for vip in self.vips), sum(vip.connections_reset for vip in self.vips)
        )

    def document(self) -> dict[str, Any]:
        return {
            "event": self.event,
            "at_s": round(self.at, 3),
            "took_s": round(self.took, 3),
            "client_late_ms": self.client_late_ms,
            "backend_late_ms": self.backend_late_ms,
            "vips": [vip.document() for vip in self.vips],
            **({} if self.outgoing is None else {"outgoing": asdict(self.outgoing)}),
        }


@dataclass(frozen=True, slots=True)
class ScenarioResult:
    """One run of a scenario: the result of the fault (`phase`), and that of its repair."""

    name: str
    run: int
    node: str
    """The node that had the fault."""
    phase: EventResult
    afterwards: EventResult | None
    """Result of the end of the fault, such as the restart of the speaker.  None if another scenario tests
    it."""

    def phases(self) -> tuple[EventResult, ...]:
        return (self.phase,) if self.afterwards is None else (self.phase, self.afterwards)

    def problems(self) -> list[str]:
        return [
            f"{self.name} #{self.run}, {phase.event}: {problem}"
            for phase in self.phases()
            for result in (*phase.vips, phase.outgoing)
            if result is not None and (problem := result.problem()) is not None
        ]

    def document(self) -> dict[str, Any]:
        main = self.phase.document()
        return {
            "name": self.name,
            "run": self.run,
            "node": self.node,
            **main,
            "afterwards": None if self.afterwards is None else self.afterwards.document(),
        }


@dataclass(slots=True)
class DemoReport:
    """The results of all scenarios on one cluster."""

    nodes: int
    settings: Mapping[str, Any]
    machine: Mapping[str, str]
    scenarios: list[ScenarioResult] = field(default_factory=list)
    failure: str | None = None
    """Why the demo ended early; None if it did not."""

    def problems(self) -> list[str]:
        problems = [problem for scenario in self.scenarios for problem in scenario.problems()]
        return problems if self.failure is None else [*problems, self.failure]

    def document(self) -> dict[str, Any]:
        return {
            "schema": SCHEMA,
            "version": __version__,
            "nodes": self.nodes,
            "settings": dict(self.settings),
            "machine": dict(self.machine),
            "scenarios": [scenario.document() for scenario in self.scenarios],
            "problems": self.problems(),
        }

    def write(self, directory: Path) -> Path:
        directory.mkdir(parents=True, exist_ok=True)
        file = directory / "report.json"
        file.write_text(json.dumps(self.document(), indent=2) + "\n", encoding="utf-8")
        return file
