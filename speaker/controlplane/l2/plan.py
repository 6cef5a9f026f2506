"""Plans all VIPs of the cluster: which nodes may respond for each, and on which interfaces.

The result goes to the data plane, which elects each VIP's owner among its *candidates*.  For example, an
L2Advertisement selects node-1 to node-4: that is a *selection*.  The VIP 192.0.2.200 lies in a subnet that
only node-1 and node-2 have, its *zone*.  So these two are its candidates, and form a *group* that all VIPs
with the same L2Advertisements and zones share.

A cluster may have 10,000 Services.  So `L2Planner` reads only those again that have changed, and a change of
a node mostly changes only the groups, not the VIPs.  With *MetalLB's election*, as during a migration, only a
hash orders the candidates: the node that the controller has chosen (`placed_on`) and the subnets are ignored.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import NamedTuple

import msgspec

from crier.election.annotated_nodes import AnnotatedNodes
from crier.election.candidate_list import Candidates
from crier.election.candidates import (
    L2Objection,
    NodeSelection,
    ServiceDecision,
    ServiceOptions,
    decide_candidates,
    find_nodes_allowed_by_endpoints,
    find_usable_endpoint_nodes,
    format_unique_addresses,
    reduce_to_node_rules,
    select_nodes,
)
from crier.election.cluster_state import ClusterView, Configuration, parse_status_addresses
from crier.election.moves import find_cordoned_nodes, find_ready_nodes, list_avoided
from crier.election.node_order import sort_by_metallb_hash
from crier.election.owner import find_only_node
from crier.election.reasons import Limit, NotAnnounceable, Obstacle, find_pool_or_obstacle
from crier.election.sessions import find_sessions
from crier.election.subnets import Zones
from crier.kube.model.addresses import Address
from crier.kube.model.advertisement import L2Advertisement
from crier.kube.model.endpoints import EndpointSlice, has_usable_endpoint
from crier.kube.model.node import Node
from crier.kube.model.node_subnets import NodeSubnet
from crier.kube.model.service import Service
from crier.ops.containment import Failures
from crier.ops.dicts import CopyOnWriteDict, find_changed_keys, set_or_remove
from crier.policy.other_hosts import AddressUser
from speaker.controlplane.l2.vip_room import MessageBudget
from speaker.controlplane.l2.vip_table import VipTable
from speaker.ipc.candidates import add_candidates, list_vips
from speaker.ipc.messages import GroupedVip, GroupedVips, NodeGroup, Vip
from speaker.ipc.sorted_vips import find_entries


class PlannedService(msgspec.Struct, frozen=True, gc=False):
    """A Service, and its part of the plan that does not depend on the state of single nodes."""

    service: Service
    slices: tuple[EndpointSlice, ...]
    placed_on: str
    """The node on which the controller has placed the Service; "" if it does not matter."""
    addresses: tuple[str, ...]
    """The Service's addresses in canonical form, in the order of its status."""
    objection: Obstacle | L2Objection | None = None
    """The reason why no node can announce the Service."""
    ips: tuple[Address, ...] = ()
    """The same as `addresses`.  This field and those below are only set without an objection."""
    selection_index: int = 0
    """Index in `L2Plan.selections` of the nodes that its L2Advertisements select."""
    vips: tuple[GroupedVip, ...] = ()


class ServiceChange(NamedTuple):
    """One Service in two plans.  None means that a plan lacks the Service."""

    key: str
    before: PlannedService | None
    after: PlannedService | None


class L2Plan(msgspec.Struct, frozen=True, eq=False):
    """The VIPs for the data plane, and the decisions behind them."""

    grouped: GroupedVips = msgspec.field(default_factory=GroupedVips)
    services: CopyOnWriteDict[str, PlannedService] = msgspec.field(default_factory=CopyOnWriteDict)
    """The Services, by `namespace/name`.  Omits Services of another loadBalancerClass.  It is the same
    object as in the plan before if only nodes have changed."""
    selections: tuple[NodeSelection, ...] = ()
    """For each set of L2Advertisements, the nodes that it selects.  Sets with equal rules share one."""
    cordoned: frozenset[str] = frozenset()
    """The nodes that `--balance` avoids because they may go soon; none without planned moves."""

    def list_changes(self, earlier: L2Plan) -> list[ServiceChange]:
        """Return the Services that differ from an earlier plan."""
        keys = sorted(find_changed_keys(earlier.services, self.services))
        return [ServiceChange(key, earlier.services.get(key), self.services.get(key)) for key in keys]

    @property
    def vips(self) -> tuple[Vip, ...]:
        """The VIPs as the data plane gets to see them.  In a large cluster, this takes seconds."""
        return list_vips(self.grouped)

    def find_candidates(self, vip: GroupedVip) -> Candidates:
        placed_on = vip.placed_on if vip.placed_on in self.grouped.nodes else ""
        return Candidates(
            self.grouped.groups[vip.group].tiers, vip.hashed, placed_on, vip.only_on, vip.not_on
        )

    def find_vips(self, address: str) -> Iterator[Vip]:
        """Yield the VIP with its sorted candidates, once for each set of candidates among its Services."""
        for vip in find_entries(self.grouped.vips, address):
            order = sort_by_metallb_hash(vip.hashed, self.grouped.nodes)
            if (with_candidates := add_candidates(vip, self.grouped, order)) is not None:
                yield with_candidates

    @property
    def decisions(self) -> Mapping[str, ServiceDecision]:
        """The decision for each Service in `services`.  It is made when it is read."""
        return _Decisions(self)


class _Decisions(Mapping[str, ServiceDecision]):
    def __init__(self, plan: L2Plan) -> None:
        self._plan = plan

    def __getitem__(self, key: str) -> ServiceDecision:
        planned = self._plan.services[key]
        if planned.objection is not None:
            return ServiceDecision(key, planned.addresses, objection=planned.objection)
        selection = self._plan.selections[planned.selection_index]
        return decide_candidates(planned.service, planned.ips, planned.slices, selection, planned.placed_on)

    def __iter__(self) -> Iterator[str]:
        return iter(self._plan.services)

    def __len__(self) -> int:
        return len(self._plan.services)


def plan(view: ClusterView, node: str, options: ServiceOptions) -> L2Plan:
    """Return the plan for `node`.  The plans of two nodes differ only in the interfaces."""
    return L2Planner(node, options).plan(view)


class L2Planner:
    """Plans the VIPs for each new `ClusterView`."""

    def __init__(self, node: str, options: ServiceOptions, failures: Failures | None = None) -> None:
        self._boundary = (failures or Failures()).add_boundary("layer 2 planning", "the last plan stays")
        self._node = node
        self._options = options
        self._configuration: Configuration | None = None
        self._node_addresses: Mapping[Address, AddressUser] = {}
        self._nodes: Mapping[str, Node] = {}
        self._subnets: Mapping[str, tuple[NodeSubnet, ...]] = {}
        self._ads: dict[tuple[L2Advertisement, ...], int] = {}
        """The node rules of the L2Advertisements that select a Service, and their index in `_selections`."""
        self._selections: list[NodeSelection] = []
        self._groups: dict[tuple[int, Zones], int] = {}
        """For each index in `_selections` and the zones of the addresses, the index of the `NodeGroup`."""
        self._annotated_nodes = AnnotatedNodes()
        """Reads each Service's `placed_on` from its annotation."""
        self._metallb_election = False
        self._vips = VipTable()
        self._message_budget = MessageBudget()
        """Finds the Services that exceed one message to the data plane, in the largest namespaces."""
        self._left_out: frozenset[str] = frozenset()
        """Services that the plan leaves out, because their VIPs do not fit into that message."""
        self._plan = L2Plan()
        self._planned_view_number: int | None = None
        """`ClusterView.number` of the view that was planned last; None if there is none."""

    def plan(self, view: ClusterView) -> L2Plan:
        """Return the plan for this state of the cluster; the same object as before if nothing has changed."""
        last_planned = self._plan.services  # a new configuration discards the plan
        changed = self._take_changed_services(view)
        updates: dict[str, PlannedService | None] = {}  # None removes a Service
        nodes_before = self._nodes.keys()
        has_new_nodes = self._update_nodes(view, updates)
        # Plan some unchanged Services again, too: those that were left out may fit now, and others name a
        # node that was added or removed.
        to_replan = self._left_out | self._find_services_naming(nodes_before ^ self._nodes.keys())
        to_replan |= self._boundary.take_failed()
        for key in changed | to_replan:
            service, previous = view.services.get(key), updates.get(key) or self._plan.services.get(key)
            if service is None:
                if previous is not None:
                    updates[key] = None
                continue
            slices = view.slices.get(key, ())
            placed_on = "" if self._metallb_election else self._annotated_nodes.node_of(key)
            is_current = previous is not None and _is_up_to_date(previous, service, slices, placed_on)
            if not is_current or key in to_replan:
                planned = previous
                with self._boundary.contain(key):
                    planned = self._plan_service(service, slices, placed_on)
                if planned is None and key in self._boundary.failed and (last := last_planned.get(key)):
                    with self._boundary.contain(key):
                        planned = self._plan_service(last.service, last.slices, last.placed_on)
                if planned is not previous:
                    updates[key] = planned
        if updates or has_new_nodes:
            self._plan = self._make_plan(updates)
        return self._plan

    def _take_changed_services(self, view: ClusterView) -> AbstractSet[str]:
        """Return the Services that may differ from the last plan; all of them with a new configuration."""
        changed = view.changed_services(self._planned_view_number)
        self._planned_view_number = view.number
        has_new_election = view.metallb_election != self._metallb_election
        if has_new_election:  # MetalLB's election moves VIPs, so their nodes at the start no longer count
            self._annotated_nodes = AnnotatedNodes()
        if changed is None or has_new_election:  # None: this is the first view, or one was skipped
            changed = view.services.keys() | self._plan.services.keys()
        sharing_their_addresses = self._annotated_nodes.update(changed, view.services, view.announcing)
        self._metallb_election = view.metallb_election
        if self._update_configuration(view):
            return view.services.keys() | self._plan.services.keys()
        return changed | sharing_their_addresses

    def _find_services_naming(self, nodes: AbstractSet[str]) -> set[str]:
        """Return the Services that are placed on one of these nodes, or need their endpoints there."""
        if not nodes:
            return set()
        return {
            key
            for key, planned in self._plan.services.items()
            if planned.placed_on in nodes
            or not nodes.isdisjoint(find_nodes_allowed_by_endpoints(planned.service, planned.slices) or ())
        }

    def _leave_out_excess(self, updates: dict[str, PlannedService | None]) -> None:
        """Plan no VIPs for the Services whose VIPs do not fit into the message to the data plane."""
        for key, planned in updates.items():
            self._message_budget.put(
                key, planned.vips if planned else (), planned.service.created if planned else ""
            )
        self._left_out = frozenset(self._message_budget.find_excess())
        for key in self._left_out:
            planned = updates.get(key) or self._plan.services[key]
            updates[key] = PlannedService(
                planned.service, planned.slices, planned.placed_on, planned.addresses, Limit.TOO_MANY_VIPS
            )
            self._message_budget.put(key, ())

    def _make_plan(self, updates: dict[str, PlannedService | None]) -> L2Plan:
        """Return the plan after changes of some Services.  None removes a Service."""
        self._leave_out_excess(updates)
        services = self._plan.services.copy()
        for key, planned in updates.items():
            before = services.get(key)
            self._vips.replace(key, before.vips if before else (), planned.vips if planned else ())
            set_or_remove(services, key, planned)
        self._vips.merge_changes(lambda key: services[key].service.created)
        selected = (self._selections[ads].restrict_to_subnets(zones) for ads, zones in self._groups)
        grouped = GroupedVips(frozenset(self._nodes), tuple(map(_make_group, selected)), self._vips.vips)
        return L2Plan(
            grouped,
            services if updates else self._plan.services,
            tuple(self._selections),
            cordoned=find_cordoned_nodes(self._nodes) if self._options.planned_moves else frozenset(),
        )

    def _update_configuration(self, view: ClusterView) -> bool:
        """Forget all Services, and return True, if the configuration or the nodes' addresses changed."""
        if view.configuration is self._configuration and view.node_addresses == self._node_addresses:
            return False
        self._configuration, self._node_addresses = view.configuration, view.node_addresses
        self._ads.clear()
        self._selections.clear()
        self._groups.clear()
        self._plan, self._vips, self._message_budget = L2Plan(), VipTable(), MessageBudget()
        return True

    def _update_nodes(self, view: ClusterView, updates: dict[str, PlannedService | None]) -> bool:
        """Select the nodes for each set of L2Advertisements again if a node or its subnets changed.

        Returns whether something changed.  If the zones have changed, or the VIPs that `crier drain` removes
        from a node, adds the affected Services to `updates`.
        """
        subnets = {} if view.metallb_election else view.subnets
        if view.nodes == self._nodes and subnets == self._subnets:
            return False
        self._nodes, self._subnets = view.nodes, subnets
        before, self._selections = self._selections, [self._select_nodes(ads) for ads in self._ads]
        if any(
            old.draining != new.draining or not old.subnets.has_same_zones_as(new.subnets)
            for old, new in zip(before, self._selections, strict=True)
        ):
            self._groups.clear()
            for key, previous in self._plan.services.items():
                if previous.objection is None and (planned := self._assign_groups(previous)) != previous:
                    updates[key] = planned
        return True

    def _select_nodes(self, ads: tuple[L2Advertisement, ...]) -> NodeSelection:
        prefixes = self._configuration.pools.lan_prefixes if self._configuration else ()
        return select_nodes(ads, self._nodes, self._node, self._options, self._subnets, prefixes)

    def _plan_service(
        self, service: Service, slices: tuple[EndpointSlice, ...], placed_on: str
    ) -> PlannedService | None:
        """Plan the VIPs of a Service.  Return None if it has another loadBalancerClass.

        The order of the checks is MetalLB's, so that the first objection is the one that MetalLB logs.
        """
        located = find_pool_or_obstacle(
            service, self._configuration, self._node_addresses, self._options.lb_class
        )
        if located is NotAnnounceable.OTHER_CLASS:
            return None
        if not isinstance(located, tuple):  # an obstacle instead of the addresses and their pool
            texts = format_unique_addresses(parse_status_addresses(service) or ())
            return PlannedService(service, slices, placed_on, texts, objection=located)
        assert self._configuration is not None
        ips, pool = located
        if not has_usable_endpoint(slices):
            objection = L2Objection.NO_ENDPOINT
        elif ads := self._configuration.advertisements(pool, service):
            return self._plan_vips(
                service, slices, placed_on, tuple(dict.fromkeys(ips)), reduce_to_node_rules(ads)
            )
        else:
            objection = L2Objection.NO_ADVERTISEMENT
        # The Service gets no VIPs, but connection persistence and egress SNAT still use its addresses.  `ips`
        # omits a node's own address, which they must leave alone.
        return PlannedService(service, slices, placed_on, format_unique_addresses(ips), objection)

    def _plan_vips(
        self,
        service: Service,
        slices: tuple[EndpointSlice, ...],
        placed_on: str,
        ips: tuple[Address, ...],
        ads: tuple[L2Advertisement, ...],
    ) -> PlannedService:
        """Plan a Service that can be announced.  `ads`: the L2Advertisements that select it."""
        if ads not in self._ads:
            self._ads[ads] = len(self._selections)
            self._selections.append(self._select_nodes(ads))
        texts, untried = format_unique_addresses(ips), format_unique_addresses(service.untried_addresses)
        # Users can write any node name into annotations and EndpointSlices.  Ignore the names that belong to
        # no existing node.
        allowed = find_nodes_allowed_by_endpoints(service, slices)  # None unless the policy is Local
        only_on = None if allowed is None else tuple(sorted(self._nodes.keys() & allowed))
        pod_nodes = find_ready_nodes(slices) or find_usable_endpoint_nodes(slices)
        vips = tuple(
            GroupedVip(
                address=text,
                services=(service.key,),
                group=0,  # `_assign_groups` sets it
                hashed=texts[0],  # so all VIPs of a Service get the same node
                placed_on=placed_on if placed_on in self._nodes else "",
                only_on=only_on,
                untried=text in untried,  # the controller still replaces it if another host has it
                only_pod_node=find_only_node(pod_nodes),
                doubts=tuple(list_avoided([service], now=0)),  # the data plane drops those that expire
                has_client_sessions=bool(find_sessions(service)),
            )
            for text in texts
        )
        planned = PlannedService(
            service, slices, placed_on, texts, ips=ips, selection_index=self._ads[ads], vips=vips
        )
        return self._assign_groups(planned)

    def _assign_groups(self, planned: PlannedService) -> PlannedService:
        """Set each VIP's group, and `not_on`: the nodes from which `crier drain` has removed the Service."""
        selection = self._selections[planned.selection_index]
        zones = selection.subnets.find_zones(planned.ips)
        group = self._groups.setdefault((planned.selection_index, zones), len(self._groups))
        not_on = selection.find_drained_nodes(planned.addresses)
        vips = [
            msgspec.structs.replace(
                vip, group=group, not_on=not_on, in_subnet=zone in selection.subnets.certain_zones
            )
            for vip, zone in zip(planned.vips, zones, strict=True)
        ]
        return msgspec.structs.replace(planned, vips=tuple(vips))


def _make_group(selection: NodeSelection) -> NodeGroup:
    fallback = _make_group(selection.fallback) if selection.fallback else None
    return NodeGroup(selection.tiers, selection.interfaces, selection.network_id, selection.lan, fallback)


def _is_up_to_date(
    planned: PlannedService, service: Service, slices: tuple[EndpointSlice, ...], placed_on: str
) -> bool:
    """Return True if this part of the plan is about this Service with these EndpointSlices and this node."""
    # Tuples compare identical items without looking into them, and most objects have not changed.
    return (planned.placed_on, planned.service, planned.slices) == (placed_on, service, slices)
