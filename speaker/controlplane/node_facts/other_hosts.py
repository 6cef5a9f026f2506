"""Chooses the gateways and API servers that this speaker publishes in its node's Lease.  Does no I/O.

The controller gives none of these addresses to a Service.  The list also has addresses outside all pools.
Otherwise a waiting Service could get one at the moment when a new pool is created.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from urllib.parse import urlsplit

from crier.kube.model.addresses import Address, parse_address, parse_valid_addresses
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.pool import PoolIndex
from speaker.ipc.messages import NodeAddresses

API_REPORTERS: Final = 5
"""Number of speakers that publish the endpoints of the API.  These change with each restart of an API server,
and every speaker reads every change of a Lease."""


def list_gateways(node: NodeAddresses, pools: PoolIndex) -> list[Address]:
    """Return the gateways of default routes, and the other ones that lie in a pool.

    Some network plugins add a route for each node, so the whole list would change often.
    """
    in_pools = (each for each in map(parse_address, node.gateways) if pools.pool_containing(each) is not None)
    return list(dict.fromkeys((*map(parse_address, node.default_gateways), *in_pools)))


def parse_api_server_url(url: str) -> set[tuple[Address, int]]:
    """Return the address and the port in the URL of the API server; nothing if it has a host name."""
    try:
        parts = urlsplit(url)
        return {(parse_address(parts.hostname or ""), parts.port or (80 if parts.scheme == "http" else 443))}
    except ValueError:
        return set()


def list_api_server_endpoints(slices: Iterable[EndpointSlice]) -> set[tuple[Address, int]]:
    """Return the addresses and ports of the Service `default/kubernetes`."""
    return {
        (address, port.port)
        for group in slices
        for endpoint in group.endpoints
        for address in parse_valid_addresses(endpoint.addresses)
        for port in group.ports
    }


def should_publish_api_endpoints(node: str, speakers: Iterable[str]) -> bool:
    """Return whether a node is one of the `API_REPORTERS`.  `speakers`: the nodes that have a Lease.

    They are the first nodes by name.
    """
    return sum(other < node for other in speakers) < API_REPORTERS
