"""Chooses the ports whose clients are counted, reads their counters each second, and reports the results.

A node watches the ports of the VIPs that it announces, in layer 2 or by BGP, and with `--balance` all ports.
It goes on watching a VIP that has left: it may keep flows, and the VIP may return.
Only ports with recent attempts cost more than one comparison in a second.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import Final, TypeAlias

import trio
from msgspec.structs import replace

from crier.documents import port_clients
from crier.documents.move_tests import Tally
from crier.documents.port_clients import RECENT, Port
from crier.documents.port_ranges import find_on_demand_ports
from crier.documents.speaker_documents import SpeakerDocument
from crier.election.cluster_state import ClusterView
from crier.kube.model.service import Service
from crier.ops.metrics import Family, Reported
from crier.ops.pacing import sleep_until_tick
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan, ServiceChange
from speaker.features.clients.history import Counts, PortHistory
from speaker.features.persistence.feature import ConnectionPersistence
from speaker.features.persistence.kernel.attempts import AttemptCounters
from speaker.features.persistence.kernel.keys import PROTOCOLS
from speaker.features.persistence.kernel.layout import Attempts

READ_INTERVAL: Final = 1.0
SETTLING_TIME: Final = 1.5 * READ_INTERVAL
"""Seconds after a port's last attempt in which a reading can still turn it into a failure."""
MAX_LISTED_PORTS: Final = 2048
"""Largest number of ports in `/status`.  Those with failures come first."""
MAX_SERIES: Final = 1024
"""Largest number of ports with series of their own in a metric.  Further ports share `OTHER_PORTS`."""
MAX_SERIES_WITH_RANGES: Final = MAX_SERIES // 2
"""With so many series, no further port of a range gets its own, so that main ports find room."""
LABELS: Final = ("ip", "protocol", "port")
OTHER_PORTS: Final = ("other", "", "")
COUNTERS: Final = {
    "attempts": "Clients' attempts on this node: SYNs, new UDP flows, and each second of a lasting UDP flow.",
    "replies": "Attempts that have got a reply.",
    "refusals": "Attempts that have got a reset, or ICMP's port unreachable.",
    "failures": "Refusals, and attempts without any response on ports that should reply to everybody.",
}
"""The help text for each field of `Counts`."""
_NO_ATTEMPTS: Final = Attempts()
_Labels: TypeAlias = tuple[str, str, str]


def _has_same_ports(change: ServiceChange) -> bool:
    _, before, after = change
    if before is None or after is None:
        return False
    return (before.service, before.addresses) == (after.service, after.addresses)


class ClientHealth(Feature):
    """Reports whether the ports that this node serves reply to their clients."""

    def __init__(self, context: Context, persistence: ConnectionPersistence) -> None:
        self._context, self._manager = context, persistence.manager
        self._plan = L2Plan()
        self._watched_plan = L2Plan()
        self._watched_keys: set[str] = set()
        self._watched_subnets: set[str] | None = None
        """The inputs from which the watched ports were listed last.  The keys are those of Services."""
        self._services: dict[Port, Service] = {}
        """The watched ports, each with its Service."""
        self._histories: dict[Port, PortHistory] = {}
        self._active_at: dict[Port, float] = {}
        """The ports with attempts in the last minute, and the time of the last."""
        self._on_demand: set[Port] = set()
        self._totals: dict[_Labels, Counts] = {}
        self._untaken: dict[Port, Tally] = {}

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._run)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:  # noqa: ARG002
        self._plan = plan

    async def _run(self) -> None:
        counters: AttemptCounters | None = None
        while True:
            await sleep_until_tick(READ_INTERVAL)
            if (program := self._manager.program) is None:
                self.apply({}, trio.current_time())
                continue
            with suppress(OSError):  # the next round tries again
                if counters is None:
                    counters = await trio.to_thread.run_sync(AttemptCounters, program)
                self.apply(counters.take_increases(), trio.current_time())
                await self._update_watched_ports(counters)

    async def _update_watched_ports(self, counters: AttemptCounters) -> None:
        context, plan, planned = self._context, self._plan, self._plan.services
        own_addresses = context.dataplane.addresses
        subnets = {each.subnet for each in own_addresses.subnets} if own_addresses else set()
        if subnets == self._watched_subnets and not self._may_have_other_ports():
            self._watched_plan = plan
            return
        announced = (*context.announced_in_layer2, *context.bgp.announced)
        earlier = (service.key for service in self._services.values())
        keys = dict.fromkeys((*announced, *earlier, *(planned if context.settings.balance else ())))
        services = {
            Port(address, each.protocol, each.port): entry.service
            for entry in filter(None, map(planned.get, keys))
            for address in entry.addresses
            for each in entry.service.ports
            if each.protocol in PROTOCOLS
        }
        await trio.to_thread.run_sync(counters.watch, services, subnets)
        self._watched_plan, self._watched_keys, self._watched_subnets = plan, set(keys), subnets
        self.set_ports(services)

    def _may_have_other_ports(self) -> bool:
        """Return whether a further Service is announced, or a watched one has changed beyond its pods."""
        context, watched = self._context, self._watched_keys
        if not all(map(watched.__contains__, chain(context.announced_in_layer2, context.bgp.announced))):
            return True
        return any(
            (change.key in watched or context.settings.balance) and not _has_same_ports(change)
            for change in self._plan.list_changes(self._watched_plan)
        )

    def set_ports(self, services: dict[Port, Service]) -> None:
        """Set the watched ports.  Forget those that are gone, and those that another Service has now."""
        kept = {
            port
            for port in self._histories.keys() & services
            if services[port].uid == self._services[port].uid
        }
        self._services = services
        self._histories = {port: self._histories[port] for port in kept}
        self._active_at = {port: at for port, at in self._active_at.items() if port in kept}
        self._untaken = {port: tally for port, tally in self._untaken.items() if port in kept}
        by_key = {each.key: each for each in services.values()}
        on_demand = {key: find_on_demand_ports(each) for key, each in by_key.items()}
        self._on_demand = {port for port, each in services.items() if port[1:] in on_demand[each.key]}
        labels = {OTHER_PORTS, *map(self._label, services)}
        self._totals = {label: counts for label, counts in self._totals.items() if label in labels}

    def _label(self, port: Port) -> _Labels:
        """Return a port's labels.  The ports of a range share a series, until one has proved reliable."""
        own = port.address, port.protocol, str(port.port)
        if port not in self._on_demand or own in self._totals:
            return own
        is_reliable = port in self._histories and self._histories[port].is_reliable
        return own if is_reliable and len(self._totals) < MAX_SERIES_WITH_RANGES else (*own[:2], "range")

    def apply(self, increases: Mapping[Port, Attempts], now: float) -> None:
        """Apply one reading of the counters."""
        self._active_at = {port: at for port, at in self._active_at.items() if now <= at + RECENT}
        self._active_at |= dict.fromkeys(increases, now)
        hides_replies = bool(increases) and self._manager.may_miss_replies
        for port in (port for port, at in self._active_at.items() if now <= at + SETTLING_TIME):
            counted = increases.get(port, _NO_ATTEMPTS)
            if hides_replies and port.protocol == "UDP":  # silence proves nothing
                counted = counted._replace(attempts=counted.replies)
            if port not in self._histories:
                self._histories[port] = PortHistory(port)
            has_source_ranges, is_on_demand = self._services[port].has_source_ranges, port in self._on_demand
            counts = self._histories[port].add(
                counted, now, has_source_ranges=has_source_ranges, is_on_demand=is_on_demand
            )
            self._count(port, counts)

    def _count(self, port: Port, counts: Counts) -> None:
        if (label := self._label(port)) not in self._totals and len(self._totals) >= MAX_SERIES:
            label = OTHER_PORTS
        self._totals[label] = self._totals.get(label, Counts()).plus(counts)
        # A test SYN settles any doubt about a TCP port.
        tally = Tally(counts.attempts, counts.failures if port.protocol == "UDP" else counts.unreplied)
        self._untaken[port] = self._untaken.get(port, Tally()).plus(tally)

    def take_client_attempts(self) -> Mapping[Port, Tally]:
        taken, self._untaken = self._untaken, {}
        return taken

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        now = trio.current_time()
        reports = (self._histories[port].describe(now) for port in self._active_at)
        worst_first = sorted(
            reports, key=lambda each: (not each.is_faulty, each.state != port_clients.SERVED)
        )
        return replace(document, clients=tuple(worst_first[:MAX_LISTED_PORTS]))

    def list_metrics(self) -> Iterator[Family]:
        for field, text in COUNTERS.items():
            samples = partial(self._list_totals, field)
            yield Reported(f"crier_speaker_client_{field}_total", text, "counter", samples, LABELS)
        yield Reported(
            "crier_speaker_client_outage_seconds",
            "For how long hosts that a port has served before have been failing, without a reply to anybody.",
            "gauge",
            self._list_outages,
            LABELS,
        )
        yield Reported(
            "crier_speaker_client_reliable_udp_port",
            "1 for a UDP port that has replied to nearly all of many attempts, so that silence is a failure.",
            "gauge",
            lambda: [(labels, 1) for labels in self._list_reliable_udp_ports()],
            LABELS,
        )

    def _list_totals(self, field: str) -> list[tuple[_Labels, int]]:
        """Include idle ports while there is room, because `increase` misses a series' first value."""
        idle = (label for label in map(self._label, self._services) if label not in self._totals)
        labels = dict.fromkeys(chain(self._totals, islice(idle, max(MAX_SERIES - len(self._totals), 0))))
        return [(label, getattr(self._totals.get(label, Counts()), field)) for label in labels]

    def _list_outages(self) -> list[tuple[_Labels, float]]:
        now = trio.current_time()
        outages = (
            ((port.address, port.protocol, str(port.port)), seconds)
            for port, history in self._histories.items()
            if (seconds := history.measure_outage(now))
        )
        return list(islice(outages, MAX_SERIES))

    def _list_reliable_udp_ports(self) -> Iterator[_Labels]:
        for port, history in self._histories.items():
            is_open_to_all = port not in self._on_demand and not self._services[port].has_source_ranges
            if port.protocol == "UDP" and history.is_reliable and is_open_to_all:
                yield from {self._label(port)} & self._totals.keys()
