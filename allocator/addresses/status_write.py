"""Plans the write that brings a Service's status in line with its assigned addresses.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from allocator import events
from allocator.addresses.assignment import Assignment
from allocator.events import ServiceEvent
from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.annotations import UNTRIED_ANNOTATION, list_with_old_prefix
from crier.kube.model.service import Service


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusWrite:
    """The status and annotations that a Service must get."""

    service: str
    """The Service, as `namespace/name`."""
    uid: str
    resource_version: str
    """The version of the Service that the decision is based on.  The write applies to no other version."""
    addresses: tuple[str, ...]
    pool: str
    """Value of the annotation `metallb.io/ip-allocated-from-pool`; "" removes it."""
    former: str = ""
    """Value of `crier.dev/former-addresses`, which reserves addresses of a deleted pool; "" removes it."""
    node: str = ""
    """Value of `crier.dev/node`, the node for the VIPs, which `allocator/placement/` adds; "" removes it."""
    chosen_node: str = ""
    """Value of the annotation that repeats `node` if Crier has chosen it, and not a user; "" removes it."""
    avoided_nodes: str = ""
    """Value of the annotation with the nodes on which clients got no replies after a move; "" removes it."""
    moves: str = ""
    """New value of the annotation with the history of moves; "" leaves it as it is."""
    untried: str = ""
    """Value of the annotation that lists the addresses whose ARP probe is still to come; "" removes it."""
    from_external_ips: str | None = None
    """Value of the annotation that marks addresses from spec.externalIPs; "" removes it, None leaves it."""
    requested_pool: str | None = None
    """Value of the annotation with the pool that the Service names; "" removes it, None leaves it."""
    foreign_entries: frozenset[str] = frozenset()
    """Entries of another load balancer that stay in the status: its addresses, and "" for any host name."""
    is_urgent: bool = False
    """True if the speakers need `node` now, so that the write must not wait behind a pause of repairs."""
    events: tuple[ServiceEvent, ...] = ()
    """Events to record after the write."""
    document: bytes = field(default=b"", repr=False)
    """The Service's JSON in the version `resource_version`, or b"" if it was not kept."""

    @property
    def content(self) -> tuple[object, ...]:
        """The written values.  If they must be written again, another client has undone the write."""
        return self.addresses, self.pool, self.node, self.chosen_node, self.untried, self.moves


def plan_status_write(
    service: Service,
    assignment: Assignment | None,
    *,
    requested_pool: str,
    untried: str,
    former: str,
    from_external_ips: str | None,
    events_after_write: Iterable[ServiceEvent],
) -> StatusWrite | None:
    """Return the write that the Service needs, or None if its status and annotations are correct.

    The arguments up to `from_external_ips` are values of annotations; see `StatusWrite`.
    """
    wanted = assignment.addresses if assignment is not None else ()
    pool = assignment.pool if assignment is not None else ""
    in_status = addresses_in_status(service)
    # Compare addresses, not texts: an address has several spellings, and the API adds fields.
    # A host name or an invalid text in the status makes the number of entries differ.
    has_addresses = wanted == in_status and len(in_status) == len(service.ingress_ips)
    has_pool = service.allocated_from == pool
    # If a client has removed this annotation, the controller does not write it again.
    has_untried = service.annotations.get(UNTRIED_ANNOTATION, untried) == untried
    if has_addresses and has_pool and has_untried and not service.proxied_ips:
        return None
    # Warn of the deprecated prefix metallb.universe.tf only when the addresses change, not with each write.
    old_names = () if has_addresses else list_with_old_prefix(service.annotations)
    warnings = [events.deprecated_annotation(service.key, name) for name in old_names]
    return StatusWrite(
        service=service.key,
        uid=service.uid,
        resource_version=service.resource_version,
        addresses=service.ingress_ips if has_addresses else tuple(str(address) for address in wanted),
        pool=pool,
        former=former,
        requested_pool=requested_pool,
        from_external_ips=from_external_ips,
        untried=untried,
        events=(*events_after_write, *warnings),
        document=service.document,
    )


def addresses_in_status(service: Service) -> tuple[Address, ...]:
    """Return the valid addresses in the Service's status, each once."""
    return tuple(dict.fromkeys(parse_valid_addresses(service.ingress_ips)))


def most_addresses_first(service: Service) -> tuple[int, str, str]:
    """Return a sort key: Services with more addresses in their status first, and among equals the oldest."""
    return (-sum(1 for text in service.ingress_ips if text), service.created, service.key)
