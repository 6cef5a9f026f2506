"""Judges whether the nodes that may announce an address in layer 2 have an interface for it.  Does no I/O.

The planner only selects nodes.  Each speaker's `/host` document has its interfaces, and its Lease their
subnets.  A subnet is only evidence, because a router may forward the address to another LAN.  So the preview
compares the `Reach` before and after a change, and calls only a loss an outage.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import IntEnum
from functools import cache
from typing import TypeAlias

from crier.documents.speaker_documents import HostDocument
from crier.inspect.cluster import ClusterState
from crier.kube.model.addresses import Address, Network
from crier.kube.model.advertisement import L2Advertisement
from crier.ops.settings import go_regexp
from crier.ops.text import short_list
from crier.policy.node_subnets import find_node_subnets

Choices: TypeAlias = Iterable[tuple[str, tuple[L2Advertisement, ...]]]
"""The nodes that may announce a Service, each with the L2Advertisements that let it."""


class Reach(IntEnum):
    """How well the best of some nodes can respond for an address."""

    NO_INTERFACE = 0
    OTHER_SUBNET = 1
    """It has a selected interface, but only others are in the address's subnet."""
    UNKNOWN = 2
    """The L2Advertisements name interfaces, and the node's speaker has not reported its own."""
    LAN = 3


class NodeInterfaces:
    """The interfaces and subnets that the speakers report."""

    def __init__(self, cluster: ClusterState, hosts: Mapping[str, HostDocument]) -> None:
        self._usable = {node: tuple(_list_usable(host)) for node, host in hosts.items()}
        self._subnets = find_node_subnets(cluster.nodes, cluster.leases)
        networks = {each.network for subnets in self._subnets.values() for each in subnets}
        self._networks = {each for each in networks if each.num_addresses > 1}  # the rest are no subnets
        self._judge_node = cache(self._find_reach_of_node)

    def find_reach(self, choices: Choices, address: Address) -> Reach:
        lan = frozenset(each for each in self._networks if address in each)
        best = Reach.NO_INTERFACE
        for node, advertisements in choices:
            if (best := max(best, self._judge_node(node, advertisements, lan))) is Reach.LAN:
                break
        return best

    def _find_reach_of_node(
        self, node: str, advertisements: tuple[L2Advertisement, ...], lan: frozenset[Network]
    ) -> Reach:
        def is_selected(interface: str) -> bool:
            return not advertisements or any(each.selects_interface(interface) for each in advertisements)

        on_lan = [each.interface for each in self._subnets.get(node, ()) if each.network in lan]
        if any(map(is_selected, on_lan)):
            return Reach.LAN
        names_interfaces = bool(advertisements) and all(each.interfaces for each in advertisements)
        if node in self._usable and names_interfaces and not any(map(is_selected, self._usable[node])):
            return Reach.NO_INTERFACE
        if lan and node in self._subnets:
            return Reach.OTHER_SUBNET
        return Reach.UNKNOWN if names_interfaces and node not in self._usable else Reach.LAN


def explain_reach(reach: Reach, choices: Choices, address: Address) -> str:
    """Return why clients on the LAN would get no reply from these nodes."""
    advertisements = dict(choices)
    names = sorted({name for ads in advertisements.values() for each in ads for name in each.interfaces})
    interface = f"interface {', '.join(names)}" if names else "interface"
    lack = (
        f"no usable {interface}"
        if reach is Reach.NO_INTERFACE
        else f"no {interface} in the subnet of {address}"
    )
    return f"no node would answer in layer 2 ({short_list(sorted(advertisements))}: {lack})"


def _list_usable(host: HostDocument) -> Iterator[str]:
    """Yield the interfaces that are up, and that `excludel2.yaml` does not exclude."""
    excluded = []
    for pattern in host.exclude_l2:
        with suppress(ValueError):  # the speaker's document is input like any other
            excluded.append(go_regexp.compile_pattern(pattern))
    for interface in host.interfaces:
        if (
            interface.up
            and interface.name != "lo"
            and not any(matches(interface.name) for matches in excluded)
        ):
            yield interface.name
