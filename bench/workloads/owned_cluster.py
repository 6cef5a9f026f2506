"""The objects of a settled cluster whose only speaker owns all VIPs.  As a program, it is their API server.

Of its ten pools, three are dual stack, two are announced by BGP, and two only in one zone.  A tenth of the
Services has the policy Local, a seventh also UDP, and a twentieth shares the address of another Service.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from ipaddress import ip_network
from typing import Final, TypeAlias

import trio

from bench.large import objects
from bench.large.objects import SYSTEM, address_node, name_node
from crier.kube import resources
from crier.kube.model.annotations import ALLOCATED_FROM, NODE_ANNOTATION
from crier.kube.resources import Resource
from lab.rest import Object
from speaker.controlplane.status.service_statuses import (
    BGP_STATUS,
    L2_STATUS,
    PodReference,
    new_object,
    status_patch,
)

Stored: TypeAlias = tuple[Resource, str, Object]
"""An object with its kind and namespace."""

OWNER: Final = name_node(0)
POD: Final = PodReference(f"speaker-{OWNER}", uid=f"speaker-{OWNER}")
PEER: Final = "router"
POOLS: Final = 10
DUAL_STACK: Final = (1, 4, 7)
ROUTED: Final = (4, 8)
IN_ONE_ZONE: Final = (0, 6)
NAMESPACES: Final = 7


def list_networks(pool: int) -> list[str]:
    return [f"10.{200 + pool}.0.0/16", f"fd00:0:{pool + 1}::/112"][: 1 + (pool in DUAL_STACK)]


def name_namespace(service: int) -> str:
    return f"team-{service % NAMESPACES}"


def make_object(name: str, spec: Object) -> Object:
    return {"metadata": {"name": name}, "spec": spec}


def make_peer(name: str, address: str) -> Object:
    return make_object(name, {"myASN": 64512, "peerASN": 64513, "peerAddress": address})


def make_node(number: int) -> Object:
    status = {"addresses": [{"type": "InternalIP", "address": address_node(number)}]}
    return {"metadata": {"name": name_node(number), "labels": {"zone": str(number % 3)}}, "status": status}


def make_service(number: int, pool: int) -> Object:
    """Return a Service as its user writes it."""
    ports = [{"name": "web", "port": 1000 + number % 20, "protocol": "TCP"}]
    ports += [ports[0] | {"name": "quic", "protocol": "UDP"}] * (number % 7 == 3)
    annotations = {"metallb.io/address-pool": f"pool-{pool}"}
    if number % 20 in (0, 1):
        annotations["metallb.io/allow-shared-ip"] = f"pair-{number // 20}"
    spec = {
        "type": "LoadBalancer",
        "ports": ports,
        "ipFamilies": ["IPv4", "IPv6"][: len(list_networks(pool))],
        "ipFamilyPolicy": "RequireDualStack" if pool in DUAL_STACK else "SingleStack",
        "externalTrafficPolicy": "Local" if number % 10 == 9 else "Cluster",
    }
    return {"metadata": {"name": f"s{number}", "annotations": annotations}, "spec": spec}


def list_endpoints(nodes: Sequence[str]) -> list[Object]:
    return [{"addresses": [f"10.50.0.{at}"], "nodeName": node} for at, node in enumerate(nodes, 1)]


def make_slice(number: int, nodes: Sequence[str]) -> Object:
    meta = {"name": f"s{number}", "labels": {"kubernetes.io/service-name": f"s{number}"}}
    return {"metadata": meta, "addressType": "IPv4", "endpoints": list_endpoints(nodes)}


def find_pool(service: int) -> int:
    return service // 10 % POOLS


def _list_running_service(number: int, nodes: int) -> Iterator[Stored]:
    pool, namespace = find_pool(number), name_namespace(number)
    service, offset = make_service(number, pool), 1 + number - (number % 20 == 1)
    ingress = [{"ip": str(ip_network(each)[offset])} for each in list_networks(pool)]
    service["metadata"]["annotations"][ALLOCATED_FROM] = f"pool-{pool}"
    if pool not in ROUTED:
        service["metadata"]["annotations"][NODE_ANNOTATION] = OWNER
    service["spec"]["clusterIPs"] = ["10.96.0.2", "fd96::2"][: len(ingress)]
    yield resources.SERVICES, namespace, service | {"status": {"loadBalancer": {"ingress": ingress}}}
    yield resources.ENDPOINT_SLICES, namespace, make_slice(number, [OWNER, name_node(number % nodes)])
    key = f"{namespace}/s{number}"
    if pool in ROUTED:
        status = new_object(BGP_STATUS, key, OWNER, POD) | status_patch(BGP_STATUS, key, OWNER, (PEER,))
    else:
        status = new_object(L2_STATUS, key, OWNER, POD) | status_patch(L2_STATUS, key, OWNER, ())
    status["metadata"]["name"] = f"s{number}"
    yield (BGP_STATUS if pool in ROUTED else L2_STATUS).resource, SYSTEM, status


def list_objects(nodes: int, services: int) -> Iterator[Stored]:
    for namespace in (SYSTEM, *map(name_namespace, range(NAMESPACES))):
        yield resources.NAMESPACES, "", {"metadata": {"name": namespace}}
    yield resources.PODS, SYSTEM, objects.make_pod(POD.name, "speaker", 0, address_node(0))
    yield resources.PODS, SYSTEM, objects.make_pod("controller", "controller", 0, "127.0.0.1")
    yield from ((resources.NODES, "", make_node(number)) for number in range(nodes))
    yield resources.BGP_PEERS, SYSTEM, make_peer(PEER, "10.0.0.1")
    for pool in range(POOLS):
        name = f"pool-{pool}"
        yield resources.IP_ADDRESS_POOLS, SYSTEM, make_object(name, {"addresses": list_networks(pool)})
        selectors = [{"matchLabels": {"zone": "0"}}] * (pool in IN_ONE_ZONE)
        kind = resources.BGP_ADVERTISEMENTS if pool in ROUTED else resources.L2_ADVERTISEMENTS
        yield kind, SYSTEM, make_object(name, {"ipAddressPools": [name], "nodeSelectors": selectors})
    for number in range(services):
        yield from _list_running_service(number, nodes)


if __name__ == "__main__":
    trio.run(objects.serve, list_objects(int(sys.argv[1]), int(sys.argv[2])))
