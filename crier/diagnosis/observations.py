"""X."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from crier.diagnosis.finding import Finding
from crier.inspect.speaker_documents import Connection, HostDocument, KubeProxyStatus, SpeakerVip
from crier.kube.model.node_addresses import NodeAddress
from crier.ops.remedies import Remedy, shell

FRESH: Final = 180.0
"""Seconds for which the answer to a query counts.  Speakers ask once a minute for each VIP."""
QUERIES: Final = 5.0
"""Number of VIPs for which a speaker asks in a second, if there are many."""


class RouteFault(NamedTuple):
    """Why a BGP peer has no route to an address."""

    peer: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """The observations of one address."""

    address: str
    services: Sequence[str] = ()
    """The Services with this address, as `namespace/name`."""
    pool: str = ""
    """The IPAddressPool that contains the address; "" if none does."""
    now: float
    """Unix time of the judgement."""
    reports: Mapping[str, SpeakerVip] = field(default_factory=dict)
    """The report of each node's speaker about the address."""
    responding: AbstractSet[str] = frozenset()
    """The nodes whose speakers have sent a report, also without this address."""
    holder: NodeAddress | None = None
    """The node that has the address itself."""
    routers: Mapping[str, str] = field(default_factory=dict)
    """The addresses of the nodes' routers, by MAC address."""
    nodes_without_speaker: Mapping[str, str] = field(default_factory=dict)
    arp_proxies: AbstractSet[str] = frozenset()
    """See `ClusterState.arp_proxies`."""
    announced_by: Sequence[str] = ()
    """Nodes that have sent a route to the address to a BGP peer."""
    unreceived: Mapping[str, RouteFault] = field(default_factory=dict)
    """Nodes whose route to the address has reached no BGP peer although it should, each with the reason."""
    obstacle: Finding | None = None
    """Why no node may announce the address; None if one may."""
    kube_proxies: Mapping[str, KubeProxyStatus] = field(default_factory=dict)
    """The state of each node's kube-proxy."""
    has_kube_proxy: bool = False
    """See `ClusterState.has_kube_proxy`."""
    connections: Mapping[str, Sequence[Connection]] = field(default_factory=dict)
    """The connections that speakers have just tried: to the address, and to the pods behind it.  Those that
    have failed without proving anything are left out."""
    connected: AbstractSet[str] = frozenset()
    """The nodes that reach other speakers in the subnet of the address."""
    cut_off: AbstractSet[str] = frozenset()
    """The nodes that have found themselves cut off from a LAN.  If they get no answer, it proves nothing."""
    hosts: Mapping[str, HostDocument] = field(default_factory=dict)
    vips: int = 1
    """Number of VIPs of the cluster.  If there are many, speakers ask less often."""
    namespace: str = "metallb-system"
    """Crier's namespace, for commands."""

    @property
    def service(self) -> str:
        return self.services[0] if self.services else "SERVICE"

    @property
    def read_events(self) -> Remedy:
        return Remedy("read why in its events", shell("crier", "events", self.service))

    @property
    def ask_lan(self) -> Remedy:
        return Remedy("test from a host on its network", shell("crier", "why", self.service, "--lan", "eth0"))

    @property
    def answering(self) -> tuple[str, ...]:
        """The nodes whose speakers answer for the address on at least one interface."""
        found = (node for node, r in self.reports.items() if r.answering and not r.missing_interfaces)
        return tuple(sorted(found))

    @property
    def no_route(self) -> str:
        """Why no BGP peer has a route to the address; "" if one has it, or needs none."""
        if self.announced_by or not self.unreceived:
            return ""
        node, fault = min(self.unreceived.items())
        return f"no router has its route; {node}: {fault.text}"

    @property
    def complaining(self) -> list[str]:
        """The nodes that get a wrong answer from the LAN, or none although they are not cut off."""
        return sorted(
            node
            for node, report in self.reports.items()
            if report.anomaly and (report.answered_by or node not in self.cut_off)
        )

    def is_proxy(self, mac: str) -> bool:
        """Return True for a router that answers for the address only to forward its packets."""
        return mac in self.arp_proxies and self.address not in self.routers.values()

    def age(self, report: SpeakerVip) -> float | None:
        """Return the seconds since a speaker's last query; None if there was none, or if it is too old.

        Older speakers do not report the time.  They ask once a minute.
        """
        if report.answered_at is None:
            return 60.0 if report.answered_by else None
        age = max(0.0, self.now - report.answered_at)
        return age if report.answered_at and age <= max(FRESH, 3 * self.vips / QUERIES) else None
