"""Runs a control plane with an embedded API server and a simulated data plane."""

from __future__ import annotations

import contextlib
import json
import socket
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import pytest
import trio
from msgspec.structs import replace

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import AlreadyExists, NotFound
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.resources import Resource
from crier.kube.transport import Transport
from lab.kube import Kube
from speaker import settings as speaker_settings
from speaker.controlplane.controlplane import ControlPlane
from speaker.ipc import messages
from speaker.ipc.candidates import list_vips
from speaker.ipc.connection import DataPlaneConnection, DataPlaneGone
from speaker.ipc.messages import (
    AbsentNodes,
    ConnectionRules,
    ControlPlaneMessage,
    DataPlaneEvent,
    DataPlaneMessage,
    DesiredState,
    DesiredStateChanges,
    Hello,
    KubeProxyState,
    Members,
    MemberStatus,
    PublishBid,
    PublishProfile,
    Seeds,
    SignsOfLife,
    Successors,
    VipStatuses,
)
from speaker.ipc.sorted_vips import replace_entries
from speaker.settings import Settings
from tests.speaker.controlplane.dataplane_states import vip_status
from tests.tools.places import free_port
from tests.tools.shared_api import at_rest, delete_all
from tests.tools.virtual import SEEDS
from tests.tools.virtual.api import Embedded, open_embedded
from tests.tools.waiting import eventually, until

SPACE: Final = "metallb-system"
NODES: Final = ("iris1", "iris2")
MADE: Final = (
    resources.IP_ADDRESS_POOLS, resources.L2_ADVERTISEMENTS, resources.CONFIGURATION_STATES,
    resources.SERVICE_L2_STATUSES, resources.PODS, resources.EVENTS, resources.LEASES,
)  # fmt: skip
"""Kinds of objects in Crier's namespace that tests or control planes create."""


def settings(node: str = "iris1", *flags: str, port: int | None = None) -> Settings:
    return speaker_settings.parse(
        [f"--health-probe-port={port or free_port()}", f"--port={free_port()}", *flags],
        {
            "METALLB_NODE_NAME": node,
            "METALLB_POD_NAME": f"speaker-{node}",
            "METALLB_NAMESPACE": SPACE,
            "METALLB_ML_BIND_ADDR": f"192.0.2.{node[-1]}",
            "METALLB_ML_LABELS": "app=metallb,component=speaker",
            "CRIER_STATE_DIR": "/nonexistent",  # the default is a directory of this machine
        },
    )


class Cluster:
    """Changes the API's objects for a test."""

    def __init__(self, server: Embedded) -> None:
        self.server = server
        self.faults = server.faults
        self.api = self.connect()

    def connect(self, node: str = "") -> Api:
        return self.server.connect()

    async def rest(self) -> None:
        """Wait until no object changes any more, and the control planes know all changes."""
        await self.server.rest()

    async def make(self, kind: Resource, name: str, namespace: str | None = None, **body: Any) -> None:
        metadata = {"name": name, **body.pop("metadata", {})}
        status = body.pop("status", None)
        made = {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata, **body}
        await self.api.create(kind, made, namespace=namespace)
        if status is not None:
            await self.set_status(kind, name, namespace, status)

    async def set_status(self, kind: Resource, name: str, namespace: str | None, status: Any) -> None:
        await self.api.patch(kind, name, {"status": status}, namespace=namespace, subresource="status")

    async def list_objects(self, kind: Resource, namespace: str | None = None) -> list[dict[str, Any]]:
        pages = self.api.list_pages(kind, namespace=namespace)
        return [json.loads(bytes(item)) async for page in pages for item in page.items]

    async def get_object(
        self, kind: Resource, name: str, namespace: str | None = None
    ) -> dict[str, Any] | None:
        try:
            return dict(json.loads(await self.api.get(kind, name, namespace=namespace)))
        except NotFound:
            return None

    async def create_defaults(self) -> None:
        """Create two nodes with a speaker each, one pool and one L2Advertisement."""
        with contextlib.suppress(AlreadyExists):
            await self.make(resources.NAMESPACES, SPACE)
        for number, name in enumerate(NODES, 1):
            await self.make(resources.NODES, name, metadata={"labels": {"kubernetes.io/hostname": name}})
            await self.make(
                resources.PODS,
                f"speaker-{name}",
                SPACE,
                metadata={"labels": {"app": "metallb", "component": "speaker"}},
                spec={
                    "nodeName": name,
                    "serviceAccountName": "speaker",
                    "containers": [{"name": "speaker", "image": "x"}],
                },
                status={"podIP": f"192.0.2.{number}", "phase": "Running"},
            )
        await self.make_pool("default", "10.20.30.0/24")
        await self.make(resources.L2_ADVERTISEMENTS, "all", SPACE, spec={})

    async def make_pool(self, name: str, *addresses: str) -> None:
        await self.make(resources.IP_ADDRESS_POOLS, name, SPACE, spec={"addresses": addresses})

    async def make_service(self, name: str, *ips: str, ready: bool = True, **spec: Any) -> None:
        await self.make(
            resources.ENDPOINT_SLICES,
            f"{name}-1",
            "default",
            metadata={"labels": {"kubernetes.io/service-name": name}},
            addressType="IPv4",
            endpoints=[
                {"addresses": ["10.1.0.1"], "nodeName": "iris1", "conditions": {"ready": ready}},
            ],
            ports=[],
        )
        await self.make(
            resources.SERVICES,
            name,
            "default",
            spec={"type": "LoadBalancer", "ports": [{"port": 80}], **spec},
        )
        await self.assign(name, *ips)

    async def assign(self, name: str, *ips: str) -> None:
        """Give a Service its addresses, as the controller does."""
        status = {"loadBalancer": {"ingress": [{"ip": ip} for ip in ips]}}
        await self.set_status(resources.SERVICES, name, "default", status)

    async def events(self) -> list[tuple[str, str, str, int]]:
        """Return Service, reason, message and count of all Events, the oldest first."""
        found = await self.list_objects(resources.EVENTS, "default")
        return [
            (each["involvedObject"]["name"], each["reason"], each["message"], each["count"])
            for each in found
            if "count" in each  # a real API server writes Events of its own, which have none
        ]


class FakeDataPlane:
    """Simulates the data plane at the other end of the socket."""

    def __init__(self, stream: trio.SocketStream, node: str) -> None:
        self.node = node
        self.received: list[ControlPlaneMessage] = []
        self.reachable: set[str] = set(NODES)
        self._stream = stream
        self._received = DesiredState(0, ())

    @property
    def desired_states(self) -> list[DesiredState]:
        return [each for each in self.received if isinstance(each, DesiredState)]

    @property
    def desired_state(self) -> DesiredState:
        """The newest desired state that the control plane has sent."""
        return self.desired_states[-1]

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(vip.address for vip in self.desired_state.vips) if self.desired_states else ()

    @property
    def seeds(self) -> tuple[str, ...]:
        return next((each.addresses for each in reversed(self.received) if isinstance(each, Seeds)), ())

    async def send(self, message: DataPlaneMessage) -> None:
        await self._stream.send_all(messages.encode(message))

    async def confirm_state(self, *, missing: Iterable[str] = ()) -> None:
        """Report that the newest desired state has been applied."""
        names = sorted(NODES)
        members = tuple(
            MemberStatus(name, "192.0.2.9", 7946, "alive", name in self.reachable) for name in names
        )
        await self.send(Members(members, joined=True))
        states = []
        for vip in self.desired_state.vips:
            owner = next((name for name in vip.candidates if name in self.reachable), None)
            ours, lost = owner == self.node, vip.address in missing
            status = vip_status(vip.address, owner, requests_received=5, responses_sent=4, gratuitous_sent=3)
            status = replace(status, answering=ours and not lost, missing_interfaces=ours and lost)
            states.append(replace(status, announces=vip.services if ours else ()))
        await self.send(VipStatuses(self.desired_state.generation, tuple(states)))

    async def report_event(self, what: str, subject: str, why: str = "", mac: str = "") -> None:
        await self.send(DataPlaneEvent(0.0, what, subject, why, mac))

    def end(self) -> None:
        """Close the socket, as at the end of the process."""
        self._stream.socket.shutdown(socket.SHUT_RDWR)

    def _apply(self, changes: DesiredStateChanges) -> DesiredState:
        grouped = self._received.grouped
        vips = replace_entries(grouped.vips, changes.vips, changes.addresses)
        return replace(self._received, generation=changes.generation, grouped=replace(grouped, vips=vips))

    async def read(self) -> None:
        buffer = bytearray()
        while True:
            data = await self._stream.receive_some(1 << 16)
            if not data:
                return
            buffer += data
            while len(buffer) >= messages.HEADER:
                size = messages.frame_length(bytes(buffer[: messages.HEADER]))
                if len(buffer) < messages.HEADER + size:
                    break
                message = messages.decode(bytes(buffer[messages.HEADER : messages.HEADER + size]))
                if isinstance(message, DesiredStateChanges):
                    message = self._apply(message)
                assert isinstance(
                    message,
                    DesiredState
                    | Seeds
                    | AbsentNodes
                    | SignsOfLife
                    | KubeProxyState
                    | Successors
                    | PublishBid
                    | PublishProfile
                    | ConnectionRules,
                )
                if isinstance(message, DesiredState):
                    self._received = message
                    message = DesiredState(
                        message.generation,
                        list_vips(message.grouped),
                        message.bfd,
                        message.leaving,
                        claimed=message.claimed,
                    )
                self.received.append(message)
                del buffer[: messages.HEADER + size]


async def connect(port: int) -> trio.SocketStream:
    """Connect to a port of a control plane, as soon as it is open."""
    async for attempt in eventually(OSError):
        with attempt:
            stream = await trio.open_tcp_stream("127.0.0.1", port)
    return stream


class Speaker:
    """A running control plane and its simulated data plane."""

    def __init__(self, dataplane: FakeDataPlane, program: ControlPlane, port: int) -> None:
        self.dataplane = dataplane
        self.program = program
        self.port = port
        self.gone = trio.Event()
        """Set after the control plane has noticed that the data plane has ended."""

    @property
    def config_is_stale(self) -> bool:
        return b"\nmetallb_k8s_client_config_stale_bool 1\n" in self.program.metrics.registry.render()

    def find_feature(self, kind: type[Any]) -> Any:
        """Return the loaded feature of this class; None if it is not loaded."""
        return next((each for each in self.program.features if isinstance(each, kind)), None)

    async def fetch(self, path: str) -> tuple[int, bytes]:
        """Return the HTTP status and the body.  Wait until the port is open."""
        stream = await connect(self.port)
        async with stream:
            await stream.send_all(
                f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode()
            )
            answer = b"".join([chunk async for chunk in stream])
        head, _, body = answer.partition(b"\r\n\r\n")
        return int(head.split()[1]), body

    async def until_ready(self) -> None:
        await until(lambda: self.fetch("/readyz"), lambda answer: answer[0] == 200)

    async def wait_for_vips(self, *addresses: str) -> None:
        """Wait until the desired state has exactly these addresses, then apply it."""
        await until(lambda: self.dataplane.addresses == addresses)
        await self.dataplane.confirm_state()


@asynccontextmanager
async def running(
    cluster: Cluster, *flags: str, node: str = "iris1", generation: int = 0, membership: bool = True
) -> AsyncIterator[Speaker]:
    """Run a control plane until the end of the block."""
    ours, theirs = socket.socketpair()
    port = free_port()
    api = cluster.connect(node)
    stream = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
    link = DataPlaneConnection(trio.SocketStream(trio.socket.from_stdlib_socket(theirs)))
    dataplane = FakeDataPlane(stream, node)
    await dataplane.send(Hello(messages.PROTOCOL, node, generation, membership, 1))
    speaker = Speaker(
        dataplane, ControlPlane(settings(node, *flags, port=port), link, await link.hello(), api), port
    )

    async def live() -> None:
        try:
            await speaker.program.run()
        except* DataPlaneGone:
            speaker.gone.set()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(dataplane.read)
            nursery.start_soon(live)
            yield speaker
            nursery.cancel_scope.cancel()
    finally:
        api.close()
        ours.close()
        theirs.close()


@asynccontextmanager
async def announcing(cluster: Cluster) -> AsyncIterator[Speaker]:
    """Run a control plane that has ordered the VIP 10.20.30.2 of the Service `web`."""
    await cluster.make_service("web", "10.20.30.2")
    async with running(cluster) as speaker:
        await speaker.wait_for_vips("10.20.30.2")
        yield speaker


@asynccontextmanager
async def open_cluster(*, with_defaults: bool = True) -> AsyncIterator[Cluster]:
    async with open_embedded() as server:
        cluster = Cluster(server)
        try:
            if with_defaults:
                await cluster.create_defaults()
            yield cluster
        finally:
            cluster.api.close()


class RealCluster(Cluster):
    """A cluster with a real API server.  Each control plane has the token of its speaker's pod."""

    def __init__(self, kube: Kube) -> None:
        self.api = api_of(kube.kubeconfig)
        self._kube = kube
        self._connected: list[Api] = []

    def connect(self, node: str = "") -> Api:
        self._connected.append(api_of(self._kube.kubeconfig_of(SPACE, "speaker", pod=f"speaker-{node}")))
        return self._connected[-1]

    async def rest(self) -> None:
        """Wait for the requests that are under way.  A real API server cannot show that no more will follow.

        The API server also completes the requests of ended control planes.
        """
        await at_rest(self._connected)


def api_of(kubeconfig: Path) -> Api:
    return Api(Transport(from_kubeconfig(kubeconfig)))


@asynccontextmanager
async def open_real(kube: Kube) -> AsyncIterator[Cluster]:
    """Open a real API server, and delete the objects of earlier tests."""
    delete_all(
        kube,
        *(kind.path(SPACE) for kind in MADE),
        *(kind.path("default") for kind in (resources.ENDPOINT_SLICES, resources.EVENTS, resources.SERVICES)),
        resources.NODES.path(),
    )
    cluster = RealCluster(kube)
    try:
        await cluster.create_defaults()
        yield cluster
        await cluster.rest()
    finally:
        cluster.api.close()


embedded_api_only = pytest.mark.parametrize("opened", SEEDS, indirect=True)
"""Marks tests that need faults or garbage collection, which only the embedded API has."""


async def wait_for_config_state(cluster: Cluster, **expected: Any) -> dict[str, Any]:
    """Wait until the status of the ConfigurationState of iris1 has these fields, and return the object."""
    kind, name = resources.CONFIGURATION_STATES, "speaker-iris1"

    def right(found: dict[str, Any] | None) -> bool:
        status = (found or {}).get("status", {})
        return found is not None and all(status.get(key) == value for key, value in expected.items())

    return await until(lambda: cluster.get_object(kind, name, SPACE), right) or {}


async def wait_for_l2_statuses(cluster: Cluster, expected: set[tuple[str, str]]) -> list[dict[str, Any]]:
    """Wait until exactly these ServiceL2Statuses (node, Service) exist, and return them."""

    def right(found: list[dict[str, Any]]) -> bool:
        states = [each.get("status", {}) for each in found]
        said = [(state.get("node"), state.get("serviceName")) for state in states]
        return len(said) == len(expected) and set(said) == expected

    return await until(lambda: cluster.list_objects(resources.SERVICE_L2_STATUSES, SPACE), right)


async def wait_for_events(cluster: Cluster, *expected: tuple[str, str, str, int]) -> None:
    """Wait until exactly these Events exist."""
    await until(cluster.events, lambda found: sorted(found) == sorted(expected))


def assigned_event(service: str, node: str = "iris1", count: int = 1) -> tuple[str, str, str, int]:
    return (service, "nodeAssigned", f'announcing from node "{node}" with protocol "layer2"', count)
