"""Computes which nodes announce each Service now, by the rules of the running version of MetalLB.  No I/O.

`crier check --cluster` compares the result with what Crier would announce.  The rules are those of
`ShouldAnnounce` in MetalLB's speaker/layer2_controller.go and bgp_controller.go.  They are written out here,
so that a difference from Crier shows.  Only the pool lookup, the selectors and the hash order are shared.

A speaker is MetalLB's pod on a node.  An `Announcement` has a Service's addresses, the nodes that may reply
to ARP or NDP (best first), and its BGP routes.  `excluded` is True for a node with the label
`node.kubernetes.io/exclude-from-external-load-balancers`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from typing import Final, Self

from crier.election.candidate_list import Candidates, Tiers
from crier.election.cluster_state import Configuration, group_by_service
from crier.election.reasons import find_pool_or_obstacle
from crier.kube.model.addresses import Address
from crier.kube.model.advertisement import Advertisement, L2Advertisement
from crier.kube.model.bgpadvertisement import BgpAdvertisement, read_bgp_advertisements
from crier.kube.model.bgppeer import BgpPeer, read_bgp_peers
from crier.kube.model.community import read_communities
from crier.kube.model.endpoints import find_usable_endpoints
from crier.kube.model.node import Node
from crier.kube.model.service import Service
from crier_cli.check.preflight.announcements import Announcement, Route, sort_nodes
from crier_cli.check.preflight.settings import (
    find_scheduled,
    is_switched_on,
    read_flag,
    read_scheduling,
    split_settings,
)
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.workloads import NEWEST, Version

_SHARING_ANNOTATIONS: Final = frozenset({"metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"})


@dataclass(frozen=True, slots=True)
class Behavior:
    """The version and the settings of MetalLB's speakers, and the rules that follow from them."""

    version: Version = NEWEST
    bgp_type: str = "native"
    lb_class: str = ""
    ignore_exclude_lb: bool = False

    @property
    def reads_exclude_label(self) -> bool:
        return self.version >= (0, 14, 0) and not self.ignore_exclude_lb

    @property
    def counts_terminating_endpoints(self) -> bool:
        return self.version >= (0, 14, 0)

    @property
    def refuses_selected_sharing(self) -> bool:
        """True if a Service that may share its address is not announced by an L2Advertisement with
        `serviceSelectors`."""
        return self.version >= (0, 16, 2)

    def may_announce(self, node: Node) -> bool:
        """Return whether this version of MetalLB lets a node announce Services at all."""
        if node.excluded and self.reads_exclude_label:
            return False
        if node.network_unavailable and self.version >= (0, 13, 10):
            return False
        is_cordoned = any(each.key == "node.kubernetes.io/unschedulable" for each in node.taints)
        # Only version 0.14.9 excludes cordoned nodes.
        return not (is_cordoned and self.version == (0, 14, 9))

    def list_families(self, peer: BgpPeer) -> frozenset[int]:
        """Return the IP versions of a peer's routes.  With FRR since 0.15, by default that of its address."""
        if self.bgp_type == "native":
            return frozenset({4})
        return frozenset({4, 6}) if self.version < (0, 15, 0) else peer.versions


@dataclass(frozen=True, slots=True)
class MetallbSetup:
    """Where MetalLB's speakers run, and how they behave."""

    nodes: frozenset[str]
    behavior: Behavior

    @classmethod
    def read(cls, snapshot: Snapshot, default_class: str) -> Self:
        """Read the setup from the speakers' DaemonSet.  Without one, the speakers serve `default_class`."""
        nodes, speaker = snapshot.configuration.nodes, snapshot.workloads.get("speaker")
        if speaker is None:
            return cls(find_scheduled(None, nodes), Behavior(lb_class=default_class))
        settings = list(split_settings(speaker))
        behavior = Behavior(
            speaker.version or NEWEST,
            speaker.bgp_type,
            read_flag(settings, "--lb-class"),
            is_switched_on(settings, "--ignore-exclude-lb"),
        )
        # A speaker pod keeps running on a node that later gets a NoSchedule taint.  The DaemonSet's
        # scheduling rules no longer select that node, so add the nodes of the running pods.
        labels = speaker.spec.get("selector", {}).get("matchLabels", {})
        running = {
            pod.node_name
            for pod in snapshot.pods
            if pod.phase == "Running" and not pod.terminating and labels.items() <= pod.labels.items()
        }
        # None means no scheduling constraints, so these are all ready nodes.
        ready = find_scheduled(None, nodes)
        return cls(find_scheduled(read_scheduling(settings), nodes) | (ready & running), behavior)


class MetallbSpeakers:
    """Computes what MetalLB's speakers announce, from a snapshot of the cluster."""

    def __init__(self, snapshot: Snapshot, setup: MetallbSetup) -> None:
        objects, behavior = snapshot.configuration, setup.behavior
        self._behavior = behavior
        self._slices = group_by_service(snapshot.slices)
        self._configuration, _ = Configuration.read(objects.pools, objects.l2_advertisements)
        # BFD profiles ({}) and Secrets (None) do not affect who announces.  All error texts are dropped.
        self._peers, _ = read_bgp_peers(objects.peers, {}, None)
        aliases, _ = read_communities(objects.communities)
        self._bgp_advertisements, _ = read_bgp_advertisements(objects.bgp_advertisements, aliases)
        self._node_labels: Mapping[str, Mapping[str, str]] = {
            each.name: each.labels
            for each in objects.nodes
            if each.name in setup.nodes and behavior.may_announce(each)
        }
        """The labels of each node that has a speaker and may announce."""
        self._selected: dict[int, frozenset[str]] = {}
        """A cache of the nodes that each advertisement or peer selects, by its `id`."""
        self._tiers: dict[tuple[str, ...], Tiers] = {}
        self._senders: dict[tuple[str, ...], list[tuple[BgpPeer, frozenset[str]]]] = {}
        """The nodes for each set of L2Advertisements, and of BGPAdvertisements, by their names."""

    def announce(self, service: Service) -> Announcement:
        """Return the nodes that announce a Service, in layer 2 and to each BGP peer."""
        # The {} would name addresses of nodes and other hosts, which only Crier refuses to announce.
        located = find_pool_or_obstacle(service, self._configuration, {}, self._behavior.lb_class)
        if not isinstance(located, tuple):  # an obstacle, such as another class or no address
            return Announcement(service.ingress_ips)
        addresses, pool = located
        nodes = self._find_serving_nodes(service)
        bgp_advertisements = [
            each
            for each in self._bgp_advertisements
            if each.selects_pool(pool) and each.selects_service(service.labels)
        ]
        return Announcement(
            service.ingress_ips,
            self._elect(service, addresses[0], self._configuration.advertisements(pool, service), nodes),
            tuple(self._list_routes(addresses, bgp_advertisements, nodes)),
        )

    def _find_serving_nodes(self, service: Service) -> tuple[str, ...] | None:
        """Return the nodes that the endpoints allow; None for all.

        Without endpoints, allow all: otherwise neither side would announce, which would hide differences.
        """
        endpoints = list(find_usable_endpoints(self._slices.get(service.key, ())))
        if not endpoints:
            return None
        names = {
            each.node_name for each in endpoints if each.ready or self._behavior.counts_terminating_endpoints
        }
        # With the policy Cluster, one endpoint lets all nodes announce.  With Local, only its own node.
        return None if names and not service.has_local_policy else tuple(names)

    def _select_nodes(self, source: Advertisement | BgpPeer) -> frozenset[str]:
        if id(source) not in self._selected:
            self._selected[id(source)] = frozenset(
                name for name, labels in self._node_labels.items() if source.selects_node(labels)
            )
        return self._selected[id(source)]

    def _elect(
        self,
        service: Service,
        address: Address,
        ads: tuple[L2Advertisement, ...],
        only_on: tuple[str, ...] | None,
    ) -> Sequence[str]:
        """Return the nodes that may respond to ARP or NDP, by their preference and then by MetalLB's hash."""
        may_share = not _SHARING_ANNOTATIONS.isdisjoint(service.annotations)
        if may_share and self._behavior.refuses_selected_sharing and any(ad.service_selectors for ad in ads):
            return ()
        if (names := tuple(ad.name for ad in ads)) not in self._tiers:
            self._tiers[names] = self._group_by_weight(ads)
        return Candidates(self._tiers[names], str(address), "", only_on, ())

    def _group_by_weight(self, ads: tuple[L2Advertisement, ...]) -> Tiers:
        """Return the selected nodes by the sum of their `preferredNodeSelectors`, the highest first."""
        weights = Counter[str]()
        for ad in ads:
            for node in self._select_nodes(ad):
                labels = self._node_labels[node]
                weights[node] += sum(each.weight for each in ad.preferred if each.selector.matches(labels))
        groups = groupby(weights.most_common(), key=itemgetter(1))
        return tuple(frozenset(node for node, _ in group) for _, group in groups)

    def _list_routes(
        self, addresses: tuple[Address, ...], ads: list[BgpAdvertisement], only_on: tuple[str, ...] | None
    ) -> Iterator[Route]:
        if (names := tuple(ad.name for ad in ads)) not in self._senders:
            self._senders[names] = list(self._list_senders(ads))
        for peer, nodes in self._senders[names]:
            if senders := sort_nodes(nodes if only_on is None else nodes.intersection(only_on)):
                families = self._behavior.list_families(peer)
                yield from (
                    Route(str(each), peer.name, senders) for each in addresses if each.version in families
                )

    def _list_senders(self, ads: list[BgpAdvertisement]) -> Iterator[tuple[BgpPeer, frozenset[str]]]:
        """Yield each peer that gets the routes of these advertisements, with the nodes that send them."""
        for peer in self._peers:
            selected = (self._select_nodes(ad) for ad in ads if ad.selects_peer(peer.name))
            if nodes := frozenset[str]().union(*(each & self._select_nodes(peer) for each in selected)):
                yield peer, nodes
