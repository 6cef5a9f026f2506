"""Checks whether a Service may be announced at all, by layer 2 or BGP, and names the reason if not.

The speakers call `find_pool_or_obstacle` first for each Service.  They log the reasons, and the command
`crier why` prints them.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import ClassVar, Self, TypeAlias

from msgspec import Struct

from crier.election.cluster_state import ClusterView, Configuration, parse_status_addresses
from crier.kube.model.addresses import Address
from crier.kube.model.pool import Pool, PoolIndex
from crier.kube.model.service import Service
from crier.policy.node_addresses import NodeAddress
from crier.policy.other_hosts import AddressUser


class NamedObstacle(Enum):
    """A reason why something is not announced: MetalLB's name for the reason, and a text for people."""

    text: str

    def __new__(cls, name: str, text: str) -> Self:
        member = object.__new__(cls)
        # two reasons may share MetalLB's name; the enum would merge members with the same value
        member._value_ = f"{name}: {text}"
        member.text = text
        return member

    @property
    def reason(self) -> str:
        """MetalLB's name for the reason."""
        return str(self.value).partition(":")[0]


class NotAnnounceable(NamedObstacle):
    """Reasons why a Service can be announced neither by layer 2 nor by BGP."""

    NOT_LOAD_BALANCER = "notLoadBalancer", "its type is not LoadBalancer"
    OTHER_CLASS = "otherClass", "its loadBalancerClass is not the one we serve"
    NO_CONFIGURATION = "noConfiguration", "there has been no usable configuration yet"
    NO_ADDRESS = "noIPAllocated", "no address has been assigned"
    INVALID_ADDRESS = "invalidIP", "its status has something that is not an address"
    NOT_IN_POOL = "ipNotAllowed", "no pool has all of its addresses"


class UsedByNode(Struct, frozen=True):
    """The reason why a Service with the address of a node or another host is not announced."""

    address: Address
    user: AddressUser

    @property
    def reason(self) -> str:
        return "addressUsedByNode" if isinstance(self.user, NodeAddress) else "addressUsedByHost"

    @property
    def text(self) -> str:
        return f"{self.address} is an address of {self.user}"


class ServedByNode(Struct, frozen=True):
    """The reason why a Service needs no announcement: its pool offers a node's own address on purpose."""

    nodes: tuple[str, ...]
    """The node of each of the Service's addresses."""
    reason: ClassVar[str] = "nodeAddress"

    @property
    def text(self) -> str:
        return f"it has the own address of node {self.nodes[0]}, whose kernel replies to ARP and NDP"


class Limit(NamedObstacle):
    """Reasons why a Service is not announced although nothing is wrong with it."""

    TOO_MANY_VIPS = "notOwner", "its namespace has more addresses than the speakers can handle"


Obstacle: TypeAlias = NotAnnounceable | UsedByNode | ServedByNode | Limit
"""Any reason against announcing a Service that does not depend on the protocol."""


def find_pool_or_obstacle(
    service: Service,
    configuration: Configuration | None,
    node_addresses: Mapping[Address, AddressUser],
    lb_class: str,
) -> tuple[tuple[Address, ...], Pool] | Obstacle:
    """Return the Service's addresses and the pool that has them all, or why it cannot be announced.

    Omits a node's own address that the pool offers on purpose (`crier/policy/node_entries.py`).
    The order of the checks is MetalLB's, so that the reasons are the same.

    `node_addresses`: the addresses in pools that a node or another host has itself, each with that user.
    `lb_class`: the loadBalancerClass that this speaker serves; "" for Services without one.
    """
    if (service.load_balancer_class or "") != lb_class:
        return NotAnnounceable.OTHER_CLASS
    if not service.is_load_balancer:
        return NotAnnounceable.NOT_LOAD_BALANCER
    if configuration is None:
        return NotAnnounceable.NO_CONFIGURATION
    if not service.ingress_ips:
        return NotAnnounceable.NO_ADDRESS
    ips = parse_status_addresses(service)
    if ips is None:
        return NotAnnounceable.INVALID_ADDRESS
    pool = configuration.pools.pool_that_may_allocate_all(ips, service.allocated_from)
    if pool is None:
        return NotAnnounceable.NOT_IN_POOL
    if not node_addresses:  # saves hashing each address
        return ips, pool
    return _omit_node_addresses(ips, pool, configuration.pools, node_addresses)


def _omit_node_addresses(
    ips: tuple[Address, ...], pool: Pool, pools: PoolIndex, node_addresses: Mapping[Address, AddressUser]
) -> tuple[tuple[Address, ...], Pool] | Obstacle:
    """Return the addresses that no node or other host has itself, or why the Service is not announced."""
    serving_nodes: dict[Address, str] = {}
    for ip in ips:
        if (user := node_addresses.get(ip)) is None:
            continue
        if not (node := find_serving_node(ip, user, pools)):
            return UsedByNode(ip, user)
        serving_nodes[ip] = node
    to_announce = tuple(ip for ip in ips if ip not in serving_nodes)
    return (to_announce, pool) if to_announce else ServedByNode(tuple(serving_nodes.values()))


def find_serving_node(address: Address, user: AddressUser, pools: PoolIndex) -> str:
    """Return the node whose kubelet reports the address, if a pool names exactly that address; else ""."""
    if isinstance(user, NodeAddress) and user.is_from_kubelet and pools.lists_as_single_address(address):
        return user.node
    return ""


def pools_offer_node_addresses(view: ClusterView) -> bool:
    """Return whether an entry of a pool is exactly the own address of some node."""
    if view.configuration is None:
        return False
    pools = view.configuration.pools
    return any(find_serving_node(address, user, pools) for address, user in view.node_addresses.items())
