"""Finds out where this machine is relative to a Service's address, and so what its test proves.  No I/O.

`crier why` connects to the Service from the machine on which it runs.  The result, a `ClientLocation`, has
three cases:

- On the nodes' LAN, a failed connection proves a fault.
- A laptop behind a router may just have no route there.  It tests, but with a `doubt`: the reason why a
  failure proves nothing.
- A node is no client from outside.  It has an `obstacle`: the reason why it sends no test at all.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import ip_address, ip_network

from crier.diagnosis.observer import is_off_subnet, parse_address_or_none
from crier.documents.kernel_routes import find_route, parse_routes
from crier.documents.speaker_documents import KernelRoute
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import ClientLocation
from crier.net.route_lookup import NextHop
from crier.policy.network_policy import is_within
from crier.policy.node_addresses import find_node_addresses


@dataclass(frozen=True, slots=True)
class Machine:
    """The routing and neighbor tables of this machine.  Reading them sends no packet."""

    routes: Sequence[KernelRoute] = ()
    neighbors: Mapping[str, str] = field(default_factory=dict)
    """The MAC addresses in its neighbor table, by IP address."""
    api_host: str = ""
    """The address or name at which it reaches the API server."""
    next_hops: Mapping[str, NextHop] = field(default_factory=dict)
    """Where its kernel really sends the packets for some addresses.  The routing table lacks redirects."""

    def find_route(self, address: str) -> KernelRoute | None:
        parsed = parse_address_or_none(address)
        return find_route(parsed, parse_routes(self.routes)) if parsed else None


def find_location(cluster: ClusterState, machine: Machine, address: str, source: str) -> ClientLocation:
    """Return where this machine is, relative to `address`.

    `source` is the address from which the kernel would send to `address`; "" if it has no route.
    """
    nodes = [each for node in cluster.nodes.values() for each in node.internal_ips]
    if not source:
        return ClientLocation(obstacle="it has no route there")
    # A source that equals the address means that the address is local, as on a node with kube-proxy's IPVS
    # mode.
    if source == address or source in nodes:
        return ClientLocation(obstacle="it is a node, whose connections do not cross the LAN")
    if not _may_reach(machine, address, nodes):
        return ClientLocation(
            obstacle="it reaches the cluster through a local port, and has no known route to the nodes"
        )
    route = machine.find_route(address)
    # `find_route` skips host routes, but one may lead through a router or a tunnel.
    host_route = next((each for each in machine.routes if each.network == str(ip_network(address))), None)
    if host_route and (not route or host_route.gateway or host_route.interface != route.interface):
        route = host_route
    if route is None or route.gateway or route is host_route or route.network.endswith("/0"):
        # The address is in no subnet of this machine.  A failure still counts if this machine is on the
        # nodes' LAN, and the nodes reply to ARP for the address there although it is in none of their subnets
        # (`is_off_subnet`).  This machine is then where the clients are.
        is_conclusive = _is_beside_nodes(cluster, machine, nodes) and is_off_subnet(cluster, address)
        doubt = "" if is_conclusive else "it may have no route there"
        location = ClientLocation(source, doubt=doubt, gateway=route.gateway if route else "")
        return _add_next_hop(cluster, machine, location, route, machine.next_hops.get(address))
    if _is_node_lan(cluster, machine, route.network):
        return ClientLocation(source, route.interface)
    return ClientLocation(
        source, route.interface, doubt=f"its {route.network} may be another LAN than that of the nodes"
    )


def _add_next_hop(
    cluster: ClusterState,
    machine: Machine,
    location: ClientLocation,
    route: KernelRoute | None,
    hop: NextHop | None,
) -> ClientLocation:
    """Replace the gateway of the routing table with the kernel's choice, and say whether that is a node."""
    if hop is None or hop.gateway is None:
        return location
    nodes = {
        str(address): each.node
        for address, each in find_node_addresses(cluster.nodes.values(), cluster.leases).items()
    }
    # An IPv6 redirect names a link-local address, which only the MAC address ties to a node.
    by_mac = {
        each.mac: node for node, host in cluster.host_reports.items() for each in host.interfaces if each.mac
    }
    gateway = str(hop.gateway)
    node = nodes.get(gateway) or by_mac.get(machine.neighbors.get(gateway, ""), "")
    is_new = all(each.gateway != gateway for each in machine.routes) and (node or hop.gateway.is_link_local)
    # Policy routing and multipath routes also choose gateways that `routes` lacks.
    router = (
        route.gateway if route and route.interface == hop.interface and route.gateway not in nodes else ""
    )
    return replace(location, gateway=gateway, next_node=node, redirected_by=router if is_new else "")


def _may_reach(machine: Machine, address: str, nodes: Sequence[str]) -> bool:
    """Return False if only a tunnel to the API server connects this machine to the cluster.

    A private address of the cluster would then be that of an unrelated host, which must get no test.
    """
    api = parse_address_or_none(machine.api_host)
    is_tunnel = api.is_loopback if api else machine.api_host == "localhost"
    if not is_tunnel or ip_address(address).is_global:
        return True
    routes = filter(None, map(machine.find_route, nodes))
    return any(not route.network.endswith("/0") for route in routes)


def _is_beside_nodes(cluster: ClusterState, machine: Machine, node_addresses: Sequence[str]) -> bool:
    """Return whether this machine reaches the nodes without a router."""
    route = next(filter(None, map(machine.find_route, node_addresses)), None)
    return route is not None and not route.gateway and _is_node_lan(cluster, machine, route.network)


def _is_node_lan(cluster: ClusterState, machine: Machine, subnet: str) -> bool:
    """Return whether a subnet of this machine is the nodes' LAN.

    The same prefix proves nothing, because many LANs use it.  The subnet must contain the API server, or the
    neighbor table must have the MAC address of a node or of a node's router.
    """
    macs_on_lan = {*cluster.node_macs, *cluster.routers} - {"", "00:00:00:00:00:00"}
    return is_within(machine.api_host, [subnet]) or not macs_on_lan.isdisjoint(machine.neighbors.values())
