"""Finds out whether this machine is a client of an address, and what its tests prove.  Does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from crier.diagnosis.vips import is_off_subnet, try_parse
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import KernelRoute
from crier.kube.model.network_policy import is_within
from speaker.controlplane.pages.kernel_routes import find_route, parse_routes


@dataclass(frozen=True, slots=True)
class Machine:
    """The tables of this machine's kernel.  Reading them sends no packet."""

    routes: Sequence[KernelRoute] = ()
    neighbors: Collection[str] = ()
    """The MAC addresses in its neighbor table."""
    api_host: str = ""
    """The address or name at which it reaches the API server."""

    def find_route(self, address: str) -> KernelRoute | None:
        parsed = try_parse(address)
        return find_route(parsed, parse_routes(self.routes)) if parsed else None


@dataclass(frozen=True, slots=True)
class ClientLocation:
    """Where this machine is, seen from one address of a Service."""

    source: str = ""
    """Its own address for packets to there."""
    interface: str = ""
    """Its interface in the subnet of the address; "" behind a router."""
    doubt: str = ""
    """Why a test that fails from here proves nothing; "" if this machine is on the LAN of the nodes."""
    obstacle: str = ""
    """Why it sends no test at all."""
    gateway: str = ""
    """The router to which it sends these packets; "" if there is none, or if it is unknown."""


def find_location(cluster: ClusterState, machine: Machine, address: str, source: str) -> ClientLocation:
    """`source`: the address from which the kernel would send to `address`; "" if it has no route."""
    nodes = [each for node in cluster.nodes.values() for each in node.internal_ips]
    if not source:
        return ClientLocation(obstacle="it has no route there")
    if source == address or source in nodes:
        return ClientLocation(obstacle="it is a node, whose connections do not cross the LAN")
    if not _may_reach(machine, address, nodes):
        return ClientLocation(
            obstacle="it reaches the cluster through a local port, and has no route to the nodes"
        )
    route = machine.find_route(address)
    if route is None or route.gateway or route.network.endswith("/0"):
        # A host on the nodes' LAN is a client of what they announce there, whatever its routes say.
        lan = next(filter(None, map(machine.find_route, nodes)), None)
        is_beside = lan is not None and not lan.gateway and _is_beside_nodes(cluster, machine, lan.network)
        doubt = "" if is_beside and is_off_subnet(cluster, address) else "it may have no route there"
        return ClientLocation(source, doubt=doubt, gateway=route.gateway if route else "")
    if _is_beside_nodes(cluster, machine, route.network):
        return ClientLocation(source, route.interface)
    return ClientLocation(
        source, route.interface, doubt=f"its {route.network} may be another LAN than that of the nodes"
    )


def _may_reach(machine: Machine, address: str, nodes: Sequence[str]) -> bool:
    """Return False if a private address of the cluster would be that of another host here.

    That is so if a tunnel brings only the API server to this machine.
    """
    api = try_parse(machine.api_host)
    is_tunnel = api.is_loopback if api else machine.api_host == "localhost"
    if not is_tunnel or ip_address(address).is_global:
        return True
    routes = filter(None, map(machine.find_route, nodes))
    return any(not route.network.endswith("/0") for route in routes)


def _is_beside_nodes(cluster: ClusterState, machine: Machine, subnet: str) -> bool:
    """Return whether a subnet of this machine is the nodes' LAN.  Many LANs have the same private numbers."""
    known = {*cluster.macs, *cluster.routers} - {"", "00:00:00:00:00:00"}
    return is_within(machine.api_host, [subnet]) or not known.isdisjoint(machine.neighbors)
