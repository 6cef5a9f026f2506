"""Chooses the node that the annotation `crier.dev/node` of each Service names.  Does no I/O.

If this node can announce the Service's VIPs, the speakers let it do so.

- A new VIP gets the node with the fewest VIPs.  `crier/election/candidates.py` decides which nodes may
  announce it.
- After a failure, the VIP is on another node.  Then the annotation follows, and the VIP stays there.

With externalTrafficPolicy Local, only nodes with an endpoint can announce a VIP, and the first endpoint
usually appears after the address.  So the controller chooses among all nodes, and the annotation follows if
the chosen node has no endpoint soon.

- It follows later while a cluster boots, because the first speaker has all VIPs until the others run.  A
  speaker that reaches only a minority of all speakers publishes that.  Then the controller waits for a
  minute.
- If a client removes the annotation, the VIP stays, because speakers remember it
  (`crier/election/annotated_nodes.py`).  The controller writes it again.  Terraform and `kubectl replace`
  remove all annotations that they do not know.
- Why the controller, and not the speakers?  Two speakers that count VIPs at the same time can both choose the
  same node, or each other's.  One writer cannot.  While the API server is away, speakers keep the last
  annotations.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from itertools import islice
from math import inf
from typing import Final

from allocator import events
from allocator.addresses.former import ANNOTATION as FORMER_ADDRESSES
from allocator.addresses.status_write import StatusWrite, addresses_in
from allocator.events import ServiceEvent
from crier.election.candidates import (
    NodeSelection,
    ServiceOptions,
    canonical_texts,
    elect,
    select_nodes,
)
from crier.election.cluster_state import Configuration, ObjectsByService
from crier.election.own_addresses import with_own_addresses
from crier.election.shared_addresses import SharedAddresses
from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.advertisement import L2Advertisement
from crier.kube.model.annotations import ALLOCATED_FROM, NODE_ANNOTATION, UNTRIED_ANNOTATION
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts, combine
from crier.kube.model.node_subnets import NodeSubnet, find_node_subnets
from crier.kube.model.pool import Pool
from crier.kube.model.scheduling import REPELLING
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState, ServiceL2Status

_USUAL_TAINTS: Final = ("node.kubernetes.io/", "node-role.kubernetes.io/")
"""Start of the taints that speakers tolerate."""
SETTLE_TIME: Final = 3.0
"""Seconds for which a VIP must be on another node before the annotation follows."""
MOVE_TIME: Final = 30.0
"""Replaces `SETTLE_TIME` if a client has changed the annotation, because the speakers need time for the
move."""
MINORITY_TIME: Final = 60.0
"""Replaces `SETTLE_TIME` if the other node reaches only a minority of the speakers.  When a whole cluster
boots, the first speaker has all VIPs until the others run."""


ABSENCE_TIME: Final = 60.0
"""Replaces `SETTLE_TIME` if an administrator keeps the speaker away from the annotated node.  If that was
only for a moment, the VIPs return."""


class NodeVips:
    """Counts the VIPs of each node.  An address that several Services share counts once."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self._shared = SharedAddresses()
        self._nodes: dict[str, str] = {}
        """The node of each Service."""

    def put(self, service: str, addresses: tuple[str, ...], node: str) -> None:
        """Replace the addresses and the node of a Service.  Without addresses, forget it."""
        touched = {*self._shared.addresses(service), *addresses}
        self._count(touched, -1)
        self._shared.put(service, addresses)
        self._nodes.pop(service, None)
        if addresses:
            self._nodes[service] = node
        self._count(touched, 1)

    def node(self, service: str) -> str:
        return self._nodes.get(service, "")

    def addresses(self, service: str) -> tuple[str, ...]:
        return self._shared.addresses(service)

    def holders(self, addresses: Iterable[str]) -> Iterator[str]:
        """Yield the Services that have one of these addresses."""
        return (service for address in addresses for service in self._shared.services(address))

    def _count(self, addresses: Iterable[str], amount: int) -> None:
        for address in addresses:
            if holders := self._shared.services(address):
                self.counts[self.node(next(iter(holders)))] += amount


@dataclass(frozen=True, slots=True)
class _Elsewhere:
    """A Service whose VIPs are on another node than its annotation names."""

    node: str
    """The node that announces the VIPs."""
    annotated: str
    """The node in the annotation."""
    since: float
    """Unix time at which the controller noticed the difference."""
    until: float
    """Unix time at which the annotation follows."""


class Placement:
    """Chooses nodes for new VIPs, and follows VIPs that have moved.

    Call `observe` after each change, `place` for each write that changes addresses, and `follow` afterwards
    and at `next_at`.
    """

    def __init__(self, options: ServiceOptions) -> None:
        self.vips = NodeVips()
        self._options = options
        self._configuration: Configuration | None = None
        self._nodes: Mapping[str, Node] = {}
        self._usable: AbstractSet[str] = frozenset()
        """The nodes that get new VIPs, if possible: they have a speaker and do not leave the cluster.

        While a speaker reaches only a minority, other speakers may be about to start.  So nodes without a
        speaker count, too.
        """
        self._minority: AbstractSet[str] = frozenset()
        """The nodes whose speakers reach only a minority of all speakers."""
        self._subnets: Mapping[str, tuple[NodeSubnet, ...]] = {}
        self._selections: dict[tuple[L2Advertisement, ...], NodeSelection] = {}
        self._statuses: ObjectsByService[ServiceL2Status] = ObjectsByService()
        self._elsewhere: dict[str, _Elsewhere] = {}
        """By Service."""
        self._timers: list[tuple[float, str]] = []
        """Heap of the times in `_elsewhere`."""
        self._due: dict[str, str] = {}
        """The Services whose annotation must change, and the node that it must name."""
        self._unplaced: set[str] = set()
        """Services that got an address from this controller, but no node, because no L2Advertisement selected
        them or no node existed."""
        self._has_new_nodes = False
        """True if `_unplaced` Services may get a node now."""

    @property
    def next_at(self) -> float:
        """Unix time at which `follow` must be called even if nothing changes."""
        return self._timers[0][0] if self._timers else inf

    # ---------------------------------------------------------------------------------------- input

    def configure(self, pools: Iterable[Pool], advertisements: Iterable[L2Advertisement]) -> None:
        self._configuration = Configuration.of(pools, advertisements)
        self._selections.clear()
        self._has_new_nodes = True

    def set_nodes(
        self,
        nodes: Mapping[str, Node],
        states: Collection[ConfigurationState],
        records: Iterable[NodeFacts] = (),
    ) -> None:
        """Replace the nodes.

        Args:
            states: ConfigurationStates, of which each running speaker has one.
            records: the facts that speakers publish about their nodes.
        """
        speakers = {state.node for state in states if state.node}
        facts = combine(records, states)
        subnets = find_node_subnets(nodes, facts)
        self._minority = {record.node for record in facts if record.in_minority} & speakers
        starting = self._minority or not speakers
        usable = {name for name, node in nodes.items() if not node.leaving and (starting or name in speakers)}
        if (nodes, usable, subnets) != (self._nodes, self._usable, self._subnets):
            self._nodes, self._usable, self._subnets = dict(nodes), usable, subnets
            self._selections.clear()
            self._has_new_nodes = True

    def read_statuses(self, changed: Iterable[str], statuses: Mapping[str, ServiceL2Status]) -> set[str]:
        """Read changed ServiceL2Statuses.  Return their Services, for which `observe` must be called."""
        return self._statuses.update(changed, statuses)

    def observe(self, keys: Iterable[str], services: Mapping[str, Service], now: float) -> None:
        """Compare the annotations of these Services with the nodes that announce them."""
        for key in keys:
            service = services.get(key)
            texts = self._read_addresses(service) if service is not None else ()
            if service is None or not texts:
                self.vips.put(key, (), "")
                self._elsewhere.pop(key, None)
                self._due.pop(key, None)
                self._unplaced.discard(key)
                continue
            before, annotated = self.vips.node(key), service.annotations.get(NODE_ANNOTATION, "")
            announced = self._announcing_node(key)
            self.vips.put(key, texts, annotated or announced)
            if announced in ("", annotated):
                self._elsewhere.pop(key, None)
                if announced:  # the VIP has returned before the annotation could follow
                    self._due.pop(key, None)
                continue
            self._unplaced.discard(key)
            known = self._elsewhere.get(key)
            if known is not None and (known.node, known.annotated) == (announced, annotated):
                if known.until <= now:  # the write did not take effect
                    self._due[key] = announced
            else:
                self._due.pop(key, None)
                is_asked_to_move = annotated in self._nodes and before == announced
                until = now + (MOVE_TIME if is_asked_to_move else SETTLE_TIME)
                if self._is_kept_free(annotated):
                    until = now + ABSENCE_TIME
                self._elsewhere[key] = _Elsewhere(announced, annotated, now, until)
                heapq.heappush(self._timers, (until, key))

    def _read_addresses(self, service: Service) -> tuple[str, ...]:
        """Return the valid addresses in the Service's status, in canonical form.

        Return () for Services of another loadBalancerClass: another load balancer announces them.
        """
        if not service.is_load_balancer or (service.load_balancer_class or "") != self._options.lb_class:
            return ()
        if self._configuration is not None:
            service = with_own_addresses(service, self._configuration.pools)
        return canonical_texts(addresses_in(service))

    def is_announced(self, service: str) -> bool:
        """Return whether a node announces the Service in layer 2."""
        return bool(self._statuses.groups.get(service))

    def is_advertised(self, service: Service, pool: str) -> bool:
        """Return whether an L2Advertisement selects the Service with an address of this pool."""
        return bool(self._find_advertisements(service, pool))

    def _announcing_node(self, service: str) -> str:
        """Return the node that announces a Service; "" if that is not clear.

        The new owner deletes the status of the old one, which may be dead.  So while there are two, the VIP
        is about to move.
        """
        nodes = {status.node or status.node_label for status in self._statuses.groups.get(service, ())}
        return next(iter(nodes)) if len(nodes) == 1 else ""

    # -------------------------------------------------------------------------------------- new VIPs

    def place(self, write: StatusWrite, service: Service) -> StatusWrite:
        """Add the node to a write that changes the addresses of a Service."""
        if not write.addresses:
            return write
        annotated = service.annotations.get(NODE_ANNOTATION, "")
        if write.addresses[0] in service.ingress_ips:
            return replace(write, node=annotated or self.vips.node(service.key))
        # Another client may have removed the address and the annotation.  The VIP still is where it was.
        present = annotated or self._announcing_node(service.key)
        node, fault = self._choose(service, write.addresses, write.pool, present)
        self.vips.put(write.service, write.addresses, node)
        if not node:
            self._unplaced.add(write.service)
        elif fault and annotated:
            event = events.node_refused(write.service, annotated, fault, node)
            return replace(write, node=node, events=(*write.events, event))
        return replace(write, node=node)

    def _choose(
        self, service: Service, addresses: tuple[str, ...], pool: str, annotated: str
    ) -> tuple[str, str]:
        """Return the node for a Service, and why it is not the one in its annotation.

        The node is "" if only BGP announces the Service.
        """
        sharers = (other for other in self.vips.holders(addresses) if other != service.key)
        if node := next(filter(None, map(self.vips.node, sharers)), ""):
            return node, ""
        ads = self._find_advertisements(service, pool)
        if not ads:
            return "", ""
        selection = self._selections.get(ads)
        if selection is None:
            selection = self._selections[ads] = self._select(ads)
        # The endpoints do not matter yet, so this asks for the nodes that may announce the Service at all.
        anywhere = replace(service, external_traffic_policy="Cluster") if service.is_local else service
        parsed = tuple(map(parse_address, addresses))
        decision = elect(anywhere, parsed, (), selection)
        if not decision.candidates:
            return "", ""
        if annotated in decision.candidates:
            return annotated, ""
        node = self._find_least_loaded(decision.candidates, selection, parsed)
        if not annotated:
            return node, ""
        exclusion = decision.why_not(annotated) if annotated in self._nodes else None
        return node, exclusion.text if exclusion else "there is no such node"

    def _find_least_loaded(
        self, candidates: Sequence[str], selection: NodeSelection, addresses: tuple[Address, ...]
    ) -> str:
        """Return the candidate of the best tier with the fewest VIPs; if possible, one that works."""
        best = next(tier for tier in selection.tiers if candidates[0] in tier)
        preferred = [name for name in candidates if name in best]
        works = self._usable - selection.subnets.find_failed(selection.subnets.locate(addresses))
        usable = [name for name in preferred if name in works] or preferred
        # Of several nodes with the same number of VIPs, `min` returns the first one in MetalLB's order.
        return min(usable, key=lambda name: self.vips.counts[name])

    def _find_advertisements(self, service: Service, pool: str) -> tuple[L2Advertisement, ...]:
        """Return the L2Advertisements that select the Service with an address of this pool."""
        configuration = self._configuration
        found = configuration.pools.pools.get(pool) if configuration is not None else None
        return configuration.advertisements(found, service) if configuration is not None and found else ()

    def _select(self, ads: tuple[L2Advertisement, ...]) -> NodeSelection:
        selection = select_nodes(ads, self._nodes, "", self._options, self._subnets)
        if selection.tiers:
            return selection
        # If all nodes are excluded, probably only the speakers run with --ignore-exclude-lb.
        return select_nodes(ads, self._nodes, "", ServiceOptions(ignore_exclude_lb=True), self._subnets)

    # ------------------------------------------------------------------------------ VIPs that have moved

    def follow(
        self, services: Mapping[str, Service], blocked: AbstractSet[str], limit: int, now: float
    ) -> Iterator[StatusWrite]:
        """Yield at most `limit` writes that change only the annotation, for no Service in `blocked`."""
        self._end_timers(now)
        if self._has_new_nodes:
            self._has_new_nodes = not self._unplaced.isdisjoint(blocked)
            self._place_late(services, blocked)
        # A node may be known later than its VIPs, for example after a restart of the controller.
        ready = (key for key, node in self._due.items() if key not in blocked and node in self._nodes)
        for key in tuple(islice(ready, max(0, limit))):
            node, service = self._due.pop(key), services.get(key)
            if service is None or not service.ingress_ips:
                continue
            if (annotated := service.annotations.get(NODE_ANNOTATION, "")) != node:
                yield StatusWrite(
                    service=key,
                    uid=service.uid,
                    resource_version=service.resource_version,
                    addresses=service.ingress_ips,
                    pool=service.annotations.get(ALLOCATED_FROM, ""),
                    former=service.annotations.get(FORMER_ADDRESSES, ""),
                    node=node,
                    untried=service.annotations.get(UNTRIED_ANNOTATION, ""),
                    events=self._explain(key, annotated, node),
                    document=service.document,
                )

    def _end_timers(self, now: float) -> None:
        """Find the VIPs that have been on another node for long enough."""
        followed: set[tuple[str, str]] = set()
        while self._timers and self._timers[0][0] <= now:
            _, key = heapq.heappop(self._timers)
            moved = self._elsewhere.get(key)
            if moved is None or moved.until > now:
                continue
            if moved.node in self._minority and now < moved.since + MINORITY_TIME:
                self._elsewhere[key] = replace(moved, until=moved.since + MINORITY_TIME)
                heapq.heappush(self._timers, (moved.since + MINORITY_TIME, key))
            else:
                self._due[key] = moved.node
                # Services that share the address must follow, too.  Without endpoints, they have no status.
                moves = {(address, moved.node) for address in self.vips.addresses(key)} - followed
                followed |= moves
                for other in self.vips.holders(address for address, _ in moves):
                    if other != key and not self._announcing_node(other):
                        self._due[other] = moved.node

    def _is_kept_free(self, name: str) -> bool:
        """Return whether a node has a taint that probably keeps the speaker away."""
        node = self._nodes.get(name)
        return node is not None and any(
            taint.effect in REPELLING and not taint.key.startswith(_USUAL_TAINTS) for taint in node.taints
        )

    def _place_late(self, services: Mapping[str, Service], blocked: AbstractSet[str]) -> None:
        """Choose nodes for Services that could not get one together with their address."""
        for key in sorted(self._unplaced - blocked):
            service = services[key]
            addresses, pool = self._read_addresses(service), service.annotations.get(ALLOCATED_FROM, "")
            node, _ = self._choose(service, addresses, pool, "")
            if node:
                self._unplaced.discard(key)
                self._due[key] = node
                self.vips.put(key, addresses, node)

    def _explain(self, service: str, before: str, node: str) -> tuple[ServiceEvent, ...]:
        if not before:
            return ()
        if before not in self._nodes:
            return (events.node_refused(service, before, "there is no such node", node),)
        return (events.node_changed(service, before, node),)
