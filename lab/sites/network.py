"""A model of a site's network: which replies to ARP reach a client, and whether its connection then works.

It also has MetalLB's rule.
`tests/sites/test_lab.py` compares both with the kernel and the real MetalLB.
"""

from __future__ import annotations

from collections.abc import Callable
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_interface
from typing import Final

from crier.election.node_order import sort_by_metallb_hash
from lab.sites.site import GATEWAY, MACVLAN_POD, NEIGHBOR, Interface, Node, Site, Visit, make_addresses

REMOTE: Final = ("192.0.2.2", "2001:db8::2")


def find_source(site: Site, visit: Visit) -> str:
    sources = {
        "neighbor": make_addresses(site.clients_network, NEIGHBOR),
        "remote": REMOTE,
        "macvlan-pod": make_addresses("lan", MACVLAN_POD),
    }
    return sources[visit.client][":" in visit.vip]


def find_asker(site: Site, visit: Visit) -> str:
    """Return the address that sends the ARP request."""
    gateway = make_addresses(site.clients_network, GATEWAY)[":" in visit.vip]
    return gateway if visit.client == "remote" else find_source(site, visit)


def list_routes(interface: Interface) -> list[IPv4Network | IPv6Network]:
    """Return the networks that the kernel reaches on an interface without a gateway."""
    pod = make_addresses("lan", MACVLAN_POD) if interface.kind == "macvlan" else ()
    return [ip_interface(each).network for each in (*interface.addresses, *pod)]


def find_route(node: Node, address: str) -> Interface | None:
    """Return the interface on whose link an address is."""
    routes = [
        (net, each) for each in node.interfaces for net in list_routes(each) if ip_address(address) in net
    ]
    return max(routes, key=lambda route: route[0].prefixlen)[1] if routes else None


def hears(site: Site, node: Node, interface: Interface, visit: Visit) -> bool:
    if visit.client == "macvlan-pod":
        host = next(each for each in site.nodes if each.has_macvlan_pod)
        if not host.main.is_plugged or (node == host and interface == node.main):
            return False
    return interface.network == site.clients_network and node.has_carrier(interface)


def _serves(site: Site, node: Node, incoming: Interface, visit: Visit) -> bool:
    """Return whether the node accepts the client's packets on this interface, and its replies arrive."""
    source, is_ipv6 = find_source(site, visit), ":" in visit.vip
    if outgoing := find_route(node, source):
        arrives = outgoing.network == site.clients_network
    else:
        outgoing = node.main
        arrives = outgoing.network == "lan" and any((":" in each) == is_ipv6 for each in node.list_gateways())
    is_loose = site.rp_filter == 2 and any(":" not in each for each in incoming.addresses)
    is_accepted = is_ipv6 or site.rp_filter == 0 or outgoing == incoming or is_loose
    return is_accepted and arrives and node.has_carrier(outgoing)


def is_served_steadily(site: Site, visit: Visit, repliers: list[tuple[Node, Interface]]) -> bool:
    """Return whether the client is served, whichever reply it believes."""
    heard = [(node, interface) for node, interface in repliers if hears(site, node, interface, visit)]
    return bool(heard) and all(_serves(site, node, interface, visit) for node, interface in heard)


def list_possible_visits(site: Site) -> set[Visit]:
    """Return the visits that some node with a speaker and a pod could serve on some interface."""
    return {
        visit
        for visit in site.list_visits()
        for node in site.list_able_nodes(visit.service)
        if any(is_served_steadily(site, visit, [(node, each)]) for each in node.interfaces)
    }


def reaches_cluster(site: Site, node: Node) -> bool:
    has_ipv4 = any(":" not in each for each in node.list_gateways())
    return site.has_fabric or (node.main.is_plugged and has_ipv4)


def split_into_partitions(
    site: Site, is_member: Callable[[Site, Node], bool] = reaches_cluster
) -> list[list[Node]]:
    """Return the groups of speakers that reach each other.  The first, perhaps empty, reaches the API."""
    running = [each for each in site.nodes if each.is_on and each.has_speaker]
    members = [each for each in running if is_member(site, each)]
    return [members, *([each] for each in running if each not in members)]


def metallb_serves(site: Site, visit: Visit) -> bool:
    """Return whether MetalLB does: in each partition, the first node by a hash replies on all interfaces."""

    def has_gossip(site: Site, node: Node) -> bool:
        first_address = make_addresses("lan", 10 + node.number)[0]
        keeps_address = any(each.startswith(f"{first_address}/") for each in node.main.addresses)
        return site.has_fabric or (node.main.is_plugged and keeps_address)

    service, repliers = next(each for each in site.services if each.name == visit.service), []
    for partition in split_into_partitions(site, has_gossip):
        nodes = {each.name: each for each in partition if each.name in service.pod_nodes}
        for name in sort_by_metallb_hash(service.vips[0], nodes)[:1]:
            used = (each for each in nodes[name].interfaces if each.name in (site.advertised or [each.name]))
            repliers += [(nodes[name], each) for each in used]
    return is_served_steadily(site, visit, repliers)
