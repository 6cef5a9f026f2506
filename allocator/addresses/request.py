"""Parses what a Service requests from the allocator: addresses, a pool, IP families, and sharing.

The request comes from the Service's spec and from MetalLB's annotations.  `choose.py` tries to fulfil it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from itertools import islice
from typing import Final

from allocator.addresses.assignment import NO_KEY, SharingKey
from allocator.addresses.avoided import Risk
from crier.kube.model import annotations as names
from crier.kube.model.addresses import (
    Address,
    Family,
    family_of_all,
    format_quoted_list,
    parse_address,
    parse_valid_addresses,
)
from crier.kube.model.errors import MAX_SHOWN
from crier.kube.model.service import MAX_SHARED_PORTS, Service, ServicePort, intern_port
from crier.ops.text import escape_and_cut
from crier.policy.common_mistakes import explain_useless_annotations

_ONE: Final = "must be an IP address"
_ONE_OF_EACH: Final = (
    "metallb.io/loadBalancerIPs must be an IP address, or one of each family with a comma between"
)
BY_DHCP: Final = IPv4Address(0)
"""The address by which a Service requests a DHCP lease, as in kube-vip."""
MAX_LENGTH: Final = 200
"""Limit for the length of the annotation loadBalancerIPs, in characters."""
MAX_EXTERNAL: Final = 256
"""Number of entries of spec.externalIPs that are read."""


class RequestError(ValueError):
    """The Service has an invalid address request."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressRequest:
    """What one Service requests from the allocator: IP families, addresses, a pool, and sharing."""

    service: str
    """The Service, as `namespace/name`."""
    namespace: str
    labels: Mapping[str, str]
    namespace_labels: Mapping[str, str]
    """The labels of the Service's namespace."""
    family: Family
    primary: Family = Family.IPV4
    """The preferred family if a dual-stack Service can get only one address."""
    prefer_dual: bool = False
    """True for ipFamilyPolicy PreferDualStack: one address is enough if there are not two."""
    addresses: tuple[Address, ...] = ()
    """The addresses that the Service names, in its order; empty if it names none."""
    wants_dhcp: bool = False
    """True if the Service names `BY_DHCP`, so that only pools with DHCP count; `addresses` is empty then."""
    why_invalid: str = ""
    """Why the named addresses are invalid; `addresses` is empty then."""
    external: tuple[Address, ...] = ()
    """The addresses in spec.externalIPs.  Those in one of the Service's pools are a request, too."""
    pool: str = ""
    """The pool that the Service names, or ""."""
    has_used_pool: bool = False
    """True if the Service has got addresses under this name.  If no pool has it any more, it was renamed."""
    ports: frozenset[ServicePort] = frozenset()
    """The ports that must not conflict with those of other Services; empty if the Service does not share."""
    listed_ports: tuple[ServicePort, ...] = ()
    """The Service's ports, even without sharing.  They decide whether it may have a node's own address."""
    tcp_ports: tuple[int, ...] = ()
    """The Service's first TCP ports.  If one is the API server's, it may request that server's address."""
    sharing_key: SharingKey = NO_KEY
    """What another Service must have in common with this one to share an address."""
    warnings: tuple[str, ...] = ()
    """Explains annotations that are probably mistakes."""
    refused_risk: Risk = Risk.CERTAIN
    """The Service gets no address whose risk of a conflict is this or higher, unless it names the address."""

    def accepts_family(self, family: Family) -> bool:
        """Return whether the Service may have addresses of this family."""
        return family is self.family or (self.prefer_dual and family is not Family.DUAL)


def service_family(service: Service) -> Family:
    """Return the IP family of the Service's cluster addresses.  Raises ValueError if one is invalid."""
    return family_of_all([parse_address(text) for text in service.cluster_ips])


def requested_addresses(service: Service) -> tuple[Address, ...]:
    """Return the addresses that the Service names; () if it names none.

    Raises:
        RequestError: the request is invalid.  The text is MetalLB's.
    """
    annotation = service.metallb_annotation(names.LOAD_BALANCER_IPS)
    if annotation and service.load_balancer_ip:
        raise RequestError("service can not have both metallb.io/loadBalancerIPs and svc.Spec.LoadBalancerIP")
    if service.load_balancer_ip:
        try:
            return (parse_address(service.load_balancer_ip),)
        except ValueError:
            shown = escape_and_cut(service.load_balancer_ip, MAX_SHOWN)
            raise RequestError(f'invalid spec.loadBalancerIP "{shown}": {_ONE}') from None
    if not annotation:
        return ()
    invalid = f'invalid metallb.io/loadBalancerIPs: "{escape_and_cut(annotation, MAX_SHOWN)}": {_ONE_OF_EACH}'
    if len(annotation) > MAX_LENGTH:
        raise RequestError(invalid)
    try:
        addresses = tuple(parse_address(text.strip()) for text in annotation.split(","))
    except ValueError:
        raise RequestError(invalid) from None
    require_one_per_family(addresses)
    return addresses


def require_one_per_family(addresses: tuple[Address, ...]) -> None:
    """Raise RequestError if a Service names more than one address of a family."""
    if len(addresses) > 2:
        raise RequestError(f"more than two addresses {format_quoted_list(addresses)}: {_ONE_OF_EACH}")
    if len(addresses) == 2 and addresses[0].version == addresses[1].version:
        raise RequestError(f'"{addresses[0]}" "{addresses[1]}" has the same family: {_ONE_OF_EACH}')


def sharing_key(service: Service) -> SharingKey:
    """Return the key that two Services must have in common to share an address.

    With externalTrafficPolicy Local, only nodes with a selected pod respond for the address, so the selectors
    must be equal.  The rule is exactly MetalLB's, or a migration would take addresses away.  It also admits
    Services whose pods differ: those of two namespaces, and one without a selector beside one with the policy
    Cluster.  Speakers then prefer a node that has pods of all.

    The selector becomes the key's field `backend`.  It may differ if both have `crier.dev/share-local`.
    """
    selector = service.selector if service.has_local_policy else {}
    backend = ",".join(f"{name}={selector[name]}" for name in sorted(selector))
    return SharingKey(
        service.metallb_annotation(names.ALLOW_SHARED_IP), backend, any_backend=service.shares_local
    )


def ports_of(service: Service) -> frozenset[ServicePort]:
    return frozenset(intern_port(port.protocol, port.port) for port in service.ports)


def read_request(service: Service, namespace_labels: Mapping[str, str]) -> AddressRequest:
    """Read the whole request.  Raises ValueError if the Service's cluster addresses are invalid."""
    family = service_family(service)
    addresses: tuple[Address, ...] = ()
    invalid = ""
    try:
        addresses = requested_addresses(service)
    except RequestError as problem:
        invalid = str(problem)
    if (wants_dhcp := BY_DHCP in addresses) and len(addresses) > 1:
        invalid = f"{BY_DHCP} requests a DHCP lease, and a Service with a lease cannot name its IPv6 address"
    # The controller fills `service.ports` only for a Service that shares, and else `unshared_ports`.
    if len(service.ports) > MAX_SHARED_PORTS:
        invalid = f"a Service with metallb.io/allow-shared-ip can have at most {MAX_SHARED_PORTS} ports"
    pool = service.metallb_annotation(names.ADDRESS_POOL)
    return AddressRequest(
        service=service.key,
        namespace=service.namespace,
        labels=service.labels,
        namespace_labels=namespace_labels,
        family=family,
        primary=Family.IPV6 if service.ip_families[:1] == ("IPv6",) else Family.IPV4,
        prefer_dual=family is Family.DUAL and service.ip_family_policy == "PreferDualStack",
        addresses=() if wants_dhcp else addresses,
        wants_dhcp=wants_dhcp,
        why_invalid=invalid,
        external=tuple(parse_valid_addresses(islice(service.external_ips, MAX_EXTERNAL))),
        pool=pool,
        has_used_pool=pool in (service.allocated_from, service.annotations.get(names.REQUESTED_POOL)),
        ports=ports_of(service),
        listed_ports=service.ports or service.unshared_ports,
        tcp_ports=service.tcp_ports,
        sharing_key=sharing_key(service),
        warnings=explain_useless_annotations(service),
    )
