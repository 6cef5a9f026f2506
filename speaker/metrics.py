"""The speaker's Prometheus metrics.

The control plane process serves them.  Most values come from the snapshots that the data plane process sends
it.  Metrics that MetalLB also has keep MetalLB's names and labels.  The names of all others start with
`crier_`.

A `Family` is one metric with all its samples.  `Reported` and `unlabeled_metric` compute theirs at each
scrape.
"""

from __future__ import annotations

import math
from collections import Counter as Tally
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import trio

from crier.net.kernel_tables import check_default_gateways
from crier.ops.http.server import Response
from crier.ops.metrics import (
    CONTENT_TYPE,
    Counter,
    Family,
    Kind,
    Labels,
    Registry,
    Reported,
    unlabeled_metric,
)
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import DataPlaneEvent, DataPlaneHealth, GossipStatus, VipStatus

_GATEWAY_TIMEOUT: Final = 1.0
EVENTS: Final = (
    "took_over", "handed_over", "withdrew", "stands_in", "member_joined", "member_left", "member_died",
    "member_unreachable", "member_reachable", "interface_added", "interface_removed", "conflict",
    "contradicted", "name_conflict", "unanswered", "answered_twice", "answered_by_wrong_host",
    "answered_well", "rules_restored", "taken",
)  # fmt: skip
"""Events whose counters exist from the start, with the value 0.  If a counter first appeared with the value
1, Prometheus would see no increase."""
LOSSES: Final = frozenset({"member_unreachable", "member_died", "member_left"})
"""The data plane's events that report the loss of another speaker."""
MAX_HOSTS: Final = 32
"""Largest number of MAC addresses of other hosts that become labels, because a host can use any number
of them."""

Announced = Callable[[], Mapping[str, Mapping[str, tuple[str, ...]]]]
"""Returns the announced addresses, by protocol and Service."""


class Metrics:
    """Counts events of the control plane, and reads the data plane's counters at each scrape."""

    def __init__(
        self,
        node: str,
        dataplane: DataPlaneState,
        *,
        announced: Announced = dict,
        kube_proxy: Callable[[], str] = str,
        configuration: Callable[[], tuple[bool, bool]] = lambda: (False, False),
        more: Iterable[Family] = (),
    ) -> None:
        """Register all metrics.

        `announced` returns, for each protocol, the Services that this node announces and their addresses.
        `kube_proxy` returns why this node's kube-proxy does not work; "" if it does.  `configuration` returns
        whether any configuration is loaded, and whether it is stale.  `more`: further metrics, which other
        objects count.
        """
        self.updates = Counter("metallb_k8s_client_updates_total", "Changes seen in the Kubernetes API.")
        self.update_errors = Counter(
            "metallb_k8s_client_update_errors_total", "Configuration changes that could not be used."
        )
        is_loaded = unlabeled_metric(
            "metallb_k8s_client_config_loaded_bool",
            "1 after a configuration was valid for the first time.",
            lambda: configuration()[0],
        )
        is_stale = unlabeled_metric(
            "metallb_k8s_client_config_stale_bool",
            "1 while the newest configuration is not in use.",
            lambda: configuration()[1],
        )
        self.plans = Counter("crier_speaker_plans_total", "Calculated plans for layer 2 and BGP.")
        self.desired_states = Counter(
            "crier_speaker_desired_states_total", "Changed desired states sent to the data plane."
        )
        self.api_errors = Counter(
            "crier_speaker_api_errors_total", "Status objects that could not be written.", ("kind",)
        )
        self.events = Counter(
            "crier_speaker_events_total", "Events of the data plane, for example took_over.", ("what",)
        )
        for event in EVENTS:
            self.events.add(event, amount=0.0)
        self.conflicts = Counter(
            "crier_vip_conflicts_total",
            f"Announcements of our VIPs by other hosts; after {MAX_HOSTS} hosts the mac is `other`.",
            ("ip", "mac"),
        )
        self._gateways: dict[str, bool] = {}
        self._one_thread = trio.CapacityLimiter(1)
        has_gateway = Reported(
            "crier_speaker_default_gateway_up",
            "1 if the node has a default route whose gateway has not failed ARP or NDP.",
            "gauge",
            lambda: [((family,), float(works)) for family, works in self._gateways.items()],
            ("family",),
        )
        self.failovers = FailoverTimes()
        self._conflicting_hosts: set[str] = set()
        counted = (self.updates, self.update_errors, self.plans, self.desired_states,
                   self.api_errors, self.events, self.conflicts)  # fmt: skip
        read = (is_loaded, is_stale, _announced(node, announced), *_read_from(dataplane, kube_proxy))
        self.registry = Registry(*counted, *self.failovers.families, *read, has_gateway, *more)

    async def scrape(self) -> Response:
        """Return the page `/metrics`.  While the kernel's RTNL lock is held, it has the former gateways."""
        with trio.move_on_after(_GATEWAY_TIMEOUT):
            self._gateways = await trio.to_thread.run_sync(
                check_default_gateways, abandon_on_cancel=True, limiter=self._one_thread
            )
        return Response(200, self.registry.render(), CONTENT_TYPE)

    def count(self, event: DataPlaneEvent) -> None:
        self.events.add(event.what)
        self.failovers.record(event)
        # Another host has announced the VIP `event.subject`.
        if event.what == "conflict":
            if event.mac in self._conflicting_hosts or len(self._conflicting_hosts) < MAX_HOSTS:
                self._conflicting_hosts.add(event.mac)
                self.conflicts.add(event.subject, event.mac)
            else:
                self.conflicts.add(event.subject, "other")


class FailoverTimes:
    """Measures the time from the loss of a speaker to each VIP that this node takes over because of it."""

    WINDOW: Final = 5.0
    """A takeover counts as caused by the loss of a speaker if it follows within this many seconds."""
    REORDER_WINDOW: Final = 0.1
    """Longest time in seconds by which the event of a speaker's loss may come after the takeover that it
    caused."""
    MAX_UNEXPLAINED: Final = 16_384

    def __init__(self) -> None:
        self.count = Counter(
            "crier_speaker_failover_seconds_count", "VIPs taken over after another speaker failed or left."
        )
        self.seconds = Counter(
            "crier_speaker_failover_seconds_sum",
            "Seconds from the event that a speaker failed or left to the take-over of its VIPs, without the "
            "time that gossip needed to notice.",
        )
        self.families = (self.count, self.seconds)
        self._lost_at = -math.inf
        """Unix time of the last loss of a speaker."""
        self._unexplained: list[float] = []
        """Times of takeovers for which no loss of a speaker has been reported yet."""

    def record(self, event: DataPlaneEvent) -> None:
        if event.what in LOSSES:
            self._lost_at = event.at
            # Takeovers that were reported just before their cause count with 0 seconds.
            caused = [at for at in self._unexplained if 0 <= event.at - at <= self.REORDER_WINDOW]
            self.count.add(amount=len(caused))
            self._unexplained.clear()
        elif event.what == "took_over":
            seconds = event.at - self._lost_at
            if 0 <= seconds <= self.WINDOW:
                self.count.add()
                self.seconds.add(amount=seconds)
            elif len(self._unexplained) < self.MAX_UNEXPLAINED:
                self._unexplained.append(event.at)


def _announced(node: str, announced: Announced) -> Family:
    def samples() -> Iterable[tuple[Labels, float]]:
        for protocol, services in announced().items():
            for service, addresses in services.items():
                for address in addresses:
                    yield (service, protocol, node, address), 1.0

    return Reported(
        "metallb_speaker_announced",
        "1 for each address that this node announces.",
        "gauge",
        samples,
        ("service", "protocol", "node", "ip"),
    )


# ---------------------------------------------------------------------------- from the data plane's snapshots


def _read_from(dataplane: DataPlaneState, kube_proxy: Callable[[], str]) -> Iterable[Family]:
    yield from _vip_families(dataplane, kube_proxy)
    yield from _member_families(dataplane)
    yield from _dataplane_families(dataplane)
    yield from _gossip_families(dataplane)
    yield from _packet_families(dataplane)


def _vip_families(dataplane: DataPlaneState, kube_proxy: Callable[[], str]) -> Iterable[Family]:
    def counter(name: str, text: str, read: Callable[[VipStatus], int]) -> Family:
        def samples() -> Iterable[tuple[Labels, float]]:
            # as in MetalLB, an address has no series until there is something to count
            counts = {state.address: float(read(state)) for state in dataplane.vip_statuses}
            return [((address,), count) for address, count in counts.items() if count]

        return Reported(f"metallb_layer2_{name}", text, "counter", samples, ("ip",))

    yield counter("requests_received", "ARP and NDP requests for a VIP.", lambda vip: vip.requests_received)
    yield counter("responses_sent", "ARP and NDP replies sent.", lambda vip: vip.responses_sent)
    yield counter("gratuitous_sent", "Gratuitous ARP and NDP packets sent.", lambda vip: vip.gratuitous_sent)
    yield Reported(
        "crier_vip_answered_by",
        "1 for each host that answered this node's last ARP or NDP request for a VIP: the node of a speaker, "
        "or the MAC address of another host.",
        "gauge",
        lambda: _answered_by(dataplane.vip_statuses),
        ("ip", "node", "mac"),
    )
    yield Reported(
        "crier_vip_standing_in",
        "1 for each VIP for which this speaker does proxy ARP, because the speaker of its owner is down.",
        "gauge",
        lambda: [((vip.address,), 1.0) for vip in dataplane.vip_statuses if vip.stand_in_for],
        ("ip",),
    )
    yield Reported(
        "crier_vip_anomaly",
        "1 for each VIP that is unanswered, answered_twice or answered_by_wrong_host, as this node sees it, "
        "or that is unserved, because this node gets its packets and has no working kube-proxy.",
        "gauge",
        lambda: [*_anomalies(dataplane.vip_statuses, kube_proxy())],
        ("ip", "what"),
    )


def _anomalies(states: Iterable[VipStatus], kube_proxy: str) -> Iterable[tuple[Labels, float]]:
    """Yield the faults of VIPs.  `kube_proxy`: why this node's kube-proxy does not work; "" if it does."""
    for state in states:
        if state.anomaly:
            yield (state.address, state.anomaly), 1.0
        # A speaker that only does proxy ARP for another node (`stand_in_for`) gets no packets.
        if kube_proxy and state.answering and not state.stand_in_for:
            yield (state.address, "unserved"), 1.0


def _answered_by(states: Iterable[VipStatus]) -> Iterable[tuple[Labels, float]]:
    hosts: set[str] = set()
    for state in states:
        for name in state.answered_by:
            if ":" not in name:  # node names have no colon, MAC addresses do
                yield (state.address, name, ""), 1.0
            elif name in hosts or len(hosts) < MAX_HOSTS:
                hosts.add(name)
                yield (state.address, "", name), 1.0


def _member_families(dataplane: DataPlaneState) -> Iterable[Family]:
    def by_state() -> Iterable[tuple[Labels, float]]:
        counts = Tally({"alive": 0, "suspect": 0, "dead": 0, "left": 0})
        counts.update(member.state for member in dataplane.member_statuses)
        return [((state,), float(count)) for state, count in counts.items()]

    def count_silences() -> Iterable[tuple[Labels, float]]:
        silences = dataplane.health.silences if dataplane.health else {}
        return [((node,), float(each.count)) for node, each in silences.items()]

    def measure_silences() -> Iterable[tuple[Labels, float]]:
        silences = dataplane.health.ongoing_silences if dataplane.health else {}
        return [((node,), seconds) for node, seconds in silences.items()]

    yield Reported(
        "crier_speaker_silence_seconds",
        "Seconds since a node has gone down without notice, for up to 15 minutes and 16 nodes.",
        "gauge",
        measure_silences,
        ("peer",),
    )
    yield Reported(
        "crier_speaker_recent_silences",
        "Unplanned silences from which a node has returned in the last 15 minutes, for up to 16 nodes.",
        "gauge",
        count_silences,
        ("peer",),
    )
    yield Reported(
        "crier_speaker_members", "Gossip members by state, this node included.", "gauge", by_state, ("state",)
    )
    yield unlabeled_metric(
        "crier_speaker_members_reachable",
        "Gossip members that are reachable, so that they can own VIPs.",
        lambda: sum(member.reachable for member in dataplane.member_statuses),
    )


def _dataplane_families(dataplane: DataPlaneState) -> Iterable[Family]:
    def health(name: str, text: str, read: Callable[[DataPlaneHealth], float]) -> Family:
        return unlabeled_metric(
            f"crier_speaker_{name}", text, lambda: read(dataplane.health) if dataplane.health else 0.0
        )

    yield health(
        "dataplane_loop_late_max_seconds",
        "Longest delay of the data plane's event loop in the last two seconds.",
        lambda status: status.loop_late_max,
    )
    yield health(
        "dataplane_loop_late_p99_seconds",
        "99th percentile of the delay of the data plane's event loop.",
        lambda status: status.loop_late_p99,
    )
    yield health(
        "gossip_health_score",
        "Lifeguard's local health score of this node; 0 is healthy.",
        lambda status: status.health,
    )
    yield health(
        "events_lost_total",
        "Events that the data plane dropped because the speaker's second process did not read them.",
        lambda status: status.events_lost,
    )
    yield unlabeled_metric(
        "crier_speaker_controlplane_starts_total",
        "Starts of the speaker's second process, which talks to Kubernetes.",
        lambda: dataplane.hello.controlplane_starts,
    )


def _gossip_families(dataplane: DataPlaneState) -> Iterable[Family]:
    """Yield the metrics of gossip.  They have no values if gossip is disabled."""

    def value(name: str, kind: Kind, text: str, read: Callable[[GossipStatus], float]) -> Family:
        return Reported(
            f"crier_speaker_gossip_{name}",
            text,
            kind,
            lambda: [((), float(read(status))) for status in _gossip(dataplane)],
        )

    yield value(
        "isolated", "gauge", "1 while this node receives nothing from others.", lambda status: status.isolated
    )
    yield value("queued", "gauge", "Broadcasts that are still being sent.", lambda status: status.queued)
    yield value("probes_total", "counter", "SWIM probes sent.", lambda status: status.probes)
    yield value(
        "probes_failed_total",
        "counter",
        "SWIM probes without an answer.",
        lambda status: status.probes_failed,
    )
    yield value(
        "late_total",
        "counter",
        "Times the event loop was late, so that the deadlines of other members were extended.",
        lambda status: status.late,
    )


def _packet_families(dataplane: DataPlaneState) -> Iterable[Family]:
    yield Reported(
        "crier_speaker_gossip_packets_total",
        "UDP packets received, dropped (wrong key, wrong label or malformed), sent, and unsent (refused by "
        "the kernel).",
        "counter",
        lambda: [
            ((what,), float(count)) for status in _gossip(dataplane) for what, count in status.packets.items()
        ],
        ("what",),
    )
    yield Reported(
        "crier_speaker_watch_up",
        "For each member that this node monitors: 1 if it answers, 0 if this node suspects it.",
        "gauge",
        lambda: [
            ((member,), float(not is_suspected))
            for status in _gossip(dataplane)
            for member, is_suspected in status.watched.items()
        ],
        ("member",),
    )


def _gossip(dataplane: DataPlaneState) -> Iterable[GossipStatus]:
    """Yield the status of gossip, if the data plane has reported one."""
    if dataplane.health is not None and dataplane.health.gossip is not None:
        yield dataplane.health.gossip
