"""Runs the controller in the test's process, with the embedded API or a real kube-apiserver."""

from __future__ import annotations

import itertools
import json
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
import trio

from allocator.controller import Controller
from allocator.events import COMPONENT
from allocator.status.writer import ConfigStatusWriter
from allocator.writes.queue import is_at_least
from crier.election.candidates import ServiceOptions
from crier.kube.access import SERVICE_HOST, SERVICE_PORT, Access
from crier.kube.client import Api
from crier.kube.events import Recorder
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.model.annotations import ALLOCATED_FROM, NODE_ANNOTATION
from crier.kube.official_client import ClientAccess, ClientPodAccess
from crier.kube.resources import (
    BFD_PROFILES,
    BGP_ADVERTISEMENTS,
    BGP_PEERS,
    COMMUNITIES,
    CONFIGURATION_STATES,
    EVENTS,
    IP_ADDRESS_POOLS,
    L2_ADVERTISEMENTS,
    LEASES,
    NAMESPACES,
    SECRETS,
    SERVICES,
    Resource,
)
from crier.kube.transport import Transport
from crier.kube.watch import Mirror, watch
from lab.api import Faults
from lab.kube import Kube
from lab.kube.install import Accounts
from tests.tools.shared_api import at_rest, delete_all
from tests.tools.virtual.api import Embedded, open_embedded
from tests.tools.waiting import until

SYSTEM = "metallb-system"
CONFIGURATION: Final = (
    IP_ADDRESS_POOLS, L2_ADVERTISEMENTS, BGP_ADVERTISEMENTS, BGP_PEERS, BFD_PROFILES, COMMUNITIES,
)  # fmt: skip


class CountingTransport(Transport):
    """Counts the requests."""

    def __init__(self, access: Access, sent: Counter[str]) -> None:
        super().__init__(access)
        self._sent = sent

    def request(self, method: str, path: str, **options: Any) -> bytes:
        _, plural, *rest = path.rpartition("/namespaces/")[2].split("/")
        self._sent[" ".join((method, plural, *rest[1:]))] += 1
        return super().request(method, path, **options)


@dataclass
class Cluster:
    """Lets a test change the cluster, and wait for changes."""

    api: Api
    """The test's own access, with all rights."""
    access: Access
    """The controller's access."""
    apis: list[Api] = field(default_factory=list)
    """Clients of the controllers that were started."""
    controllers: list[Controller] = field(default_factory=list)
    """The controllers that run."""
    requests: Counter[str] = field(default_factory=Counter)
    """Number of the controllers' requests, by verb, plural and subresource."""
    services: Mirror[dict[str, Any]] = field(default_factory=lambda: Mirror(msgspec.json.decode))
    pools: Mirror[dict[str, Any]] = field(default_factory=lambda: Mirror(msgspec.json.decode))
    states: Mirror[dict[str, Any]] = field(default_factory=lambda: Mirror(msgspec.json.decode))
    events: Mirror[dict[str, Any]] = field(default_factory=lambda: Mirror(msgspec.json.decode))
    _markers: Iterator[int] = field(default_factory=lambda: itertools.count(1000))

    async def rest(self) -> None:
        """Wait until the controller has nothing left to write.

        This creates a Service with an invalid request.  Its Event comes after all earlier writes.
        """
        marker = f"marker-{next(self._markers)}"
        await self.add_service(marker, load_balancer_ip="not an address")
        await until(lambda: any(marker in item["message"] for item in self.events.objects.values()))

    # ------------------------------------------------------------------------ doing

    async def add_service(self, name: str, *, load_balancer_ip: str = "", **spec: Any) -> None:
        body = {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {
                "name": name,
                "annotations": spec.pop("annotations", {}),
                "labels": spec.pop("labels", {}),
            },
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80, "name": "http"}], **spec},
        }
        if load_balancer_ip:
            body["spec"]["loadBalancerIP"] = load_balancer_ip  # type: ignore[index]
        await self.api.create(SERVICES, body, namespace="default")

    async def add_service_and_wait(self, name: str, **spec: Any) -> None:
        """Add a Service, and wait until it has an address."""
        await self.add_service(name, **spec)
        await until(lambda: self.ips(name))

    async def add_pool(self, name: str, *addresses: str, **spec: Any) -> None:
        """Add a pool, and wait until the controllers have it."""
        body = {
            "apiVersion": IP_ADDRESS_POOLS.api_version,
            "kind": "IPAddressPool",
            "metadata": {"name": name},
            "spec": {"addresses": addresses, **spec},
        }
        await self.api.create(IP_ADDRESS_POOLS, body, namespace=SYSTEM)
        await until(lambda: all(f"{SYSTEM}/{name}" in each.pools.objects for each in self.controllers))

    async def patch_service(self, name: str, body: Any, subresource: str = "") -> None:
        await self.api.patch(SERVICES, name, body, namespace="default", subresource=subresource)

    # ---------------------------------------------------------------------- looking

    def ips(self, name: str) -> list[str]:
        found = self.services.objects.get(f"default/{name}", {})
        ingress = found.get("status", {}).get("loadBalancer", {}).get("ingress") or []
        return [entry["ip"] for entry in ingress]

    async def patch(
        self, mirror: Mirror[Any], resource: Resource, name: str, body: Any, *, namespace: str, **options: Any
    ) -> None:
        """Patch an object, and return when `mirror` has this version or a later one.

        Waiting for the patched content could take forever, because the controller may change it at once.
        """
        answer = await self.api.patch(resource, name, body, namespace=namespace, **options)
        version = json.loads(answer)["metadata"]["resourceVersion"]

        def is_seen() -> bool:
            return is_at_least(mirror.objects[f"{namespace}/{name}"]["metadata"]["resourceVersion"], version)

        await until(is_seen)

    def pool_of(self, name: str) -> str:
        """Return the pool that the Service's annotation names."""
        metadata = self.services.objects[f"default/{name}"]["metadata"]
        return str(metadata.get("annotations", {}).get(ALLOCATED_FROM, ""))

    def node_of(self, name: str) -> str:
        """Return the node that the Service's annotation names."""
        metadata = self.services.objects[f"default/{name}"]["metadata"]
        return str(metadata.get("annotations", {}).get(NODE_ANNOTATION, ""))

    def events_with(self, reason: str) -> list[tuple[str, str, int]]:
        """Return the object, message and count of each Event with this reason."""
        return sorted(
            (item["involvedObject"]["name"], item["message"], item["count"])
            for item in self.events.objects.values()
            if item["reason"] == reason
        )

    def configuration_state(self) -> dict[str, Any]:
        found: dict[str, Any] = self.states.objects.get(f"{SYSTEM}/controller", {}).get("status", {})
        return found

    def condition(self, kind: str) -> dict[str, Any]:
        """Return a condition of the ConfigurationState; {} if there is none of that type."""
        found: list[dict[str, Any]] = self.configuration_state().get("conditions", [])
        return next((item for item in found if item["type"] == kind), {})

    def pool_counters(self, pool: str) -> dict[str, tuple[int, int]]:
        """Return the numbers of `assigned` and `available` addresses in the status, each as (IPv4, IPv6)."""
        status = self.pools.objects.get(f"{SYSTEM}/{pool}", {}).get("status") or {}
        return {
            kind: (status.get(f"{kind}IPv4", -1), status.get(f"{kind}IPv6", -1))
            for kind in ("assigned", "available")
        }

    @asynccontextmanager
    async def watched(self) -> AsyncIterator[None]:
        async with trio.open_nursery() as nursery:
            kinds: list[tuple[Resource, Mirror[dict[str, Any]]]] = [
                (SERVICES, self.services),
                (IP_ADDRESS_POOLS, self.pools),
                (CONFIGURATION_STATES, self.states),
                (EVENTS, self.events),
            ]
            for resource, mirror in kinds:
                await nursery.start(watch, self.api, resource, mirror, lambda: None)
            yield
            nursery.cancel_scope.cancel()
        self.api.close()


@dataclass(kw_only=True)
class EmbeddedCluster(Cluster):
    server: Embedded
    faults: Faults

    async def rest(self) -> None:
        await self.server.rest()


@asynccontextmanager
async def open_cluster() -> AsyncIterator[EmbeddedCluster]:
    """Start the embedded API with Crier's namespace."""
    async with open_embedded() as server:
        cluster = EmbeddedCluster(server.connect(), server.access, server=server, faults=server.faults)
        await cluster.api.create(NAMESPACES, {"metadata": {"name": SYSTEM}})
        async with cluster.watched():
            yield cluster


def as_in_a_pod(kube: Kube, account: Path) -> Access:
    """Return the access that a pod of this account has."""
    directory = kube.directory / "pod"
    directory.mkdir(exist_ok=True)
    (user,) = json.loads(account.read_text())["users"]
    (directory / "token").write_text(user["user"]["token"])
    (directory / "ca.crt").write_bytes(kube.keys.authority.read_bytes())
    place = urlsplit(kube.url)
    environ = {SERVICE_HOST: place.hostname or "", SERVICE_PORT: str(place.port)}
    return ClientAccess(ClientPodAccess(environ, directory))


def clear(kube: Kube) -> None:
    """Delete the objects of earlier tests."""
    ours = (*CONFIGURATION, CONFIGURATION_STATES, LEASES, SECRETS, EVENTS)
    delete_all(kube, *(item.path(SYSTEM) for item in ours), EVENTS.path("default"), SERVICES.path("default"))


@asynccontextmanager
async def open_real(kube: Kube, accounts: Accounts) -> AsyncIterator[Cluster]:
    """Use a running kube-apiserver.  Controllers have the rights that the manifests give them."""
    clear(kube)
    admin = from_kubeconfig(str(kube.kubeconfig))
    cluster = Cluster(Api(Transport(admin)), as_in_a_pod(kube, accounts.controller))
    async with cluster.watched():
        yield cluster
    await at_rest(cluster.apis)


@asynccontextmanager
async def open_controller(
    cluster: Cluster, *, lb_class: str = "", api: Api | None = None
) -> AsyncIterator[Controller]:
    """Run a controller with all its tasks.  At the end it is cancelled, as if it were killed."""
    api = api or Api(CountingTransport(cluster.access, cluster.requests))
    cluster.apis.append(api)
    recorder = Recorder(api, COMPONENT)
    controller = Controller(api, recorder, namespace=SYSTEM, options=ServiceOptions(lb_class))
    status_writer = ConfigStatusWriter(api, controller, recorder, namespace=SYSTEM, pod_name="controller-0")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(recorder.run)
        await nursery.start(controller.run)
        nursery.start_soon(status_writer.run)
        cluster.controllers.append(controller)
        try:
            yield controller
        finally:
            cluster.controllers.remove(controller)
        nursery.cancel_scope.cancel()
