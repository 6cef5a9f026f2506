"""Finds the Services whose pods send from their addresses."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import NamedTuple

from crier.election.candidates import L2Objection
from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.annotations import EGRESS_ANNOTATION
from crier.kube.model.egress import EgressMistake, EgressRequest, read_egress
from crier.kube.model.pool import PoolIndex
from crier.kube.model.service import Service, ServicePort
from speaker.controlplane.l2.plan import L2Plan, PlannedService


class Source(NamedTuple):
    """A Service that asks for egress."""

    service: Service
    request: EgressRequest
    addresses: tuple[Address, ...]
    """Empty while it has none that speakers would announce."""
    refused_pool: str = ""
    """The pool of its addresses, if `--egress-pools` does not name it.  Then `addresses` is empty."""


class Sources(NamedTuple):
    services: tuple[Source, ...] = ()
    """The oldest first."""
    ports: Mapping[Address, frozenset[ServicePort]] = {}
    """For each of their addresses, the ports of all Services that have it."""
    own_udp_ports: Mapping[Address, frozenset[int]] = {}
    """The UDP ports among them whose Services ask for egress."""

    def list_labels(self) -> set[str]:
        return {key for each in self.services for key in each.request.selector}


def find_sources(plan: L2Plan, pools: PoolIndex, allowed_pools: AbstractSet[str]) -> Sources:
    """`allowed_pools`: the names in `--egress-pools`; none allows all."""
    found = sorted(
        _read_services(plan, pools, allowed_pools), key=lambda each: (each.service.created, each.service.key)
    )
    own_udp_ports: dict[Address, frozenset[int]] = {}
    for source in found:
        udp = {port.port for port in source.service.ports if port.protocol == "UDP"}
        for address in source.addresses:
            own_udp_ports[address] = own_udp_ports.get(address, frozenset()) | udp
    by_text = {str(address): address for address in own_udp_ports}
    ports = dict.fromkeys(own_udp_ports, frozenset[ServicePort]())
    for planned in plan.services.values() if by_text else ():
        for text in planned.addresses:
            if text in by_text:
                ports[by_text[text]] |= frozenset(planned.service.ports)
    return Sources(tuple(found), ports, own_udp_ports)


def _read_services(plan: L2Plan, pools: PoolIndex, allowed_pools: AbstractSet[str]) -> Iterator[Source]:
    for planned in plan.services.values():
        if EGRESS_ANNOTATION in planned.service.annotations:
            with suppress(EgressMistake):  # the controller reports it
                if request := read_egress(planned.service):
                    yield _make_source(planned, request, pools, allowed_pools)


def _make_source(
    planned: PlannedService, request: EgressRequest, pools: PoolIndex, allowed_pools: AbstractSet[str]
) -> Source:
    # Any other objection means that the addresses may belong to somebody else.
    is_ours = planned.objection is None or isinstance(planned.objection, L2Objection)
    addresses = tuple(map(parse_address, planned.addresses)) if is_ours else ()
    for pool in filter(None, map(pools.containing, addresses)):
        if allowed_pools and pool.name not in allowed_pools:
            return Source(planned.service, request, (), pool.name)
    return Source(planned.service, request, addresses)
