"""Finds the VIPs and ports whose flows the program keeps.  Does no I/O."""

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
class KeptServices:
    """The facts about the Services that the program needs."""

    vips: dict[str, VipFlag] = field(default_factory=dict)
    ports: dict[Port, PortFlag] = field(default_factory=dict)
    """The ports that need an entry even if they are not spread."""
    udp_vips: set[str] = field(default_factory=set)
    ping_ranges: dict[bytes, bytes] = field(default_factory=dict)


def read_services(plan: L2Plan, me: str, *, answers_pings: bool) -> KeptServices:
    """Read all Services of a plan.

    Open connections need neither a ready endpoint nor an L2Advertisement.  But an address outside the pools
    may belong to another program.
    """
    kept = KeptServices()
    for planned in plan.services.values():
        if planned.objection is not None and not isinstance(planned.objection, L2Objection):
            continue
        pings = _find_pings(planned) if answers_pings else VipFlag(0)
        for address in planned.addresses:
            kept.vips[address] = kept.vips.get(address, VipFlag(0)) | pings
            if pings is VipFlag.PINGS_OF_SOME and len(kept.ping_ranges) < MAX_PING_RANGES - 64:
                kept.ping_ranges |= dict.fromkeys(_list_ranges(address, planned.service.source_ranges), b"")
        _add_ports(kept, planned, me)
    return kept


def _find_pings(planned: PlannedService) -> VipFlag:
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


def _add_ports(kept: KeptServices, planned: PlannedService, me: str) -> None:
    gone = _find_gone_protocols(planned, me)
    for port in planned.service.ports:
        is_gone, is_udp = port.protocol in gone, port.protocol == "UDP"
        if is_udp:
            kept.udp_vips.update(planned.addresses)
        if (is_gone or is_udp) and len(kept.ports) < MAX_PORTS:
            for address in planned.addresses:
                kept.ports[Port(address, port.protocol, port.port)] = (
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


def find_former(before: Mapping[str, bytes], statuses: Iterable[VipStatus], me: str) -> dict[str, bytes]:
    """Return the owner of each VIP, or the one before if it is this node.

    So the kernel knows whom to ask before this node takes a VIP over.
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

    def update(self, alone: AbstractSet[str], working: AbstractSet[str], now: float) -> frozenset[str]:
        """Return the settled VIPs.

        `alone`: the VIPs whose packets only this node gets and serves.  `working`: the nodes that it reaches.
        """
        if not working <= self._working:  # beyond a partition, another node may have had the same VIPs
            self._since = {}
        self._working = working
        self._since = {vip: self._since.get(vip, now) for vip in alone}
        return frozenset(vip for vip, since in self._since.items() if now >= since + SETTLE_TIME)
