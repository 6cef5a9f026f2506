"""Finds the addresses in a Service's status that Crier's controller gave it.

Other load balancers write there, too, for example host names or the addresses of all nodes.  Crier must
neither announce those nor choose a node for them.
"""

from __future__ import annotations

from dataclasses import replace

from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.pool import PoolIndex
from crier.kube.model.service import Service


def find_status_addresses_in_pools(service: Service, pools: PoolIndex) -> tuple[str, ...]:
    """Return the addresses in the Service's status that lie in a pool, each once."""
    own: dict[Address, str] = {}
    for text in service.ingress_ips:
        try:
            address = parse_address(text)
        except ValueError:
            continue  # a host name
        if pools.pool_containing(address) is not None:
            own.setdefault(address, text)
    return tuple(own.values())


def without_foreign_addresses(service: Service, pools: PoolIndex) -> Service:
    """Return the Service with only its addresses in pools; unchanged if no pool contains any of them."""
    own = find_status_addresses_in_pools(service, pools)
    return replace(service, ingress_ips=own) if own and own != service.ingress_ips else service
