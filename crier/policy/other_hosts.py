"""Finds the addresses that are certainly those of other hosts: gateways, BGP peers and API servers.

No Service may get one, because Crier's ARP replies would take the address from that host.  The BGPPeers name
the peers.  Each speaker publishes its gateways and API servers in an annotation of its Lease, for example
`192.0.2.1=gateway,192.0.2.5=api:6443`.

`NodeFacts` is a speaker's decoded Lease.  Its `other_hosts` is that annotation, and `confirmed` has the
addresses that the speaker has found in use on the LAN.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, TypeAlias

from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.other_hosts import OtherHost, Role, parse_annotation
from crier.kube.model.service import Service
from crier.policy.node_addresses import NodeAddress

MIN_REPORTERS: Final = 2
"""Number of speakers that must name a host before a Service with its address is no longer announced.  One is
not enough: an attacker with one speaker's service account token could write that speaker's Lease, and so take
any Service down.
"""

AddressUser: TypeAlias = NodeAddress | OtherHost
"""A node or another host that has an address, so that no Service may."""


def _read_reports(leases: Iterable[NodeFacts]) -> tuple[dict[Address, OtherHost], dict[Address, set[str]]]:
    """Return the host with each address, and the nodes that have named it."""
    by_text: dict[str, set[str]] = {}  # most nodes publish the same
    for lease in leases:
        by_text.setdefault(lease.other_hosts, set()).add(lease.node)
    hosts: dict[Address, OtherHost] = {}
    reporters: dict[Address, set[str]] = {}
    for text, nodes in by_text.items():
        for address, host in parse_annotation(text):
            hosts[address] = _merge(hosts.get(address, host), host)
            reporters.setdefault(address, set()).update(nodes)
    return hosts, reporters


def _merge(earlier: OtherHost, host: OtherHost) -> OtherHost:
    """Combine two reports about one address.  A gateway stays one, even if it forwards the API's port."""
    if Role.GATEWAY in (earlier.role, host.role):
        return OtherHost(Role.GATEWAY)
    return OtherHost(host.role, ports=earlier.ports | host.ports)


def _find_peers(peers: Iterable[BgpPeerObject]) -> dict[Address, OtherHost]:
    """Return the BGP peers by address.  Of several BGPPeers with one address, the first by name wins."""
    return {
        address: OtherHost(Role.BGP_PEER, peer.name)
        for peer in sorted(peers, key=lambda peer: peer.name, reverse=True)
        for address in parse_valid_addresses([peer.spec.peer_address or ""])
    }


def find_other_hosts(
    leases: Iterable[NodeFacts], peers: Iterable[BgpPeerObject] = ()
) -> dict[Address, OtherHost]:
    """Return the addresses that the controller must not allocate.  One speaker's report is enough."""
    hosts, _reporters = _read_reports(leases)
    return hosts | _find_peers(peers)


def find_api_ports(leases: Iterable[NodeFacts], address: Address) -> set[int]:
    """Return the TCP ports at which speakers know an API server on this address, even if it is a gateway."""
    entries = (entry for text in {lease.other_hosts for lease in leases} for entry in parse_annotation(text))
    return {port for each, host in entries if each == address for port in host.ports}


def find_confirmed_hosts(
    leases: Collection[NodeFacts], peers: Iterable[BgpPeerObject]
) -> dict[Address, OtherHost]:
    """Return the addresses that no speaker may announce, even if a Service has them already.

    A speaker's report counts if a second speaker names the address, too, or finds it in use on the LAN, or if
    the cluster has no second speaker.  Callers then apply `without_api_server_vips`.
    """
    hosts, reporters = _read_reports(leases)
    for lease in leases:
        for address in lease.confirmed & reporters.keys():
            reporters[address].add(lease.node)
    needed = min(MIN_REPORTERS, len(leases))
    return {each: host for each, host in hosts.items() if len(reporters[each]) >= needed} | _find_peers(peers)


def without_api_server_vips(
    users: dict[Address, AddressUser], services: Iterable[Service]
) -> dict[Address, AddressUser]:
    """Return the addresses without those at which a LoadBalancer Service is in front of the API server.

    Some clusters reach their API server through such a Service, which must then still be announced.
    """
    # Only an API server has `ports`.  A Service with its address and one of these ports is in front of it.
    servers = {each: user for each, user in users.items() if isinstance(user, OtherHost) and user.ports}
    if not servers:
        return users
    ports = frozenset[int]().union(*(server.ports for server in servers.values()))
    remaining = dict(users)
    for service in services:
        if ports.isdisjoint(service.tcp_ports):  # saves parsing the addresses of nearly all Services
            continue
        for address in parse_valid_addresses(service.ingress_ips):
            if address in servers and servers[address].is_api_server_on(service.tcp_ports):
                remaining.pop(address, None)
    return remaining
