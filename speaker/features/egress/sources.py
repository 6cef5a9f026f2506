"""Finds the Services with `crier.dev/egress`, whose pods are SNATed to the Service's VIPs.  Does no I/O.

Such a Service is called a *source* here, because it gives its pods their source address.  The input is the
`L2Plan`, the speaker's list of all Services with their addresses.

SNAT must not assign a port on which a Service of the same VIP listens, or a reply would look like a client's
packet.  The exception is a pod that sends from its own Service's UDP port, as SIP does, which may keep it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from crier.election.candidates import L2Objection
from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.annotations import EGRESS_ANNOTATION
from crier.kube.model.egress import EgressMistake, EgressRequest, read_egress
from crier.kube.model.pool import PoolIndex
from crier.kube.model.service import Service, ServicePort
from speaker.controlplane.l2.plan import L2Plan, PlannedService


class Source(NamedTuple):
    """A Service with egress SNAT."""

    service: Service
    request: EgressRequest
    """The parsed annotations: the selector of the pods, and the destinations that get SNAT."""
    addresses: tuple[Address, ...]
    """Its VIPs; empty while it has none that speakers would announce."""
    refused_pool: str = ""
    """The pool of its addresses, if `--egress-pools` does not name it.  Then `addresses` is empty."""
    udp_ports: frozenset[int] = frozenset()
    """Its UDP ports, and those of the Services with the same addresses and the same pods."""
    in_layer2: bool = True
    """False if no L2Advertisement selects it."""


class Sources(NamedTuple):
    """The Services with egress SNAT, and the ports of their addresses that SNAT must not use."""

    services: tuple[Source, ...] = ()
    """The oldest first, but those without addresses last."""
    ports: Mapping[Address, frozenset[ServicePort]] = {}
    """For each address from which pods may have flows, the ports of all Services that have it."""
    own_udp_ports: Mapping[Address, frozenset[int]] = {}
    """The UDP ports among them whose Services ask for egress."""
    with_mistakes: frozenset[Address] = frozenset()
    """The addresses of the Services whose annotations are wrong.  A typing error must end no open flow."""

    def list_labels(self) -> set[str]:
        """Return the keys of the pod labels that the selectors use."""
        return {key for each in self.services for key in each.request.selector}


def find_sources(plan: L2Plan, pools: PoolIndex, allowed_pools: AbstractSet[str]) -> Sources:
    """Read all Services of a plan.  `allowed_pools`: the names in `--egress-pools`; empty for all."""
    found, with_mistakes = [], set[Address]()
    for planned in plan.services.values():
        if EGRESS_ANNOTATION in planned.service.annotations:
            addresses, refused_pool = _find_addresses(planned, pools, allowed_pools)
            try:
                if request := read_egress(planned.service):
                    in_layer2 = planned.objection is not L2Objection.NO_ADVERTISEMENT
                    found.append(
                        Source(planned.service, request, addresses, refused_pool, in_layer2=in_layer2)
                    )
            except EgressMistake:  # the controller reports it
                with_mistakes.update(addresses)
    found.sort(key=lambda each: (not each.addresses, each.service.created, each.service.key))
    services = _add_udp_ports(found)
    # The keys are all VIPs from which pods may have flows, also those of Services with wrong annotations.
    own_udp_ports = dict.fromkeys(with_mistakes, frozenset[int]())
    for source in services:
        for address in source.addresses:
            own_udp_ports[address] = own_udp_ports.get(address, frozenset()) | source.udp_ports
    return Sources(services, _list_ports(plan, own_udp_ports), own_udp_ports, frozenset(with_mistakes))


def _find_addresses(
    planned: PlannedService, pools: PoolIndex, allowed_pools: AbstractSet[str]
) -> tuple[tuple[Address, ...], str]:
    """Return `Source.addresses` and `Source.refused_pool`."""
    # An *objection* is the reason why no node announces the Service.  An `L2Objection` (no advertisement,
    # endpoint or node) leaves the addresses Crier's.  With any other, they may belong to another host.
    is_ours = planned.objection is None or isinstance(planned.objection, L2Objection)
    addresses = tuple(map(parse_address, planned.addresses)) if is_ours else ()
    for pool in filter(None, map(pools.pool_containing, addresses)):
        if allowed_pools and pool.name not in allowed_pools:
            return (), pool.name
    return addresses, ""


def _add_udp_ports(sources: Sequence[Source]) -> tuple[Source, ...]:
    """Fill in `udp_ports` across Services with the same VIPs and pods: often one is TCP and one UDP."""
    groups = [
        (each.addresses, each.service.namespace, frozenset(each.request.selector.items())) for each in sources
    ]
    ports: dict[object, frozenset[int]] = defaultdict(frozenset)
    for group, source in zip(groups, sources, strict=True):
        ports[group] |= {each.port for each in source.service.ports if each.protocol == "UDP"}
    return tuple(each._replace(udp_ports=ports[group]) for group, each in zip(groups, sources, strict=True))


def _list_ports(plan: L2Plan, addresses: Collection[Address]) -> dict[Address, frozenset[ServicePort]]:
    """Return for each of these VIPs the ports of all Services that have it, with or without egress."""
    by_text = {str(address): address for address in addresses}
    ports = dict.fromkeys(addresses, frozenset[ServicePort]())
    for planned in plan.services.values() if by_text else ():
        for text in planned.addresses:
            if text in by_text:
                ports[by_text[text]] |= frozenset(planned.service.ports)
    return ports
