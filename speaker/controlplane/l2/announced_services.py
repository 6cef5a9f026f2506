"""Tracks which Services this node announces by ARP and NDP, and reports each change once.

It compares the plan with the VIPs that the data plane reports, and does no I/O.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import TypeAlias

from crier.election.candidates import ServiceDecision
from crier.election.reasons import Limit, UsedByNode
from speaker.controlplane.l2.plan import L2Plan
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import VipStatus

_NOT_OWNER = "notOwner", "another node owns its addresses"
_NO_INTERFACE = "noInterface", "this node has none of the interfaces that the L2Advertisements name"


@dataclass(frozen=True, slots=True)
class Announced:
    """The addresses and interfaces with which this node announces a Service."""

    addresses: tuple[str, ...]
    interfaces: tuple[str, ...]
    """The interfaces that the L2Advertisements name, and those that respond if they have patterns; empty
    means all."""
    why: str = ""
    """Why this node has begun to respond for one of the addresses."""


@dataclass(frozen=True, slots=True)
class Assigned:
    """This node now announces a Service."""

    service: str
    addresses: tuple[str, ...]
    why: str = ""


@dataclass(frozen=True, slots=True)
class Withdrawn:
    """This node no longer announces a Service."""

    service: str
    addresses: tuple[str, ...]
    reason: str
    """Why the node stopped announcing the Service: MetalLB's name for the reason."""
    text: str
    no_successor: bool = False
    """True if no other node may announce it either."""


@dataclass(frozen=True, slots=True)
class NoInterface:
    """This node owns a VIP, but has none of the interfaces that the L2Advertisements name."""

    service: str
    address: str


@dataclass(frozen=True, slots=True)
class AddressUsedByNode:
    """No speaker announces a Service, because its address already belongs to a node itself."""

    service: str
    reason: UsedByNode


@dataclass(frozen=True, slots=True)
class LeftOut:
    """No speaker announces a Service, because its namespace has too many VIPs."""

    service: str


Change: TypeAlias = Assigned | Withdrawn | NoInterface | AddressUsedByNode | LeftOut


class AnnouncedServices:
    """The Services for whose VIPs this speaker responds.  Each update returns the changes."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._without_interface: set[tuple[str, str]] = set()
        """Pairs of Service and address for which this node is the owner, but has no suitable interface."""
        self._used_by_node: Mapping[str, UsedByNode] = {}
        self._left_out: AbstractSet[str] = frozenset()
        self.services: Mapping[str, Announced] = {}
        """The Services that this node announces, by `namespace/name`."""
        self.is_current = False
        """True if the data plane has applied the newest plan.  Then `services` is complete."""
        self.interfaces: Mapping[str, tuple[str, ...]] = {}
        """The interfaces of each Service, for ServiceL2Status.  After a change, this is a new mapping."""
        self.stand_ins: Mapping[str, str] = {}
        """Those Services in `interfaces` that belong to another node, and this node.  This speaker only
        stands in for the one there."""

    def update(self, plan: L2Plan, generation: int, dataplane: DataPlaneState) -> list[Change]:
        """Return what has changed since the last call, by the plan and the VIPs that the data plane reports.

        `generation`: the generation of the desired state that was made from `plan`.  Nothing changes until
        the data plane has applied it.
        """
        has_newest_plan = dataplane.vips is not None and dataplane.vips.generation == generation
        self.is_current = has_newest_plan and dataplane.joined
        if not has_newest_plan:
            return []
        announced = _find_announced(plan, dataplane.vip_statuses)
        without_interface = _find_without_interface(dataplane.vip_statuses)
        changes: list[Change] = [
            *self._find_withdrawn(plan, announced, {key for key, _ in without_interface}),
            *self._find_assigned(announced),
            *(NoInterface(*missing) for missing in sorted(without_interface - self._without_interface)),
            *self._update_refused(plan),
        ]
        self.services = announced
        self.stand_ins = _find_stand_ins(plan, dataplane.vip_statuses, announced)
        interfaces = {key: service.interfaces for key, service in announced.items()}
        for key in self.stand_ins:
            interfaces[key] = _interfaces(plan.selections[plan.services[key].ads].interfaces, ())
        if interfaces != self.interfaces:
            self.interfaces = interfaces
        self._without_interface = without_interface
        return changes

    def _update_refused(self, plan: L2Plan) -> list[Change]:
        """Return the Services that no speaker announces, if that is new."""
        used_by_node = {
            key: planned.objection
            for key, planned in plan.services.items()
            if isinstance(planned.objection, UsedByNode)
        }
        left_out = {key for key, planned in plan.services.items() if planned.objection is Limit.TOO_MANY_VIPS}
        changes: list[Change] = [
            *(
                AddressUsedByNode(key, reason)
                for key, reason in sorted(used_by_node.items())
                if self._used_by_node.get(key) != reason
            ),
            *map(LeftOut, sorted(left_out - self._left_out)),
        ]
        self._used_by_node, self._left_out = used_by_node, left_out
        return changes

    def _find_withdrawn(
        self, plan: L2Plan, announced: Mapping[str, Announced], without_interface: Container[str]
    ) -> Iterable[Withdrawn]:
        for key, before in sorted(self.services.items()):
            now = announced.get(key)
            if now is None and key in without_interface:
                yield Withdrawn(key, before.addresses, *_NO_INTERFACE)
            elif now is None and self._is_candidate(plan, key):  # a decision would hash all nodes
                yield Withdrawn(key, before.addresses, *_NOT_OWNER, False)
            elif now is None:
                decision = plan.decisions.get(key)
                is_last = decision is not None and decision.objection is not None
                yield Withdrawn(key, before.addresses, *self._explain(decision), is_last)
            elif now.addresses != before.addresses:
                yield Withdrawn(key, before.addresses, "loadBalancerIPChanged", "its addresses changed")

    def _is_candidate(self, plan: L2Plan, key: str) -> bool:
        planned = plan.services.get(key)
        return planned is not None and any(self._node in plan.find_candidates(vip) for vip in planned.vips)

    def _explain(self, decision: ServiceDecision | None) -> tuple[str, str]:
        """Return why this node no longer announces a Service: MetalLB's name for the reason, and a text."""
        if decision is None:
            return "serviceDeleted", "it was deleted, or its loadBalancerClass changed"
        objection = decision.why_not(self._node)
        if objection is None:
            return _NOT_OWNER
        return objection.reason, objection.text

    def _find_assigned(self, announced: Mapping[str, Announced]) -> Iterable[Assigned]:
        for key, now in sorted(announced.items()):
            before = self.services.get(key)
            if before is None or before.addresses != now.addresses:
                yield Assigned(key, now.addresses, now.why)


def _find_announced(plan: L2Plan, statuses: Iterable[VipStatus]) -> dict[str, Announced]:
    """Return the Services for which this node responds on at least one interface."""
    here: dict[str, list[VipStatus]] = {}
    for status in statuses:
        if not status.missing_interfaces:
            for key in status.announces:
                here.setdefault(key, []).append(status)
    return {
        key: Announced(
            planned.addresses, _interfaces(plan.selections[planned.ads].interfaces, own), own[0].why
        )
        for key, own in here.items()
        if (planned := plan.services.get(key)) is not None and planned.objection is None
    }


def _find_without_interface(statuses: Iterable[VipStatus]) -> set[tuple[str, str]]:
    return {(key, each.address) for each in statuses if each.missing_interfaces for key in each.announces}


def _find_stand_ins(plan: L2Plan, statuses: Iterable[VipStatus], announced: Container[str]) -> dict[str, str]:
    """Return the Services for which this speaker is the stand-in, and the node of each."""
    nodes = {status.address: status.stand_in_for for status in statuses if status.stand_in_for}
    return {
        key: nodes[address]
        for key, planned in (plan.services.items() if nodes else ())
        if planned.objection is None and key not in announced
        for address in planned.addresses
        if address in nodes
    }


def _interfaces(selected: tuple[str, ...] | None, statuses: Iterable[VipStatus]) -> tuple[str, ...]:
    """Return the interfaces for ServiceL2Status.

    `selected`: names and patterns in the L2Advertisements.  `statuses`: the Service's VIPs on this node.
    """
    if not selected:
        return ()
    names = {name for name in selected if not set("*?") & set(name)}
    if len(names) < len(selected):
        names.update(name for status in statuses for name in status.interfaces)
    return tuple(sorted(names))
