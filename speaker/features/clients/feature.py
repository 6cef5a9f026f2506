"""Chooses the ports whose clients are counted, reads their counters each second, and reports the results.

A node watches the ports of the VIPs that it announces, in layer 2 or by BGP, and with `--balance` all ports.
It goes on watching a VIP that has left: it may keep flows, and still knows the clients if the VIP returns.
Only ports with recent attempts cost more than one comparison in a second.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from crier.election.cluster_state import ClusterView
from crier.inspect import port_clients
from crier.inspect.move_tests import Tally
from crier.inspect.port_clients import RECENT, Port, PortClients
from crier.inspect.speaker_documents import SpeakerDocument
from crier.kube.model.service import Service
from crier.ops import logs
from crier.ops.metrics import Family, Reported
from crier.ops.pacing import sleep_until_tick
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.features.clients.history import PortHistory
from speaker.features.persistence.feature import ConnectionPersistence
from speaker.features.persistence.kernel.attempts import AttemptCounters
from speaker.features.persistence.kernel.keys import PROTOCOLS
from speaker.features.persistence.kernel.layout import Attempts

log = logs.get(__name__)

READ_INTERVAL: Final = 1.0
SETTLING_TIME: Final = 1.5 * READ_INTERVAL
"""Seconds after a port's last attempt in which a reading can still turn it into a failure."""
MAX_LISTED_PORTS: Final = 2048
"""Largest number of ports in `/status`.  Those with failures come first."""
MAX_VIP_LABELS: Final = 256
"""Largest number of VIPs with series of their own in a metric.  Further VIPs share the label `OTHER_VIPS`."""
OTHER_VIPS: Final = "other"
_NO_ATTEMPTS: Final = Attempts()


class ClientHealth(Feature):
    """Reports whether the ports that this node serves reply to their clients."""

    def __init__(self, context: Context, persistence: ConnectionPersistence) -> None:
        self._context, self._manager = context, persistence.manager
        self._plan = L2Plan()
        self._watched_inputs: object = None
        self._services: dict[Port, Service] = {}
        """The watched ports, each with its Service."""
        self._histories: dict[Port, PortHistory] = {}
        self._active_at: dict[Port, float] = {}
        """The ports with attempts in the last minute, and the time of the last."""
        self._outages: set[Port] = set()
        self._totals: dict[str, Tally] = {}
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
        context, planned = self._context, self._plan.services
        own_addresses = context.dataplane.addresses
        subnets = {each.subnet for each in own_addresses.subnets} if own_addresses else set()
        announced = {*context.announced_in_layer2, *context.bgp.announced}
        if (inputs := (planned, announced, subnets)) == self._watched_inputs:
            return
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
        self._watched_inputs = inputs
        self.set_ports(services)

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
        self._outages &= kept
        self._untaken = {port: tally for port, tally in self._untaken.items() if port in kept}
        labels = {OTHER_VIPS, *(port.address for port in services)}
        self._totals = {label: tally for label, tally in self._totals.items() if label in labels}

    def apply(self, increases: Mapping[Port, Attempts], now: float) -> None:
        """Apply one reading of the counters."""
        self._active_at = {port: at for port, at in self._active_at.items() if now <= at + RECENT}
        self._active_at |= dict.fromkeys(increases, now)
        hides_replies = bool(increases) and self._manager.may_miss_replies
        for port in (port for port, at in self._active_at.items() if now <= at + SETTLING_TIME):
            counted = increases.get(port, _NO_ATTEMPTS)
            if hides_replies and port.protocol == "UDP":  # silence proves nothing
                counted = counted._replace(attempts=counted.replies, known_attempts=counted.known_replies)
            if port not in self._histories:
                self._histories[port] = PortHistory(port)
            self._count(port, self._histories[port].add(counted, now))
        self._report_outages(now)

    def _count(self, port: Port, tally: Tally) -> None:
        has_room = port.address in self._totals or len(self._totals) < MAX_VIP_LABELS
        label = port.address if has_room else OTHER_VIPS
        self._totals[label] = self._totals.get(label, Tally()).plus(tally)
        self._untaken[port] = self._untaken.get(port, Tally()).plus(tally)

    def _report_outages(self, now: float) -> None:
        """Record one Event for each Service whose outage has just begun."""
        before = {self._services[port].key for port in self._outages}
        self._outages = {port for port in self._active_at if self._histories[port].has_outage(now)}
        for port in sorted(self._outages):
            if (service := self._services[port]).key not in before:
                before.add(service.key)
                log.warning("outage", service=service.key, vip=port.address, port=port.port)
                self._context.record_event(
                    events.clients_fail(service, self._context.settings.node_name, port)
                )

    def take_client_attempts(self) -> Mapping[Port, Tally]:
        taken, self._untaken = self._untaken, {}
        return taken

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        reports = map(partial(self._describe, now=trio.current_time()), self._active_at)
        worst_first = sorted(reports, key=lambda each: (not each.failures, each.state != port_clients.SERVED))
        return replace(document, clients=tuple(worst_first[:MAX_LISTED_PORTS]))

    def _describe(self, port: Port, now: float) -> PortClients:
        report = self._histories[port].describe(now)
        if report.state != port_clients.FAILING or report.has_known_clients:
            return report
        # Source ranges drop the packets of strangers, and the ports of a range open only on demand.
        service = self._services[port]
        is_denied = service.has_source_ranges and not report.is_refused
        is_expected = is_denied or (port.protocol, port.port) in service.range_ports
        return self._histories[port].describe(now, admits_all=False) if is_expected else report

    def list_metrics(self) -> Iterator[Family]:
        yield Reported(
            "crier_speaker_client_attempts_total",
            "Attempts of clients on this node: SYNs, new UDP flows, and each second of a lasting UDP flow.",
            "counter",
            lambda: [((label,), tally.tries) for label, tally in self._totals.items()],
            ("ip",),
        )
        yield Reported(
            "crier_speaker_client_failures_total",
            "Attempts without a reply, except on UDP ports that have never replied.",
            "counter",
            lambda: [((label,), tally.failures) for label, tally in self._totals.items()],
            ("ip",),
        )
        yield Reported(
            "crier_speaker_client_outage",
            "1 for a VIP with a port that has served its clients before, and has failed all for a minute.",
            "gauge",
            lambda: [
                ((vip,), 1) for vip in sorted({port.address for port in self._outages})[:MAX_VIP_LABELS]
            ],
            ("ip",),
        )
