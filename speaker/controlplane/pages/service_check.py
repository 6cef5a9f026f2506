"""Tests a Service for `crier why`: who responds to ARP for its VIPs, and whether this node serves its ports.

No handshake is completed, so the application sees nothing.  UDP has no such test: its ports get an empty
datagram, and only if the user asks for that.

The ARP requests are sent by the data plane.  It reports the time of each VIP's last test as `answered_at`.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import replace
from ipaddress import ip_address
from itertools import chain, cycle, islice, zip_longest
from typing import Final

import msgspec
import trio

from crier.documents.lan_document import LanConnection, select_ports
from crier.documents.port_ranges import sort_main_ports_first
from crier.documents.speaker_documents import NO_ROUTE, Connection
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.model.addresses import parse_valid_addresses
from crier.kube.model.endpoints import SERVICE_LABEL, Endpoint, EndpointSlice
from crier.kube.model.errors import DecodeError
from crier.kube.model.service import Service, ServicePort
from crier.kube.resources import ENDPOINT_SLICES, SERVICES
from crier.net.tcp_check import explain, find_connect_error, find_family, run_paced
from crier.ops.clock import unix_time
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import AskLan, VipStatus

RECENT: Final = 10.0
"""Seconds for which the result of an ARP request is fresh enough for `crier status`."""
MAX_VIPS: Final = 25
"""Largest number of VIPs that each speaker tests by ARP for one `crier status`."""
LAN_TIMEOUT: Final = 2.0
"""Longest time in seconds to wait for the data plane's ARP requests."""
POLL_INTERVAL: Final = 0.02
CONNECT_TIMEOUT: Final = 1.5
DATAGRAM_TIMEOUT: Final = 3.5
"""Seconds to wait for an error after a datagram.  If kube-proxy does not forward it, the kernel looks for the
address on the LAN, and gives up after 3 s."""
_RECEIVE_ERRORS: Final = {4: (socket.IPPROTO_IP, 11), 6: (socket.IPPROTO_IPV6, 25)}
"""IP_RECVERR and IPV6_RECVERR, which also report that no host replied; Python has no names for them."""
MAX_PODS: Final = 12
MAX_POD_TESTS: Final = 32
"""Largest number of connections to pods, for all ports and IP families together."""


def find_vips_to_query(statuses: Iterable[VipStatus], now: float) -> list[str]:
    """Return the VIPs that this node has not tested by ARP lately: the faulty first, then the oldest."""
    old = [status for status in statuses if status.owner and status.answered_at < now - RECENT]
    old.sort(key=lambda status: (not status.anomaly, status.answered_at))
    return [status.address for status in old[:MAX_VIPS]]


async def request_arp_checks(
    dataplane: DataPlaneState,
    send: Callable[[AskLan], None],
    addresses: Sequence[str],
    awaited: int | None = None,
) -> None:
    """Have the data plane send ARP requests or neighbor solicitations for these VIPs.

    Wait for the results of the first `awaited` VIPs, by default of all.  The data plane paces the requests.
    """
    if not addresses:
        return
    began, wanted = unix_time(), frozenset(addresses[:awaited])
    send(AskLan(tuple(addresses)))
    with trio.move_on_after(LAN_TIMEOUT):
        while True:
            await trio.sleep(POLL_INTERVAL)
            statuses = [status for status in dataplane.vip_statuses if status.address in wanted]
            if all(status.answered_at >= began for status in statuses):
                return


async def try_connections(
    api: Api, service: str, node: str, *, sends_datagrams: bool = False, avoided_nodes: Container[str] = ()
) -> tuple[Connection, ...]:
    """Test the ports of a Service, and the pods to which kube-proxy on this node forwards them.

    The pods on `avoided_nodes` are left out.  Returns nothing if the API server does not respond.
    """
    try:
        current, slices = await _read_service(api, service)
    except ApiError, DecodeError:
        return ()
    if not sends_datagrams:
        current = replace(current, ports=tuple(port for port in current.ports if port.protocol == "TCP"))
    errors: dict[Connection, str] = {}

    async def attempt(target: Connection) -> None:
        send = try_connect if target.protocol == "TCP" else try_datagram
        errors[target] = await send(target.address, target.port)

    targets = [each for each in find_targets(current, slices, node) if each.node not in avoided_nodes]
    # The tests start one by one, and run concurrently.  UDP goes first, because it takes longest.
    await run_paced(attempt, sorted(targets, key=lambda target: target.protocol == "TCP"))
    # A node can serve clients without a route to the VIP, but not without one to the pods.
    tried = (target for target in targets if target.is_to_pod or errors[target] != NO_ROUTE)
    return tuple(msgspec.structs.replace(target, error=errors[target]) for target in tried)


async def _read_service(api: Api, service: str) -> tuple[Service, list[EndpointSlice]]:
    """Read what the watches omit: the ports and the pods' addresses.  Raises ApiError and DecodeError."""
    namespace, _, name = service.partition("/")
    current = Service.decode(await api.get(SERVICES, name, namespace=namespace))
    pages = api.list_pages(ENDPOINT_SLICES, namespace=namespace, label_selector=f"{SERVICE_LABEL}={name}")
    return current, [EndpointSlice.decode(bytes(item)) async for page in pages for item in page.items]


async def connect_half_open(
    api: Api, service: Service, targets: Sequence[LanConnection], timeout: float, syns: int
) -> list[LanConnection]:
    """Count how many of `syns` connections from this node each port of a Service accepts.

    kube-proxy ignores the policy Local for a node's own connections, and source ranges may block them.  For
    such a Service, the connections go directly to the pods that the target's node uses.
    """
    destinations = {target: [(target.address, target.port)] for target in targets}
    if service.has_local_policy or service.has_source_ranges:
        try:
            current, slices = await _read_service(api, service.key)
        except ApiError, DecodeError:
            return []
        destinations = {target: _list_pods_behind(target, current, slices) for target in targets}
    errors: dict[LanConnection, list[OSError | None]] = {target: [] for target in targets}

    async def attempt(syn: tuple[LanConnection, tuple[str, int]]) -> None:
        target, destination = syn
        errors[target].append(await find_connect_error(*destination, timeout, half_open=True))

    await run_paced(
        attempt, [(each, to) for each in targets for to in islice(cycle(destinations[each]), syns)]
    )
    return [
        msgspec.structs.replace(
            target,
            sent=syns,  # a port without a pod accepts none
            accepted=found.count(None),
            refused=sum(isinstance(each, ConnectionRefusedError) for each in found),
        )
        for target, found in errors.items()
    ]


def _list_pods_behind(
    target: LanConnection, service: Service, slices: Iterable[EndpointSlice]
) -> list[tuple[str, int]]:
    """Return the addresses and ports of the pods to which the target's node forwards clients."""
    ports = (each for each in service.ports if (each.protocol, each.port) == ("TCP", target.port))
    pods = [
        (endpoint, pod)
        for port in ports
        for endpoint, pod in _find_pods([target.address], slices, port)
        if endpoint.node_name == target.node or not service.has_local_policy
    ]
    ready = [(pod.address, pod.port) for endpoint, pod in pods if endpoint.ready]
    return ready or [(pod.address, pod.port) for endpoint, pod in pods if endpoint.serving]


def find_targets(service: Service, slices: Sequence[EndpointSlice], node: str) -> list[Connection]:
    """Return the ports of the Service and its pods to which kube-proxy on `node` can send connections.

    The first port gets up to `MAX_PODS` pods.  The others share the rest, one pod for each in turn.
    """
    ports = select_ports(sort_main_ports_first(service))
    rows = [(vip, port) for vip in filter(None, service.ingress_ips) for port in ports]
    if not rows:
        return []
    only_on = node if service.has_local_policy else ""
    of_first, *of_others = (_choose_pods(vip, port, slices, only_on) for vip, port in rows[:MAX_POD_TESTS])
    pods = [*of_first, *filter(None, chain(*zip_longest(*of_others)))]
    addresses = [Connection(vip, port.port, protocol=port.protocol) for vip, port in rows]
    return [*addresses, *pods[:MAX_POD_TESTS]]


def _choose_pods(
    vip: str, port: ServicePort, slices: Iterable[EndpointSlice], only_on: str
) -> list[Connection]:
    """Return one ready pod of each node, or only of the node `only_on`."""
    pods: dict[str, Connection] = {}
    for endpoint, pod in _find_pods([vip], slices, port):
        if endpoint.ready and only_on in ("", pod.node):
            pods.setdefault(pod.node, pod)
        if len(pods) == MAX_PODS:
            break
    return list(pods.values())


def _find_pods(
    vips: Iterable[str], slices: Iterable[EndpointSlice], port: ServicePort
) -> Iterator[tuple[Endpoint, Connection]]:
    """Yield the endpoints of one Service port, with their target port, in the IP versions of these VIPs."""
    versions = {vip.version for vip in parse_valid_addresses(vips)}
    for endpoint_slice in slices:
        target_ports = {
            (slice_port.name, slice_port.protocol): slice_port.port for slice_port in endpoint_slice.ports
        }
        # 0: this slice does not have the port.
        number = target_ports.get((port.name, port.protocol), 0)
        for endpoint in endpoint_slice.endpoints if number else ():
            if any(each.version in versions for each in parse_valid_addresses(endpoint.addresses[:1])):
                node = endpoint.node_name or "an unknown node"
                pod = Connection(
                    endpoint.addresses[0], number, node, protocol=port.protocol, service_port=port.port
                )
                yield endpoint, pod


async def try_connect(address: str, port: int) -> str:
    """Test whether a TCP port accepts a SYN.  Return the error, or ""."""
    return explain(await find_connect_error(address, port, CONNECT_TIMEOUT, half_open=True))


async def try_datagram(address: str, port: int) -> str:
    """Send an empty datagram, which the application receives.  Return the error that comes back, or ""."""
    with trio.socket.socket(find_family(address), trio.socket.SOCK_DGRAM) as sock:
        sock.setsockopt(*_RECEIVE_ERRORS[ip_address(address).version], 1)
        try:
            await sock.connect((address, port))
            await sock.send(b"")
            with trio.move_on_after(DATAGRAM_TIMEOUT):
                await sock.recv(1)
        except OSError as problem:
            return explain(problem)
    return ""
