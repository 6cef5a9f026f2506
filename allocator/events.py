"""Builds the Kubernetes Events that the controller records about Services, one function for each kind.

Where MetalLB has the same Event, reason and text are MetalLB's, because people and programs search for them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from crier.election.move_causes import MoveCause
from crier.kube.model.addresses import Address, format_quoted_list
from crier.kube.model.annotations import IGNORE_ADVICE, NODE_ANNOTATION
from crier.kube.model.move_history import PastMove
from crier.ops.remedies import Remedy
from crier.ops.text import escape_and_cut

NO_POOL: Final = "create an IPAddressPool, or correct the one with a mistake (docs/guides/address-pools.md)"
"""The remedy if there is no pool that can be used."""
COMPONENT: Final = "metallb-controller"
"""Source of the controller's Events.  It is MetalLB's name, because people select Events by it."""


@dataclass(frozen=True, slots=True)
class ServiceEvent:
    """An Event about a Service that has yet to be recorded in the API."""

    service: str
    """The Service, as `namespace/name`."""
    type: Literal["Normal", "Warning"]
    reason: str
    message: str
    why: str = ""
    """Why the Service gets no address; "" for other events."""
    remedy: Remedy = Remedy()
    """What the user can do about `why`."""
    summary: str = ""
    """The short form of the message that the command `crier` shows; "" if there is none."""
    removed_by: str = ""
    """The client that removes the Service's annotations; "" for other events."""
    cause: str = ""
    """The `MoveCause` of a move; "" for other events."""


def assigned(service: str, addresses: Sequence[Address]) -> ServiceEvent:
    return ServiceEvent(service, "Normal", "IPAllocated", f"Assigned IP {format_quoted_list(addresses)}")


def assigned_additional(service: str, address: Address) -> ServiceEvent:
    return ServiceEvent(service, "Normal", "IPAllocated", f'Assigned additional IP "{address}"')


def additional_failed(service: str, reason: str) -> ServiceEvent:
    message = f"cannot assign additional IP in PreferDualStack: {reason}"
    return ServiceEvent(service, "Normal", "AdditionalAssignFailed", message)


def taken_replaced(service: str, address: Address, host: str, addresses: Sequence[Address]) -> ServiceEvent:
    """Return the Event for a new address that is replaced, because `host` has replied to its ARP probe."""
    message = f'{host} has "{address}", so the Service gets {format_quoted_list(addresses)}'
    return ServiceEvent(service, "Normal", "AddressTaken", message)


def taken_kept(service: str, address: Address, host: str, why: str) -> ServiceEvent:
    """Return the Event for a Service that gets an address although `host` has replied to its ARP probe."""
    message = f'{host} has "{address}", but the Service gets it: {why}'
    return ServiceEvent(service, "Warning", "TakenAddressAssigned", message)


def suspect_replaced(service: str, address: Address, what: str, addresses: Sequence[Address]) -> ServiceEvent:
    """Return the Event for a new address that is replaced, for example because it is a broadcast address."""
    message = f'"{address}" is {what}, so the Service gets {format_quoted_list(addresses)}'
    return ServiceEvent(service, "Normal", "SuspectAddressReplaced", message)


def suspect_kept(service: str, address: Address, what: str, why: str) -> ServiceEvent:
    """Return the Event for a risky address that a Service gets.  `what`: e.g. "the cluster IP of ns/web"."""
    message = f'"{address}" is {what}, but the Service gets it: {why}'
    return ServiceEvent(service, "Warning", "SuspectAddressAssigned", message)


def assignment_cleared(service: str, reason: str) -> ServiceEvent:
    """Return the Event for a Service that may not keep its addresses."""
    message = (
        f'current IP for "{service}" not allowed by config, will attempt for new IP assignment: {reason}'
    )
    return ServiceEvent(service, "Normal", "ClearAssignment", message)


def allocation_failed(service: str, reason: str, remedy: Remedy = Remedy(NO_POOL)) -> ServiceEvent:
    message = f'Failed to allocate IP for "{service}": {reason}'
    return ServiceEvent(service, "Warning", "AllocationFailed", message, reason, remedy)


def lease_awaited(service: str, pool: str, problem: str) -> ServiceEvent:
    """Return the Event for a Service that waits for a DHCP lease.  `problem`: "" while all goes well."""
    if not problem:
        return ServiceEvent(service, "Normal", "LeaseRequested", f"requesting a DHCP lease for pool {pool}")
    remedy = Remedy("check the DHCP server, the switch and the pool's limits (docs/guides/dynamic-pools.md)")
    return allocation_failed(service, f"no DHCP lease in pool {pool}: {problem}", remedy)


def lease_not_renewed(service: str, problem: str) -> ServiceEvent:
    message = f"its DHCP lease is not renewed, but it keeps the address: {problem}"
    return ServiceEvent(service, "Warning", "LeaseNotRenewed", message)


def write_refused(service: str, reason: str, *, has_address: bool) -> ServiceEvent:
    """Return the event for a Service that the API server does not let the controller change.

    For example, its annotations are so long that the controller's own do not fit.
    """
    why = f"the API server refuses to store it: {escape_and_cut(reason, 500)}"
    if not has_address:
        remedy = "remove what the API server objects to, for example long annotations or an admission policy"
        return allocation_failed(service, why, Remedy(remedy))
    return ServiceEvent(service, "Warning", "ChangeRefused", f"cannot change this Service: {why}")


def invalid_request(service: str, reason: str) -> ServiceEvent:
    message = f"invalid requested loadbalancer IPs: {reason}"
    return ServiceEvent(service, "Warning", "LoadBalancerFailed", message)


def not_enough_cluster_ips(service: str, cluster_ips: Sequence[str]) -> ServiceEvent:
    message = f"Service requires dual stack but not enough clusterips [{' '.join(cluster_ips)}]"
    return ServiceEvent(service, "Warning", "not enough clusterips", message)


def unknown_pool(service: str, pool: str, kept: str) -> ServiceEvent:
    message = (
        f'there is no pool "{escape_and_cut(pool, 100)}"; the Service keeps its address from pool "{kept}"'
    )
    return ServiceEvent(service, "Warning", "UnknownPool", message)


def no_ingress_family(service: str, ingress: Sequence[str], reason: str) -> ServiceEvent:
    message = escape_and_cut(f"Failed to retrieve LBIPs IPFamily for {format_quoted_list(ingress)}: {reason}")
    return ServiceEvent(service, "Warning", "nolbIPsIPFamily", message)


def no_service_family(service: str, cluster_ips: Sequence[str], reason: str) -> ServiceEvent:
    first = cluster_ips[0] if cluster_ips else ""
    message = (
        f"Failed to retrieve ClusterIPs IPFamily for {format_quoted_list(cluster_ips)} {first}: {reason}"
    )
    return ServiceEvent(service, "Warning", "noclusterIPsIPFamily", message)


def deprecated_annotation(service: str, key: str) -> ServiceEvent:
    message = f"Service uses deprecated annotation {key}"
    return ServiceEvent(service, "Warning", "deprecatedAnnotation", message)


def unknown_annotation(service: str, explanation: str) -> ServiceEvent:
    return ServiceEvent(service, "Warning", "UnknownAnnotation", explanation)


def status_overwritten(service: str, times: int, writer: str, pause: float) -> ServiceEvent:
    """Return the Event for a Service whose writes pause, because the client `writer` keeps undoing them."""
    summary = f"{writer} undid {times} writes of this Service's status"
    message = (
        f"{summary}.  The next write waits {pause:.0f} s.  Only one controller may manage a Service: give it "
        "a loadBalancerClass, or stop the other controller"
    )
    return ServiceEvent(service, "Warning", "StatusOverwritten", message, summary=summary)


def annotations_removed(service: str, times: int, managers: Sequence[str], pause: float) -> ServiceEvent:
    """Return the Event for paused repairs.  The API records no removals, so the main manager is suspected."""
    client = f'probably "{escape_and_cut(managers[0], 100)}"' if managers else "which the API does not name"
    summary = f"Another client, {client}, undid {times} writes of this Service's annotations"
    message = f"{summary}.  The next repair waits {pause:.0f} s.  To end this, {IGNORE_ADVICE}"
    return ServiceEvent(service, "Warning", "StatusOverwritten", message, summary=summary, removed_by=client)


def status_shared(service: str, writer: str, addresses: Sequence[str]) -> ServiceEvent:
    """Return the Event for a Service whose status now has the addresses of two load balancers."""
    summary = f"{writer} replaced the addresses in this Service's status"
    message = (
        f"{summary}.  The status now has those of both, and {format_quoted_list(addresses)} continues to "
        "work.  Only one load balancer should manage a Service: give it a loadBalancerClass, or stop the "
        "other one"
    )
    return ServiceEvent(service, "Warning", "StatusShared", message, summary=summary)


def node_changed(service: str, before: str, after: str, move: PastMove | None) -> ServiceEvent:
    """Return the Event for the annotation `crier.dev/node` that follows a VIP, usually after a failover."""
    message = f'its addresses are on node "{after}" now, not on "{before}"'
    if move is None:  # the speakers have not obeyed the annotation
        return ServiceEvent(service, "Normal", "NodeChanged", message)
    return ServiceEvent(service, "Normal", "NodeChanged", f"{message}: {move.why}", cause=move.cause)


def moved(service: str, before: str, after: str, cause: MoveCause) -> ServiceEvent:
    """Return the Event for VIPs that the controller moves away from a node that works."""
    moving = f'its addresses move from "{before}" to "{after}"'
    if cause is MoveCause.CORDON:
        message = f"{moving}, because its node is cordoned or shuts down"
    else:
        message = f"{moving}, because its pods on that node are terminating, and a ready one runs elsewhere"
    return ServiceEvent(service, "Normal", "NodeChanged", message, cause=cause.value)


def move_undone(service: str, failed: str, former: str, avoidance: float) -> ServiceEvent:
    """Return the Event for VIPs that return to their former node.  `avoidance` is in seconds."""
    message = (
        f'clients that got replies through node "{former}" get none through "{failed}", so its addresses '
        f"move back, and avoid that node for {avoidance / 60:.0f} minutes.  Check the node's firewall, its "
        "route back to the clients, and the filters of its switch port"
    )
    return ServiceEvent(service, "Warning", "MoveUndone", message, cause=MoveCause.UNDONE.value)


def node_refused(service: str, wanted: str, reason: str, node: str) -> ServiceEvent:
    """Return the Event for the annotation `crier.dev/node` that named an impossible node."""
    message = (
        f'annotation {NODE_ANNOTATION} named "{escape_and_cut(wanted, 100)}": {reason}; it now names "{node}"'
    )
    return ServiceEvent(service, "Warning", "NodeRefused", message)


class ReportedEvents:
    """Remembers the Events that were last recorded for each Service, so that none is recorded twice."""

    def __init__(self) -> None:
        self._current: dict[str, frozenset[ServiceEvent]] = {}
        """The events that apply to each Service."""

    @property
    def warnings(self) -> list[ServiceEvent]:
        """The warnings that still apply."""
        return [
            event
            for _, events in sorted(self._current.items())
            for event in sorted(events, key=str)
            if event.type == "Warning"
        ]

    def replace_and_list_new(self, service: str, events: Collection[ServiceEvent]) -> list[ServiceEvent]:
        """Replace the events that apply to a Service.  Return the new ones."""
        before = self._current.pop(service, frozenset())
        if events:
            self._current[service] = frozenset(events)
        return [event for event in events if event not in before]
