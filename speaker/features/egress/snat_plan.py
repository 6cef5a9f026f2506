"""Computes the inputs of egress SNAT's nftables table (`rules.py`).  Does no I/O.

Egress SNAT gives the pods of a Service the Service's VIP as their source address.  This module decides

- which destinations lie outside the cluster, and so get SNAT (`find_boundary`);
- which VIP each pod gets (`find_pod_snats`);
- which source ports SNAT uses (`list_source_ports`).  Each node claims blocks of 256 ports, as a bitmask.
  The only node with pods has all unclaimed blocks (`CATCH_ALL`), and then preserves the pods' own ports.

A `Source` is a Service with egress SNAT, with its VIPs and its parsed annotations (`request`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from ipaddress import ip_network
from typing import Final

from crier.kube.model.addresses import Address, Network, parse_valid_addresses
from crier.kube.model.egress_ports import CATCH_ALL, PORTS_IN_BLOCK, Blocks, list_blocks
from crier.kube.model.node import Node
from crier.kube.model.service import ServicePort
from crier.policy.cluster_networks import find_pod_ranges
from speaker.features.egress.pods import NodePods
from speaker.features.egress.ports import BOOTSTRAP_BLOCKS, UNPRIVILEGED, block_mask
from speaker.features.egress.rules import ClusterBoundary, PodSnat, SourcePorts
from speaker.features.egress.sources import Source

MAX_RANGES: Final = 64
"""Limit for each kind of port ranges of one address, because each range needs its own rules."""
_PRIVILEGED: Final = block_mask(0, 1024)


def find_boundary(
    nodes: Iterable[Node],
    interfaces: Iterable[str],
    gateways: Iterable[str],
    *,
    lan_addresses: Iterable[Address] = (),
    subnets: Iterable[tuple[Network, str]] = (),
) -> ClusterBoundary:
    """Return which addresses and next hops belong to the cluster.

    `gateways`: this node's default gateways, which lead to the outside even if they are nodes.
    `interfaces`: those that lead to a LAN.  `lan_addresses`: the nodes' addresses that the speakers have
    published.  `subnets`: those of this node's interfaces.
    """
    nodes, lans = tuple(nodes), frozenset(interfaces)
    addresses = frozenset(
        parse_valid_addresses(ip for node in nodes for ip in (*node.internal_ips, *node.external_ips))
    )
    inside = frozenset((*map(ip_network, addresses), *find_pod_ranges(nodes)))
    # The addresses through which Calico routes to each node's pods.
    plugin_next_hops = parse_valid_addresses(ip for node in nodes for ip in node.pod_next_hops)
    next_hops = addresses.union(lan_addresses, plugin_next_hops).difference(parse_valid_addresses(gateways))
    return ClusterBoundary(
        lans, inside, next_hops, tuple((subnet, name) for subnet, name in subnets if name in lans)
    )


def find_pod_snats(pods: NodePods, ports: Mapping[Address, SourcePorts]) -> dict[Address, PodSnat]:
    """Return the SNAT for each pod's IP address.  `ports`: the VIPs for which this node has ports."""
    of_services = {
        (key, version): _plan_pod_snat(each.source, version, ports)
        for key, each in pods.of_services.items()
        for version in (4, 6)
    }
    # A pod without a `source` belongs to no Service with egress SNAT.
    chosen = ((pod, source.service.key) for pod, source in pods.by_address.items() if source)
    return {pod: pod_snat for pod, key in chosen if (pod_snat := of_services[key, pod.version]) is not None}


def _plan_pod_snat(source: Source, version: int, ports: Mapping[Address, SourcePorts]) -> PodSnat | None:
    """Return the SNAT for a Service's pods in one IP version; None if they get none."""
    address = next((each for each in source.addresses if each.version == version), None)
    if address is None and source.addresses:  # the Service has only the other family
        return None
    key, request = source.service.key, source.request
    if address is None or address not in ports:  # without an address, new flows wait
        return PodSnat(None, key, request.destinations, exceptions=request.exceptions)
    # A pod that sends from its Service's own UDP port, as SIP does, keeps that port if possible.
    udp_ports = _list_udp_ports(source.udp_ports, ports[address].preserved)
    return PodSnat(address, key, request.destinations, udp_ports, request.exceptions)


@lru_cache(maxsize=512)
def _list_udp_ports(ports: frozenset[int], preserved: tuple[range, ...]) -> tuple[tuple[range, range], ...]:
    """Return the ranges of a Service's UDP ports, each with the range from which SNAT may choose instead.

    If port 5060 is taken, the kernel looks for another only within the rule's range.  So 5060 is paired with
    5060 and all free ports that follow it.
    """
    if not preserved:
        return ()  # other nodes use the VIP too, so no pod may keep a Service's port
    end_of_free_ports = {each.start: each.stop for each in preserved}
    merged = _choose_largest(_merge(range(port, port + 1) for port in sorted(ports)))
    return tuple((own, range(own.start, end_of_free_ports.get(own.stop, own.stop))) for own in merged)


@lru_cache(maxsize=512)
def list_source_ports(
    blocks: Blocks, of_services: frozenset[ServicePort], reserve: Blocks = 0
) -> SourcePorts:
    """Return the port ranges of these blocks, without the ports on which Services of the VIP listen.

    `reserve`: the blocks among them that only bursts of new flows use.
    """
    service_ports = sorted({port.port for port in of_services})
    if blocks != CATCH_ALL:
        steady, for_bursts = (
            _choose_largest(_list_ranges(each, service_ports)) for each in (blocks & ~reserve, reserve)
        )
        return SourcePorts(assignable=steady + for_bursts, reserve=for_bursts if steady else ())
    # The bootstrap blocks, the highest ports, stay unused, so that a second node can claim them at once.
    # SNAT never assigns a privileged port, but may preserve one.
    usable = _choose_largest(_list_ranges(UNPRIVILEGED & ~BOOTSTRAP_BLOCKS, service_ports))
    preserved = _choose_largest(_list_ranges(_PRIVILEGED, [0, *service_ports])) + usable
    return SourcePorts(assignable=usable, preserved=preserved)


def _list_ranges(blocks: Blocks, service_ports: list[int]) -> Iterator[range]:
    """Yield the ports of the blocks, without those in the sorted list."""
    of_blocks = (range(each * PORTS_IN_BLOCK, (each + 1) * PORTS_IN_BLOCK) for each in list_blocks(blocks))
    for whole in _merge(of_blocks):
        start = whole.start
        for port in (*(each for each in service_ports if each in whole), whole.stop):
            if port > start:
                yield range(start, port)
            start = port + 1


def _merge(ranges: Iterable[range]) -> list[range]:
    """Join the adjacent ones of these sorted ranges."""
    merged: list[range] = []
    for each in ranges:
        touches = bool(merged) and merged[-1].stop == each.start
        merged.append(range(merged.pop().start, each.stop) if touches else each)
    return merged


def _choose_largest(ranges: Iterable[range]) -> tuple[range, ...]:
    return tuple(sorted(ranges, key=len, reverse=True)[:MAX_RANGES])
