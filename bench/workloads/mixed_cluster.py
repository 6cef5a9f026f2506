"""The objects of a cluster that uses many features at once.  As a program, it is their API server.

The number of pools, advertisements, namespaces and Events grows with the Services.  Every third pool is dual
stack, every fourth is announced in one zone, and every fifth by BGP from three border nodes.  A tenth of the
Services has the policy Local, and one in fifty has no endpoints.  One node in a hundred is cordoned.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from ipaddress import IPv6Address
from typing import Final, NamedTuple, TypeAlias

import trio

from bench.large import objects
from bench.large.objects import SYSTEM, name_node
from crier.kube import resources
from crier.kube.model.annotations import ALLOCATED_FROM, CHOSEN_NODE_ANNOTATION, NODE_ANNOTATION
from crier.kube.resources import Resource
from lab.rest import Object
from speaker.controlplane.status.service_statuses import BGP_STATUS, L2_STATUS, new_object, status_patch

Stored: TypeAlias = tuple[Resource, str, Object]
"""An object with its kind and namespace."""

SERVICES_PER_NODE: Final = 5
SERVICES_PER_POOL: Final = 100
SERVICES_PER_NAMESPACE: Final = 25
ZONES: Final = 3
BORDER_NODES: Final = 3
PEER: Final = "router"
SUBNET6: Final = "fd00::/32"


class Pool(NamedTuple):
    number: int

    @property
    def name(self) -> str:
        return f"pool-{self.number}"

    @property
    def is_dual_stack(self) -> bool:
        return self.number % 3 == 1

    @property
    def is_routed(self) -> bool:
        return self.number % 5 == 4

    @property
    def zone(self) -> int | None:
        return self.number % ZONES if self.number % 4 == 2 else None

    def list_addresses(self, offset: int) -> list[str]:
        """Return the addresses at an offset in the pool, one of each family."""
        ipv6 = [str(IPv6Address(f"fd00:0:{self.number + 1}::") + offset)] * self.is_dual_stack
        return [f"10.{200 + self.number // 256}.{self.number % 256}.{offset}", *ipv6]


def list_objects(nodes: int, services: int) -> Iterator[Stored]:
    yield resources.NAMESPACES, "", {"metadata": {"name": SYSTEM}}
    yield resources.SERVICE_ACCOUNTS, SYSTEM, {"metadata": {"name": "crier-viewer"}}
    yield resources.PODS, SYSTEM, objects.make_pod("controller", "controller", 0, "127.0.0.1")
    for number in range(nodes):
        yield from _list_node(number)
    yield from list_configuration(services)
    for number in range(0, services, SERVICES_PER_NAMESPACE):
        yield resources.NAMESPACES, "", {"metadata": {"name": _name_namespace(number)}}
    for number in range(services):
        yield from _list_running_service(number, nodes)


def _list_node(number: int) -> Iterator[Stored]:
    name = name_node(number)
    for kind, namespace, body in objects.list_node(
        number, name, "127.0.0.1", f"{objects.SUBNET}=eth0,{SUBNET6}"
    ):
        if kind is resources.NODES:
            role = "border" if number < BORDER_NODES else "worker"
            body["metadata"]["labels"] |= {"zone": str(number % ZONES), "role": role}
            body["spec"] = {"unschedulable": number % 100 == 50}
        yield kind, namespace, body


def list_configuration(services: int) -> Iterator[Stored]:
    """Yield the pools, their advertisements and the BGP peer."""
    border = [{"matchLabels": {"role": "border"}}]
    peer = {"myASN": 64512, "peerASN": 64513, "peerAddress": "10.0.0.1", "nodeSelectors": border}
    yield resources.BGP_PEERS, SYSTEM, {"metadata": {"name": PEER}, "spec": peer}
    for pool in map(Pool, range(-(-services // SERVICES_PER_POOL))):
        ranges = zip(pool.list_addresses(1), pool.list_addresses(2 * SERVICES_PER_POOL), strict=True)
        addresses = {"addresses": [f"{first}-{last}" for first, last in ranges]}
        yield resources.IP_ADDRESS_POOLS, SYSTEM, {"metadata": {"name": pool.name}, "spec": addresses}
        spec: Object = {"ipAddressPools": [pool.name]}
        if pool.is_routed:
            spec["nodeSelectors"] = border
        elif pool.zone is not None:
            spec["nodeSelectors"] = [{"matchLabels": {"zone": str(pool.zone)}}]
        kind = resources.BGP_ADVERTISEMENTS if pool.is_routed else resources.L2_ADVERTISEMENTS
        yield kind, SYSTEM, {"metadata": {"name": pool.name}, "spec": spec}


def _name_namespace(service: int) -> str:
    return f"team-{service // SERVICES_PER_NAMESPACE}"


def make_service(number: int) -> Stored:
    """Return a Service as its user writes it."""
    pool, name = Pool(number // SERVICES_PER_POOL), f"s{number}"
    ports = [{"name": "http", "port": 80, "protocol": "TCP"}, {"name": "dns", "port": 53, "protocol": "UDP"}]
    spec = {
        "type": "LoadBalancer",
        "selector": {"app": name},
        "ports": ports[: 1 + (number % 7 == 6)],
        "ipFamilies": ["IPv4", "IPv6"][: 1 + pool.is_dual_stack],
        "ipFamilyPolicy": "RequireDualStack" if pool.is_dual_stack else "SingleStack",
        "externalTrafficPolicy": "Local" if number % 10 == 9 else "Cluster",
    }
    meta = {"name": name, "labels": {"app": name}, "annotations": {"metallb.io/address-pool": pool.name}}
    return resources.SERVICES, _name_namespace(number), {"metadata": meta, "spec": spec}


def _list_running_service(number: int, nodes: int) -> Iterator[Stored]:
    pool, (_, namespace, service) = Pool(number // SERVICES_PER_POOL), make_service(number)
    name, spec = service["metadata"]["name"], service["spec"]
    allowed = range(nodes) if pool.zone is None else range(pool.zone, nodes, ZONES)
    chosen = random.Random(number).sample(range(BORDER_NODES) if pool.is_routed else allowed, 3)
    hosts = [] if number % 50 == 48 else [*map(name_node, chosen)]
    addresses = pool.list_addresses(1 + number % SERVICES_PER_POOL)
    service["metadata"]["annotations"][ALLOCATED_FROM] = pool.name
    if hosts and not pool.is_routed:
        service["metadata"]["annotations"] |= dict.fromkeys(
            (NODE_ANNOTATION, CHOSEN_NODE_ANNOTATION), hosts[0]
        )
    spec["clusterIPs"] = ["10.96.0.2", "fd96::2"][: len(addresses)]
    service["status"] = {"loadBalancer": {"ingress": [{"ip": each} for each in addresses]}}
    yield resources.SERVICES, namespace, service
    for family, prefix in zip(spec["ipFamilies"], ("10.50.0.", "fd50::"), strict=False):
        ends = [{"addresses": [f"{prefix}{at + 1}"], "nodeName": node} for at, node in enumerate(hosts)]
        meta = {"name": f"{name}-{family.lower()}", "labels": {"kubernetes.io/service-name": name}}
        part = {"metadata": meta, "addressType": family, "endpoints": ends, "ports": spec["ports"]}
        yield resources.ENDPOINT_SLICES, namespace, part
    key = f"{namespace}/{name}"
    for node in hosts if pool.is_routed else hosts[:1]:
        if pool.is_routed:
            status = new_object(BGP_STATUS, key, node, None) | status_patch(BGP_STATUS, key, node, (PEER,))
        else:
            status = new_object(L2_STATUS, key, node, None) | status_patch(L2_STATUS, key, node, ())
        status["metadata"]["name"] = f"{name}-{node}"
        yield (BGP_STATUS if pool.is_routed else L2_STATUS).resource, SYSTEM, status
    event = {
        "metadata": {"name": name},
        "involvedObject": {"kind": "Service", "namespace": namespace, "name": name},
        "source": {"component": "metallb-controller"},
        "reason": "IPAllocated",
        "message": f"Assigned IP {addresses}",
    }
    yield resources.EVENTS, namespace, event


if __name__ == "__main__":
    trio.run(objects.serve, list_objects(int(sys.argv[1]), int(sys.argv[2])))
