"""Chooses the node for a new layer 2 VIP: the node of its pods, or else the node with the fewest VIPs.

`placement.py` asks when a Service gets its VIP, and before it moves one.  The choice is among the VIP's
*candidates*, the nodes that may announce it (`crier/election/candidates.py`), and only among those that
`preferredNodeSelectors` prefers most.  Endpoints exclude no node here, even with externalTrafficPolicy Local,
because the first endpoint usually appears after the address.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from crier.election.candidates import NodeSelection, ServiceOptions, decide_candidates, select_nodes
from crier.election.cluster_state import Configuration
from crier.kube.model.addresses import parse_address
from crier.kube.model.advertisement import L2Advertisement
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts, combine_node_facts
from crier.kube.model.node_subnets import NodeSubnet
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState
from crier.policy.node_subnets import find_node_subnets
from crier.policy.scheduling import REPELLING

_TOLERATED_TAINTS: Final = ("node.kubernetes.io/", "node-role.kubernetes.io/")
"""Prefixes of the taints that speakers tolerate."""


class NodeChoice(NamedTuple):
    node: str = ""
    """The chosen node; "" if there is no candidate, for example because only BGP announces the Service."""
    refusal: str = ""
    """Why the requested node was not chosen; "" if it was, or if none was requested."""


class _Preferred(NamedTuple):
    nodes: frozenset[str]
    usable: frozenset[str]
    """Those of them that have a speaker and a working interface, and are not about to leave."""


class NodeChooser:
    """Knows the nodes and the L2Advertisements, and chooses among the candidates of a VIP."""

    def __init__(self, options: ServiceOptions) -> None:
        self.configuration: Configuration | None = None
        self.nodes: Mapping[str, Node] = {}
        self.in_minority: AbstractSet[str] = frozenset()
        """The nodes whose speakers reach only a minority of all speakers, as while a cluster boots."""
        self._options = options
        self._usable: AbstractSet[str] = frozenset()
        """The nodes that have a speaker, and are not cordoned, unready or being deleted.

        While a cluster boots, nodes without a speaker count, too.  Otherwise the node whose speaker starts
        first would get all VIPs.
        """
        self._subnets: Mapping[str, tuple[NodeSubnet, ...]] = {}
        self._selections: dict[tuple[L2Advertisement, ...], NodeSelection] = {}
        """A cache of the nodes that each set of L2Advertisements selects."""

    def configure(self, pools: Iterable[Pool], advertisements: Iterable[L2Advertisement]) -> None:
        self.configuration = Configuration.of(pools, advertisements)
        self._selections.clear()

    def set_nodes(
        self,
        nodes: Mapping[str, Node],
        states: Collection[ConfigurationState],
        node_leases: Iterable[NodeFacts],
    ) -> bool:
        """Replace the nodes.  Return whether a choice may have another result now.

        Each running speaker has one of the `states`, and publishes its node's subnets in its node Lease.
        """
        with_speaker = {state.node for state in states if state.node}
        # What each speaker has published about its node.  Older speakers use their ConfigurationState for it.
        facts = combine_node_facts(node_leases, states)
        subnets = find_node_subnets(nodes, facts)
        self.in_minority = {each.node for each in facts if each.in_minority} & with_speaker
        is_booting = bool(self.in_minority) or not with_speaker
        staying = {name for name, node in nodes.items() if not node.leaving}
        usable = staying if is_booting else staying & with_speaker
        if (nodes, usable, subnets) == (self.nodes, self._usable, self._subnets):
            return False
        self.nodes, self._usable, self._subnets = dict(nodes), usable, subnets
        self._selections.clear()
        return True

    def choose(
        self,
        service: Service,
        addresses: tuple[str, ...],
        pool: str,
        *,
        requested: str,
        pod_node: str,
        vip_counts: Counter[str],
    ) -> NodeChoice:
        """Return the node for a Service with these addresses from this pool.

        The `requested` node wins if it is a candidate.  Next comes `pod_node`, the node of all its pods.
        Both may be "".  `vip_counts`: the number of VIPs on each node.
        """
        selection = self._select_nodes(service, pool)
        if selection is None:
            return NodeChoice()
        # Use the policy Cluster and no endpoints, so that no node is excluded for the lack of a pod.
        anywhere = (
            replace(service, external_traffic_policy="Cluster") if service.has_local_policy else service
        )
        decision = decide_candidates(anywhere, tuple(map(parse_address, addresses)), (), selection)
        if not decision.candidates:
            return NodeChoice()
        if requested in decision.candidates:
            return NodeChoice(requested)
        preferred = self._find_preferred(selection, addresses)
        # If none of the preferred nodes is usable at present, one of them still gets the VIP.
        allowed = preferred.usable or preferred.nodes
        options = [name for name in decision.candidates if name in allowed]
        # Of nodes with equally many VIPs, `min` takes the first candidate, by MetalLB's election hash.
        node = pod_node if pod_node in options else min(options, key=vip_counts.__getitem__)
        if not requested:
            return NodeChoice(node)
        exclusion = decision.why_not_candidate(requested) if requested in self.nodes else None
        return NodeChoice(node, exclusion.text if exclusion else "there is no such node")

    def may_move_to(self, node: str, service: Service, addresses: tuple[str, ...], pool: str) -> bool:
        """Return whether the node is a usable candidate for the Service, and no other is more preferred."""
        selection = self._select_nodes(service, pool)
        return selection is not None and node in self._find_preferred(selection, addresses).usable

    def prefers(self, node: str, other: str, service: Service, pool: str) -> bool:
        """Return whether `preferredNodeSelectors` put `node` into a better tier than `other`."""
        selection = self._select_nodes(service, pool)
        tiers = [tier for tier in selection.tiers if node in tier or other in tier] if selection else []
        return len(tiers) == 2 and node in tiers[0]

    def is_usable(self, node: str) -> bool:
        """Return whether the node gets VIPs: it has a speaker, and is not about to leave."""
        return node in self._usable

    def is_cordoned(self, node: str) -> bool:
        return node in self.nodes and self.nodes[node].cordoned

    def is_advertised(self, service: Service, pool: str) -> bool:
        """Return whether an L2Advertisement selects the Service with an address of this pool."""
        return bool(self._find_advertisements(service, pool))

    def repels_speaker(self, name: str) -> bool:
        """Return whether a node has a taint that probably keeps the speaker away."""
        taints = self.nodes[name].taints if name in self.nodes else ()
        return any(each.effect in REPELLING and not each.key.startswith(_TOLERATED_TAINTS) for each in taints)

    def _find_preferred(self, selection: NodeSelection, addresses: tuple[str, ...]) -> _Preferred:
        """Return the most preferred of the selected nodes that may announce these VIPs."""
        # For 192.0.2.10, only the nodes with an interface in 192.0.2.0/24 count, if nodes have that subnet.
        vip_subnets = selection.subnets.find_zones(map(parse_address, addresses))
        in_subnet = selection.restrict_to_subnets(vip_subnets)
        drained = selection.find_drained_nodes(addresses)  # `crier drain` has told them to give up these VIPs
        # `preferredNodeSelectors` groups the nodes into tiers, the best first.
        for tier in in_subnet.tiers:
            if nodes := tier.difference(drained):
                interface_down = selection.subnets.find_nodes_with_interface_down(vip_subnets)
                return _Preferred(nodes, usable=nodes.intersection(self._usable) - interface_down)
        return _Preferred(frozenset(), usable=frozenset())

    def _find_advertisements(self, service: Service, pool: str) -> tuple[L2Advertisement, ...]:
        if self.configuration is None or pool not in self.configuration.pools.pools:
            return ()
        return self.configuration.advertisements(self.configuration.pools.pools[pool], service)

    def _select_nodes(self, service: Service, pool: str) -> NodeSelection | None:
        """Return the nodes that the Service's L2Advertisements select; None if it has no L2Advertisement."""
        ads = self._find_advertisements(service, pool)
        if not ads:
            return None
        if ads not in self._selections:
            prefixes = self.configuration.pools.lan_prefixes if self.configuration else ()
            select = partial(select_nodes, ads, self.nodes, subnets=self._subnets, lan_prefixes=prefixes)
            selection = select(this_node="", options=self._options)
            if not selection.tiers:
                # No node is left.  If all have the label that excludes them, the speakers probably run with
                # --ignore-exclude-lb, and the flag was forgotten for the controller.
                selection = select(this_node="", options=ServiceOptions(ignore_exclude_lb=True))
            self._selections[ads] = selection
        return self._selections[ads]
