"""Builds the planner's inputs from the API's JSON, as seen by node-1 in zone a."""

import json
import socket
from ipaddress import ip_address

from crier.kube.model.endpoints import SERVICE_LABEL, EndpointNodes
from crier.kube.model.pool import PoolIndex, PoolObject, read_pools
from crier.kube.model.service import Service
from speaker.features.dead_nodes.plan import Frontend, Inputs, make_plan

VIP4, VIP6 = "192.0.2.1", "2001:db8::1"
HTTP = {"name": "http", "protocol": "TCP", "port": 80}
POD_PORTS = [{**HTTP, "port": 8080}]
SILENT, HUNG = True, False


def service(name="web", vips=(VIP4,), *, labels=None, entry=None, **spec):
    document = {
        "metadata": {"name": name, "namespace": "default", "labels": labels},
        "spec": {"type": "LoadBalancer", "ports": [HTTP], **spec},
        "status": {"loadBalancer": {"ingress": [{"ip": vip, **(entry or {})} for vip in vips]}},
    }
    return Service.decode_for_speaker(json.dumps(document).encode(), frozenset(), with_ports=True)


def pod(address, node, *, zones=(), nodes=(), **conditions):
    hints = {"forZones": [{"name": each} for each in zones], "forNodes": [{"name": each} for each in nodes]}
    return {"addresses": [address], "nodeName": node, "conditions": conditions, "hints": hints}


def pods_on(*numbers):
    """Return a pod on each of these nodes.  The second one, on node-3, has the address 10.0.3.2."""
    return [pod(f"10.0.{number}.{index}", f"node-{number}") for index, number in enumerate(numbers, 1)]


def endpoint_slice(pods, name="web", ports=POD_PORTS):
    metadata = {"name": name, "namespace": "default", "labels": {SERVICE_LABEL: name}}
    return EndpointNodes.decode(
        json.dumps({"metadata": metadata, "endpoints": pods, "ports": ports}).encode()
    )


def plan(services, slices, gone=None):
    """Return the plan.  By default, node-3 is silent."""
    metadata, spec = {"name": "lan", "namespace": "x"}, {"addresses": ["192.0.2.0/24", "2001:db8::/64"]}
    pools, _ = read_pools([PoolObject.decode(json.dumps({"metadata": metadata, "spec": spec}).encode())])
    return make_plan(
        Inputs(
            node="node-1",
            zone="a",
            gone={"node-3": SILENT} if gone is None else gone,
            services={each.key: each for each in services},
            slices=slices,
            pools=PoolIndex(pools),
        )
    )


def frontend(vip=VIP4, protocol=socket.IPPROTO_TCP, port=80):
    return Frontend(ip_address(vip).packed, protocol, port)
