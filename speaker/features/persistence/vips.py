"""Derives from the Services which VIPs and ports the BPF program of connection persistence handles.

The program *searches* for an unknown flow on other nodes.  This module also finds what shortens a search: the
former owner of each VIP, and the *settled* VIPs, whose UDP flows can be on no other node.  Does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Final

from crier.election.candidates import L2Objection
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.features.persistence.kernel.keys import PROTOCOLS, address_key, widen
from speaker.features.persistence.kernel.layout import PingRange, PortFlag, VipFlag
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.shares import Port
from speaker.ipc.messages import VipStatus

SETTLE_TIME: Final = 150.0
"""Seconds after which each UDP flow of a VIP's former owner has been found, or has expired there (120 s)."""
MAX_PORTS: Final = 65536
MAX_PING_RANGES: Final = 65536
"""The sizes of the maps `ports` and `ping_ranges`."""


@dataclass(slots=True)
class ServiceFacts:
    """The facts about the Services that the program needs."""

    vips: dict[str, VipFlag] = field(default_factory=dict)
    """Each VIP, and whether it replies to pings."""
    ports: dict[Port, PortFlag] = field(default_factory=dict)
    """The ports that need an entry even without `--balance`: UDP ports, and those without a local pod."""
    udp_vips: set[str] = field(default_factory=set)
    ping_ranges: dict[bytes, bytes] = field(default_factory=dict)
    """The map with the `loadBalancerSourceRanges` from which each VIP may be pinged."""


def read_services(plan: L2Plan, me: str, *, replies_to_pings: bool) -> ServiceFacts:
    """Read all Services of a plan.

    Open connections need neither a ready endpoint nor an L2Advertisement.  But an address outside the pools
    may belong to another program.
    """
    facts = ServiceFacts()
    for planned in plan.services.values():
        if planned.objection is not None and not isinstance(planned.objection, L2Objection):
            continue
        pings = _find_pings(planned) if replies_to_pings else VipFlag(0)
        for address in planned.addresses:
            facts.vips[address] = facts.vips.get(address, VipFlag(0)) | pings
            if pings is VipFlag.PINGS_OF_SOME and len(facts.ping_ranges) < MAX_PING_RANGES - 64:
                facts.ping_ranges |= dict.fromkeys(_list_ranges(address, planned.service.source_ranges), b"")
        _add_ports(facts, planned, me)
    return facts


def _find_pings(planned: PlannedService) -> VipFlag:
    """Return to whose pings a Service's VIPs reply: nobody's without a ready endpoint."""
    if not any(endpoint.ready for each in planned.slices for endpoint in each.endpoints):
        return VipFlag(0)
    return VipFlag.PINGS_OF_SOME if planned.service.has_source_ranges else VipFlag.PINGS


def _list_ranges(vip: str, ranges: Iterable[str]) -> Iterator[bytes]:
    for text in ranges:
        with suppress(ValueError):  # kube-proxy ignores an invalid range, too
            network = ip_network(text, strict=False)
            if (network.version == 6) == (":" in vip):
                bits = 256 - (network.max_prefixlen - network.prefixlen)
                yield PingRange(bits, address_key(vip), widen(network.network_address.packed)).pack()


def _add_ports(facts: ServiceFacts, planned: PlannedService, me: str) -> None:
    gone = _find_gone_protocols(planned, me)
    for port in planned.service.ports:
        is_gone, is_udp = port.protocol in gone, port.protocol == "UDP"
        if is_udp:
            facts.udp_vips.update(planned.addresses)
        if (is_gone or is_udp) and len(facts.ports) < MAX_PORTS:
            for address in planned.addresses:
                facts.ports[Port(address, port.protocol, port.port)] = (
                    PortFlag.GONE if is_gone else PortFlag(0)
                )


def _find_gone_protocols(planned: PlannedService, me: str) -> AbstractSet[str]:
    """Return the protocols whose flows this node cannot serve any more, because it lacks the pod."""
    if not planned.service.is_local:
        return frozenset()
    here = [endpoint for each in planned.slices for endpoint in each.endpoints if endpoint.node_name == me]
    if not here:
        return PROTOCOLS.keys()
    # A pod that is not ready keeps its connections.  But kube-proxy ends its UDP flows.
    return frozenset() if any(each.serving for each in here) else {"UDP"}


def find_former_owners(
    before: Mapping[str, bytes], statuses: Iterable[VipStatus], me: str
) -> dict[str, bytes]:
    """Return the owner of each VIP, or the one before if it is this node.

    So the kernel knows where to search first before this node takes a VIP over.
    """
    former = {}
    for status in statuses:
        if status.owner is not None and status.owner != me:
            former[status.address] = node_id(status.owner)
        elif status.address in before:
            former[status.address] = before[status.address]
    return former


class SettledVips:
    """Knows the VIPs for which a new UDP flow needs no search, because no other node can have it."""

    def __init__(self) -> None:
        self._since: dict[str, float] = {}
        self._working: AbstractSet[str] = frozenset()

    def update(self, exclusive: AbstractSet[str], working: AbstractSet[str], now: float) -> frozenset[str]:
        """Return the settled VIPs.

        `exclusive`: the VIPs whose packets only this node gets and serves.  `working`: the nodes that it
        reaches.
        """
        if not working <= self._working:  # beyond a partition, another node may have had the same VIPs
            self._since = {}
        self._working = working
        self._since = {vip: self._since.get(vip, now) for vip in exclusive}
        return frozenset(vip for vip, since in self._since.items() if now >= since + SETTLE_TIME)
