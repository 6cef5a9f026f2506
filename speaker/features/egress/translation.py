"""Plans what the nftables table must do: for which pods, to which destinations, and with which ports."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from ipaddress import ip_network
from typing import Final

from crier.kube.model.addresses import Address, Network, valid_addresses
from crier.kube.model.cluster_networks import find_pod_ranges
from crier.kube.model.egress_ports import PORTS_IN_BLOCK, REST, Blocks, list_blocks
from crier.kube.model.node import Node
from crier.kube.model.service import ServicePort
from speaker.features.egress.pods import NodePods
from speaker.features.egress.ports import FOR_NEWCOMERS, USABLE, between
from speaker.features.egress.rules import Sender, SourcePorts, Surroundings
from speaker.features.egress.sources import Source

MAX_RANGES: Final = 64
"""Limit for each kind of port ranges of one address, because each range needs its own rules."""
_PRIVILEGED: Final = between(0, 1024)


def find_surroundings(
    nodes: Iterable[Node],
    interfaces: Iterable[str],
    gateways: Iterable[str],
    *,
    lan_addresses: Iterable[Address] = (),
    subnets: Iterable[tuple[Network, str]] = (),
) -> Surroundings:
    """`gateways`: this node's default gateways.  They lead to the outside, even if they are nodes.

    `lan_addresses`: those that the speakers have published.  `subnets`: those of this node's interfaces.
    """
    nodes, lans = tuple(nodes), frozenset(interfaces)
    addresses = frozenset(
        valid_addresses(ip for node in nodes for ip in (*node.internal_ips, *node.external_ips))
    )
    inside = frozenset((*map(ip_network, addresses), *find_pod_ranges(nodes)))
    of_plugin = valid_addresses(ip for node in nodes for ip in node.pod_next_hops)
    next_hops = addresses.union(lan_addresses, of_plugin).difference(valid_addresses(gateways))
    return Surroundings(
        lans, inside, next_hops, tuple((subnet, name) for subnet, name in subnets if name in lans)
    )


def find_senders(pods: NodePods, ports: Mapping[Address, SourcePorts]) -> dict[Address, Sender]:
    """`ports`: the addresses for which this node has ports."""
    of_services = {
        (key, version): _make_sender(each.source, version, ports)
        for key, each in pods.of_services.items()
        for version in (4, 6)
    }
    chosen = ((pod, source.service.key) for pod, source in pods.by_address.items() if source)
    return {pod: sender for pod, key in chosen if (sender := of_services[key, pod.version]) is not None}


def _make_sender(source: Source, version: int, ports: Mapping[Address, SourcePorts]) -> Sender | None:
    address = next((each for each in source.addresses if each.version == version), None)
    if address is None and source.addresses:  # the Service has only the other family
        return None
    if address is None or address not in ports:
        return Sender(
            None, source.service.key, source.request.destinations, exceptions=source.request.exceptions
        )
    udp_ports = _list_udp_ports(source.udp_ports, ports[address].kept)
    return Sender(
        address, source.service.key, source.request.destinations, udp_ports, source.request.exceptions
    )


@lru_cache(maxsize=512)
def _list_udp_ports(ports: frozenset[int], kept: tuple[range, ...]) -> tuple[tuple[range, range], ...]:
    """Return `Sender.udp_ports`.  The kernel replaces a port only within its range, so that is longer."""
    following = {each.start: each for each in kept}
    merged = _merge(range(port, port + 1) for port in sorted(ports)) if kept else ()
    return tuple(
        (own, range(own.start, following.get(own.stop, own).stop)) for own in _choose_largest(merged)
    )


@lru_cache(maxsize=512)
def list_source_ports(
    blocks: Blocks, of_services: frozenset[ServicePort], reserve: Blocks = 0
) -> SourcePorts:
    """Return the ports in `OwnPorts.for_new_flows` that no Service has."""
    closed = sorted({port.port for port in of_services})
    if blocks != REST:
        steady, for_bursts = (
            _choose_largest(_list_ranges(each, closed)) for each in (blocks & ~reserve, reserve)
        )
        return SourcePorts(steady + for_bursts, reserve=for_bursts if steady else ())
    usable = _choose_largest(_list_ranges(USABLE & ~FOR_NEWCOMERS, closed))
    kept = _choose_largest(_list_ranges(_PRIVILEGED, [0, *closed])) + usable
    return SourcePorts(usable, kept)


def _list_ranges(blocks: Blocks, closed: list[int]) -> Iterator[range]:
    """Yield the ports of the blocks, without those in the sorted list."""
    of_blocks = (range(each * PORTS_IN_BLOCK, (each + 1) * PORTS_IN_BLOCK) for each in list_blocks(blocks))
    for whole in _merge(of_blocks):
        start = whole.start
        for port in (*(each for each in closed if each in whole), whole.stop):
            if port > start:
                yield range(start, port)
            start = port + 1


def _merge(ranges: Iterable[range]) -> list[range]:
    merged: list[range] = []
    for each in ranges:
        touches = bool(merged) and merged[-1].stop == each.start
        merged.append(range(merged.pop().start, each.stop) if touches else each)
    return merged


def _choose_largest(ranges: Iterable[range]) -> tuple[range, ...]:
    return tuple(sorted(ranges, key=len, reverse=True)[:MAX_RANGES])
