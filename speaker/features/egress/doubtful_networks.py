"""Finds the *doubtful networks*: those that may have no working route back to a VIP.  Does no I/O.

With egress SNAT, a pod's packets leave with its Service's VIP as their source.  This node's subnets and
routes suggest where replies to that address may get lost.  The result is only a warning, and the flows are
SNATed anyway: only the user knows whether the hosts there expect the VIP.

A `Source` is a Service with egress SNAT, with its VIPs and its parsed annotations (`request`).  The
`ClusterBoundary` has this node's subnets, and the addresses inside the cluster, which get no SNAT.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import ip_network
from typing import Final, Literal, NamedTuple

from crier.kube.model.addresses import Address, Network
from crier.kube.model.egress import EgressRequest
from speaker.features.egress.rules import ClusterBoundary
from speaker.features.egress.sources import Source

EVERYTHING: Final[Mapping[int, Network]] = {4: ip_network("0.0.0.0/0"), 6: ip_network("::/0")}


class DoubtfulNetwork(NamedTuple):
    """A network whose replies to the VIP `address` may get lost, and the interface that leads to it."""

    kind: Literal["other_subnet", "other_interface", "routed_vip"]
    """- `other_subnet`: it is directly connected, but the VIP is in another subnet.  It may have no router.
    - `other_interface`: its route, usually the default route, does not leave by the VIP's interface.
    - `routed_vip`: it is directly connected, and the VIP is in no subnet or has only BGP.  A router sees
      only the replies, and a stateful one drops them.
    """
    network: Network
    interface: str
    address: Address
    vip_subnet: Network | None = None
    """This node's subnet that contains the VIP; None if there is none, or if the VIP has only BGP."""

    @property
    def is_directly_connected(self) -> bool:
        return self.kind != "other_interface"


def list_destinations(request: EgressRequest, version: int) -> list[Network]:
    """Return the networks of one IP version in `crier.dev/egress-to`; the default route without it."""
    return [each for each in request.destinations or EVERYTHING.values() if each.version == version]


def find_doubtful_networks(
    source: Source, boundary: ClusterBoundary, exits: Mapping[Network, str]
) -> tuple[DoubtfulNetwork, ...]:
    """Return the doubtful networks for one Service, without those that get no SNAT.

    `exits`: the outgoing interface for each of `list_destinations` whose next hop is outside the cluster.
    """
    found = (each for address in source.addresses for each in _list_doubts(address, source, boundary, exits))
    return tuple(
        each
        for each in dict.fromkeys(found)
        # Leave out the cluster's own networks, and those in `crier.dev/egress-except`.
        if not boundary.is_inside_cluster(each.network)
        and not any(_contains(other, each.network) for other in source.request.exceptions)
    )


def _list_doubts(
    address: Address, source: Source, boundary: ClusterBoundary, exits: Mapping[Network, str]
) -> Iterator[DoubtfulNetwork]:
    """Yield the doubtful networks for the VIP `address`, perhaps with duplicates."""
    # The interfaces on whose LAN hosts reach the VIP by ARP or NDP, each with the VIP's subnet.
    on_link = {name: subnet for subnet, name in boundary.subnets if source.in_layer2 and address in subnet}
    vip_subnet = next(iter(on_link.values()), None)
    for destination in list_destinations(source.request, address.version):
        for subnet, name in boundary.subnets:
            is_other_subnet = subnet.version == address.version and subnet not in on_link.values()
            if is_other_subnet and subnet.overlaps(destination):
                # Of two networks that overlap, the one with the longer prefix is their intersection.
                common = max(subnet, destination, key=lambda each: each.prefixlen)
                yield DoubtfulNetwork(
                    "other_subnet" if on_link else "routed_vip", common, name, address, vip_subnet
                )
        if on_link and destination in exits and exits[destination] not in on_link:
            yield DoubtfulNetwork("other_interface", destination, exits[destination], address, vip_subnet)


def _contains(outer: Network, inner: Network) -> bool:
    return outer.prefixlen <= inner.prefixlen and inner.network_address in outer
