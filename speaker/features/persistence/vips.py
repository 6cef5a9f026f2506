"""Derives from the Services which VIPs and ports the BPF program of connection persistence handles.

The program *searches* for an unknown flow on other nodes.  This module also finds what shortens a search: the
former owner of each VIP, and the *settled* VIPs, whose UDP flows can be on no other node.  Does no I/O.

A VIP's *owner* is the node that responds to ARP and NDP for it.  The `L2Plan` is the speaker's list of
Services and their VIPs, and `me` is this node's name.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Any, Final, TypeAlias

from msgspec import Struct, field

from crier.documents.port_clients import Port
from crier.election.candidates import L2Objection
from crier.kube.model.endpoints import Endpoint
from crier.ops.dicts import CopyOnWriteDict
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.features.persistence.kernel.keys import PROTOCOLS, address_key, to_16_bytes
from speaker.features.persistence.kernel.layout import PingRange, PortFlag, VipFlag
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.ipc.messages import VipStatus
from speaker.ipc.sorted_vips import find_changed_addresses, find_entries

SETTLE_TIME: Final = 150.0
"""Seconds after which each UDP flow of a VIP's former owner has been found, or has expired there (120 s)."""
MAX_PORTS: Final = 65536
MAX_PING_RANGES: Final = 65536
"""The sizes of the maps `ports` and `ping_ranges`."""
_NO_PINGS: Final = VipFlag(0)

Network: TypeAlias = IPv4Network | IPv6Network


class Silence(Struct, frozen=True):
    """The nodes that do not reply."""

    nodes: frozenset[str] = frozenset()
    is_connected: bool = True
    """False if that may be the fault of this node's own network."""


NO_SILENCE: Final = Silence()


class ServiceFacts(Struct):
    """The facts about the Services that the program needs."""

    vips: CopyOnWriteDict[str, VipFlag] = field(default_factory=CopyOnWriteDict)
    """Each VIP, and whether it replies to pings."""
    ports: dict[Port, PortFlag] = field(default_factory=dict)
    """The UDP ports, because the program searches for UDP flows only on listed ports.  Also the ports with
    the flag GONE: their externalTrafficPolicy is Local, and this node has no pod for them.  And those with
    the flag WAITS: their flows wait for a pod on a silent node.  The oldest come first, so that a new
    Service cannot push others out of a full map.
    """
    udp_vips: CopyOnWriteDict[str, None] = field(default_factory=CopyOnWriteDict)
    ping_ranges: CopyOnWriteDict[bytes, bytes] = field(default_factory=CopyOnWriteDict)
    """The map with the ranges from which each VIP may be pinged."""

    def replace(self, outdated: ServiceFacts, current: ServiceFacts) -> ServiceFacts:
        """Return these facts with a part replaced.  A field without a change stays the same object."""
        return ServiceFacts(
            _replace_items(self.vips, outdated.vips, current.vips),
            _replace_items(self.ports, outdated.ports, current.ports),
            _replace_items(self.udp_vips, outdated.udp_vips, current.udp_vips),
            _replace_items(self.ping_ranges, outdated.ping_ranges, current.ping_ranges),
        )


def _replace_items[Items: (dict[Any, Any], CopyOnWriteDict[Any, Any])](
    items: Items, outdated: Mapping[Any, Any], current: Mapping[Any, Any]
) -> Items:
    if outdated == current:
        return items
    replaced = items.copy()
    replaced.update(current)
    for key in outdated.keys() - current.keys():
        del replaced[key]
    return replaced


class ServiceReader:
    """Turns each new plan into `ServiceFacts`, and reads only the addresses of Services that have changed."""

    def __init__(self, me: str, *, replies_to_pings: bool | None, subnets: Iterable[str] = ()) -> None:
        """`replies_to_pings` None: a VIP replies only within those of this node's `subnets` that it is in."""
        self._me, self._replies_to_pings = me, replies_to_pings
        self._subnets = [ip_network(each) for each in subnets]
        self._plan = L2Plan()
        self._silence = NO_SILENCE
        self._facts = ServiceFacts()
        self._services_of: dict[str, tuple[str, ...]] = {}
        """The Services that have each address."""

    def read(self, plan: L2Plan, silence: Silence = NO_SILENCE) -> ServiceFacts:
        """Return the facts for a plan.  They are the same object as before if none has changed."""
        changes = plan.list_changes(self._plan)
        addresses = {address for _, old, new in changes for address in (*_list_vips(old), *_list_vips(new))}
        if silence != self._silence:
            for each in plan.services.values():
                if _must_wait(each, silence) != _must_wait(each, self._silence):
                    addresses.update(_list_vips(each))
        outdated = self._read_addresses(addresses)
        for key, before, after in changes:
            for address in _list_vips(before):
                if others := tuple(each for each in self._services_of.pop(address) if each != key):
                    self._services_of[address] = others
            for address in _list_vips(after):
                self._services_of[address] = (*self._services_of.get(address, ()), key)
        self._plan, self._silence = plan, silence
        if (current := self._read_addresses(addresses)) != outdated:
            self._facts = self._facts.replace(outdated, current)
        return self._facts

    def _read_addresses(self, addresses: Iterable[str]) -> ServiceFacts:
        facts = ServiceFacts()
        for address in addresses:
            for key in self._services_of.get(address, ()):
                self._add_service(facts, address, self._plan.services[key])
        return facts

    def _add_service(self, facts: ServiceFacts, address: str, planned: PlannedService) -> None:
        clients = self._find_ping_clients(address, planned)
        pings = VipFlag.PINGS if clients is None else VipFlag.PINGS_OF_SOME if clients else _NO_PINGS
        facts.vips[address] = facts.vips[address] | pings if address in facts.vips else pings
        facts.ping_ranges.update((_make_range_key(address, each), b"") for each in clients or ())
        gone = _find_gone_protocols(planned, self._me)
        waits = PortFlag.WAITS if _must_wait(planned, self._silence) else PortFlag(0)
        for each in planned.service.ports:
            if each.protocol == "UDP":
                facts.udp_vips[address] = None
            flags = waits | PortFlag.GONE if each.protocol in gone else waits
            if each.protocol == "UDP" or (flags and each.protocol in PROTOCOLS):
                port = Port(address, each.protocol, each.port)
                # If several Services have the port, it has a flag only if that holds for all of them.
                facts.ports[port] = facts.ports.get(port, flags) & flags

    def _find_ping_clients(self, vip: str, planned: PlannedService) -> list[Network] | None:
        """Return the networks whose pings a Service's VIP replies to; None for all."""
        is_ready = any(endpoint.ready for each in planned.slices for endpoint in each.endpoints)
        if self._replies_to_pings is False or not is_ready:
            return []
        service = planned.service
        admitted = [*_parse_ranges(vip, service.source_ranges)] if service.has_source_ranges else None
        if self._replies_to_pings:
            return admitted
        # The program runs before the node's firewall.  In the VIP's own subnet, ARP reveals it anyway.
        address = ip_address(vip)
        own = [each for each in self._subnets if address in each]
        if admitted is None:
            return own
        # Of two networks that overlap, one contains the other.
        pairs = ((subnet, each) for subnet in own for each in admitted if subnet.overlaps(each))
        return [max(pair, key=lambda each: each.prefixlen) for pair in pairs]


def _list_vips(planned: PlannedService | None) -> Iterable[str]:
    """Return the addresses of a Service that are Crier's.

    Open connections need neither a ready endpoint nor an L2Advertisement.  But an address outside the pools
    may belong to another program.
    """
    # An *objection* is the reason why no node announces the Service.  An `L2Objection` is only the lack of an
    # advertisement, an endpoint or a node.
    if planned is None or not (planned.objection is None or isinstance(planned.objection, L2Objection)):
        return ()
    return dict.fromkeys(planned.addresses)


def _parse_ranges(vip: str, ranges: Iterable[str]) -> Iterator[Network]:
    """Yield the source ranges of the VIP's IP version."""
    for text in ranges:
        with suppress(ValueError):  # kube-proxy ignores an invalid range, too
            network = ip_network(text, strict=False)
            if (network.version == 6) == (":" in vip):
                yield network


def _make_range_key(vip: str, clients: Network) -> bytes:
    """Return a key of the prefix trie `ping_ranges`, which has 128 bits each for the VIP and the client."""
    bits = 256 - (clients.max_prefixlen - clients.prefixlen)
    return PingRange(bits, address_key(vip), to_16_bytes(clients.network_address.packed)).pack()


def _find_gone_protocols(planned: PlannedService, me: str) -> AbstractSet[str]:
    """Return the protocols whose flows this node cannot serve any more, because it lacks the pod."""
    if not planned.service.has_local_policy:
        return frozenset()
    here = [each for each in _list_endpoints(planned) if each.node_name == me]
    if not here:
        return PROTOCOLS.keys()
    # A pod that is not ready keeps its connections.  But kube-proxy ends its UDP flows.
    return frozenset() if any(each.serving for each in here) else {"UDP"}


def _must_wait(planned: PlannedService, silence: Silence) -> bool:
    """Return whether the flows of a Service must wait, because a silent node may have their pod.

    A segment whose node is not found is then dropped, and a node keeps a flow that gets no replies.  A
    speaker that may be cut off lets each Service wait that has a pod on a silent node.
    """
    if not silence.nodes:
        return False
    ready_nodes = {each.node_name for each in _list_endpoints(planned) if each.ready}
    if ready_nodes <= silence.nodes:  # also without any: Kubernetes may have noticed the silence
        return True
    return not silence.is_connected and not ready_nodes.isdisjoint(silence.nodes)


def _list_endpoints(planned: PlannedService) -> Iterator[Endpoint]:
    return (endpoint for each in planned.slices for endpoint in each.endpoints)


class Owners:
    """Follows the owners of the VIPs, and reads only the statuses that have changed."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._statuses: tuple[VipStatus, ...] = ()
        self.own_vips = CopyOnWriteDict[str, None]()
        self.former_owner_ids = CopyOnWriteDict[str, bytes]()
        """For each VIP, the ID of the last other node that has owned it, which may still own it.  If this
        node takes the VIP over, the open connections are there, so a search begins there."""

    def update(self, statuses: tuple[VipStatus, ...]) -> set[bytes]:
        """Read the data plane's newest report.  Return the IDs of the peers that have lost a VIP to another
        peer.  These keep the open connections, so a search should try them first.
        """
        changed = find_changed_addresses(self._statuses, statuses)
        self._statuses = statuses
        owners = {each.address: each.owner for address in changed for each in find_entries(statuses, address)}
        owned_before = {address: None for address in changed if address in self.own_vips}
        owned = {address: None for address, owner in owners.items() if owner == self._me}
        self.own_vips = _replace_items(self.own_vips, owned_before, owned)
        return self._update_former_owners(changed, owners)

    def _update_former_owners(self, changed: Iterable[str], owners: Mapping[str, str | None]) -> set[bytes]:
        outdated = {vip: self.former_owner_ids[vip] for vip in changed if vip in self.former_owner_ids}
        still_existing = {vip: node for vip, node in outdated.items() if vip in owners}
        owned_by_peers = {vip: node_id(owner) for vip, owner in owners.items() if owner and owner != self._me}
        current = still_existing | owned_by_peers
        self.former_owner_ids = _replace_items(self.former_owner_ids, outdated, current)
        return {node for address, node in outdated.items() if current.get(address, node) != node}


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
        if not working <= self._working:  # a node that joins may have had these VIPs during a partition
            self._since = {}
        self._working = working
        self._since = {vip: self._since.get(vip, now) for vip in exclusive}
        return frozenset(vip for vip, since in self._since.items() if now >= since + SETTLE_TIME)
