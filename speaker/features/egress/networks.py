"""Reads this node's interfaces and routes, to find out which packets leave the cluster and get egress SNAT.

It also finds the *doubtful networks*, which may have no route back to a Service's VIP.

Egress SNAT gives pods their Service's VIP as source.  The `ClusterBoundary` has the LAN interfaces, and the
addresses and next hops inside the cluster, which get no SNAT.  A `source` is a Service with egress SNAT, and
its `request` has the destinations that its annotations select.  A *return path* is a route by the gateway of
the VIP's pool (`crier.dev/gateways`), which replaces the default route for such flows.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import TYPE_CHECKING, Final

from bgp_lite.host.addresses import addresses as read_addresses
from crier.kube.model.addresses import Address, Network
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts, format_addresses, parse_addresses
from crier.net.route_lookup import NextHop, find_next_hop
from speaker.features.egress.doubtful_networks import (
    DoubtfulNetwork,
    find_doubtful_networks,
    list_destinations,
)
from speaker.features.egress.gateway_marks import find_gateway_path
from speaker.features.egress.pods import NodePods, SelectedPods
from speaker.features.egress.rules import ClusterBoundary
from speaker.features.egress.snat_plan import find_boundary
from speaker.ipc.messages import NodeAddresses

if TYPE_CHECKING:
    from speaker.features.symmetric_routing.plan import ReturnPath

_BEHIND_DEFAULT_ROUTE: Final = {4: ip_address("192.88.99.1"), 6: ip_address("2000::1")}
"""Unused public addresses (RFC 7526 retired the first).  Only their routes are looked up."""


class BoundaryTracker:
    """Tracks which interfaces, subnets and next hops lead out of the cluster, and so need SNAT."""

    def __init__(self) -> None:
        self.boundary = ClusterBoundary()
        self._inputs: tuple[object, ...] = ()

    def update(self, nodes: Mapping[str, Node], leases: Iterable[NodeFacts], own: NodeAddresses) -> None:
        """Compute `boundary` again if an input has changed.

        `leases`: all speakers' Leases, which list their nodes' LAN addresses.  `own`: this node's interfaces,
        subnets and default gateways, as the speaker's data plane process has read them.
        """
        published = [each.lan_addresses for each in leases]
        # `own.default_gateways` lacks link-local gateways and those of routing daemons, so ask the kernel
        # too.
        defaults = filter(None, map(_look_up, _BEHIND_DEFAULT_ROUTE.values()))
        gateways = {*own.default_gateways, *(str(each.gateway) for each in defaults if each.gateway)}
        if self._inputs != (inputs := (nodes, published, own, gateways)):
            self._inputs = inputs
            self.boundary = find_boundary(
                nodes.values(),
                (link.name for link in own.links),
                gateways,
                lan_addresses=(each for text in published for each in parse_addresses(text)),
                subnets=((ip_network(each.subnet), each.interface) for each in own.subnets),
            )


def describe_lan_addresses(own: NodeAddresses) -> str:
    """Return this node's addresses on LAN interfaces, as text for its Lease.  Call it in a thread."""
    names, indexes = {link.name for link in own.links}, {link.index for link in own.links}
    found = {ip_address(each.address) for each in own.addresses if each.interface in names}
    with suppress(OSError):
        found |= {each.ip for each in read_addresses() if each.index in indexes and each.ip.is_link_local}
    return format_addresses(found)


def find_doubts(
    pods: NodePods, boundary: ClusterBoundary, paths: Sequence[ReturnPath] = ()
) -> dict[str, tuple[DoubtfulNetwork, ...]]:
    """Return the doubtful networks of each Service with SNATed pods.  Call it in a thread."""
    return {
        key: find_doubtful_networks(selected.source, boundary, _find_exits(selected, boundary, paths))
        for key, selected in pods.of_services.items()
        if selected.with_snat
    }


def _find_exits(
    selected: SelectedPods, boundary: ClusterBoundary, paths: Sequence[ReturnPath]
) -> dict[Network, str]:
    """Return the interface by which the pods reach each destination network through an outside router."""
    exits = {}
    # One pod for each IP version is the source of the route look-ups.
    pods = {address.version: address for pod in selected.with_snat for address in pod.addresses}
    for address in selected.source.addresses:
        if find_gateway_path(address, paths):  # the pool's gateway replaces the default route
            pods.pop(address.version, None)
    for version, pod in pods.items():
        for network in list_destinations(selected.source.request, version):
            next_hop = _look_up(
                network.network_address if network.prefixlen else _BEHIND_DEFAULT_ROUTE[version], pod
            )
            if next_hop is not None and next_hop.gateway is not None and boundary.leads_outside(next_hop):
                exits[network] = next_hop.interface
    return exits


def _look_up(destination: Address, pod: Address | None = None) -> NextHop | None:
    """Return the kernel's next hop for a packet, from a pod if one is given; None without a route."""
    with suppress(OSError):  # the interface has just gone
        return find_next_hop(destination, pod)
    return None
