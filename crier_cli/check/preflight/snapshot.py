"""Reads all that the preflight judges.  It reads no Secret."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

from allocator.config.validation import ConfigObjects
from crier.inspect.surroundings import ObjectName, Surroundings, read_surroundings
from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import Forbidden, NotFound
from crier.kube.model.advertisement import L2AdvertisementObject
from crier.kube.model.bfdprofile import BfdProfileObject
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.community import CommunityObject
from crier.kube.model.errors import DecodeError
from crier.kube.model.namespace import Namespace
from crier.kube.model.node import Node
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import Service
from crier.kube.resources import Resource
from crier_cli.check.preflight.workloads import Metadata, Workload, decode_metadata, decode_workload

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Snapshot:
    namespace: str
    configuration: ConfigObjects
    services: Mapping[str, Service]
    namespace_labels: Mapping[str, Mapping[str, str]]
    workloads: Mapping[str, Workload]
    """By component."""
    peers_crd: Metadata | None
    """That of the CRD of BGPPeers; None if it cannot be read."""
    surroundings: Surroundings
    undecoded: Mapping[ObjectName, str]


async def read_snapshot(api: Api, namespace: str) -> Snapshot:
    """Raises ApiError, also for a missing permission: a forecast from half a cluster would be wrong."""
    undecoded: dict[ObjectName, str] = {}

    async def read(
        resource: Resource, decode: Callable[[bytes], T], where: str | None = namespace
    ) -> tuple[T, ...]:
        found: list[T] = []
        with suppress(NotFound):  # an older MetalLB lacks some CRDs
            async for page in api.list_pages(resource, namespace=where):
                for item in map(bytes, page.items):
                    try:
                        found.append(decode(item))
                    except DecodeError as problem:
                        undecoded[ObjectName.read(resource, item)] = str(problem)
        return tuple(found)

    configuration = ConfigObjects(
        pools=await read(resources.IP_ADDRESS_POOLS, PoolObject.decode),
        l2_advertisements=await read(resources.L2_ADVERTISEMENTS, L2AdvertisementObject.decode),
        bgp_advertisements=await read(resources.BGP_ADVERTISEMENTS, BgpAdvertisementObject.decode),
        peers=await read(resources.BGP_PEERS, BgpPeerObject.decode),
        profiles=await read(resources.BFD_PROFILES, BfdProfileObject.decode),
        communities=await read(resources.COMMUNITIES, CommunityObject.decode),
        nodes=await read(resources.NODES, Node.decode),
    )
    workloads = await read(resources.DEPLOYMENTS, decode_workload)
    workloads += await read(resources.DAEMON_SETS, decode_workload)
    return Snapshot(
        namespace,
        configuration,
        {each.key: each for each in await read(resources.SERVICES, Service.decode, None)},
        {each.name: each.labels for each in await read(resources.NAMESPACES, Namespace.decode)},
        {each.component: each for each in workloads if each},
        await _read_peers_crd(api),
        await read_surroundings(api, namespace),
        undecoded,
    )


async def _read_peers_crd(api: Api) -> Metadata | None:
    with suppress(NotFound, Forbidden, DecodeError):
        return decode_metadata(await api.get(resources.CUSTOM_RESOURCE_DEFINITIONS, "bgppeers.metallb.io"))
    return None
