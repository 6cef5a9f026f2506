"""Tests a Service for `crier why`: who responds to ARP for its VIPs, and whether this node serves its ports.

This happens only on a user's request.  Regular connections would appear in the logs of the Service's pods.

The ARP requests are sent by the *data plane*, the speaker's other process.  It reports the time of each VIP's
last test as `answered_at`.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from ipaddress import ip_address
from operator import attrgetter
from typing import Final

import msgspec
import trio

from crier.inspect.lan_document import select_ports
from crier.inspect.speaker_documents import Connection
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.model.endpoints import SERVICE_LABEL, EndpointSlice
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
POLL_INTERVAL: Final = 0.05
CONNECT_TIMEOUT: Final = 1.5
DATAGRAM_TIMEOUT: Final = 3.5
"""Seconds to wait for an error after a datagram.  If kube-proxy does not forward it, the kernel looks for the
address on the LAN, and gives up after 3 s."""
_RECEIVE_ERRORS: Final = {4: (socket.IPPROTO_IP, 11), 6: (socket.IPPROTO_IPV6, 25)}
"""IP_RECVERR and IPV6_RECVERR, which also report that no host replied; Python has no names for them."""
MAX_PODS: Final = 12


def find_vips_to_query(statuses: Iterable[VipStatus], now: float) -> list[str]:
    """Return the VIPs that this node has not tested by ARP lately, the oldest results first."""
    old = (status for status in statuses if status.owner and status.answered_at < now - RECENT)
    return [status.address for status in sorted(old, key=attrgetter("answered_at"))[:MAX_VIPS]]


async def request_arp_checks(
    dataplane: DataPlaneState, send: Callable[[AskLan], None], addresses: Sequence[str]
) -> None:
    """Have the data plane send ARP requests or neighbor solicitations for these VIPs, and wait for it."""
    if not addresses:
        return
    began, wanted = unix_time(), frozenset(addresses)
    send(AskLan(tuple(addresses)))
    with trio.move_on_after(LAN_TIMEOUT):
        while True:
            await trio.sleep(POLL_INTERVAL)
            statuses = [status for status in dataplane.vip_statuses if status.address in wanted]
            if all(status.answered_at >= began for status in statuses):
                return


async def try_connections(api: Api, service: str, node: str) -> tuple[Connection, ...]:
    """Connect to the ports of a Service, and to its pods, as kube-proxy on this node does.

    Returns nothing if the API server does not respond.
    """
    namespace, _, name = service.partition("/")
    slices: list[EndpointSlice] = []
    try:
        current = Service.decode(await api.get(SERVICES, name, namespace=namespace))
        selector = f"{SERVICE_LABEL}={name}"
        async for page in api.list_pages(ENDPOINT_SLICES, namespace=namespace, label_selector=selector):
            slices += [EndpointSlice.decode(bytes(item)) for item in page.items]
    except (ApiError, DecodeError):
        return ()
    results: dict[Connection, str | None] = {}

    async def attempt(target: Connection) -> None:
        send = try_connect if target.protocol == "TCP" else try_datagram
        results[target] = await send(target.address, target.port)

    targets = find_targets(current, slices, node)
    # The tests start one by one, and run concurrently.  UDP goes first, because it takes longest.
    await run_paced(attempt, sorted(targets, key=lambda target: target.protocol == "TCP"))
    tried = (target for target in targets if results[target] is not None)
    return tuple(msgspec.structs.replace(target, error=results[target]) for target in tried)


def find_targets(service: Service, slices: Iterable[EndpointSlice], node: str) -> list[Connection]:
    """Return the ports of the Service and its pods to which kube-proxy on `node` can send connections.

    There is at most one pod of each node.
    """
    # The first few TCP and UDP ports, TCP first.  The pods are tested only on the first.
    ports = select_ports(service.ports)
    if not ports:
        return []
    pods: dict[str, Connection] = {}
    for pod in _find_pods(service, slices, ports[0]):
        if pod.node == node or not service.has_local_policy:
            pods.setdefault(pod.node, pod)
    vips = filter(None, service.ingress_ips)
    addresses = [Connection(vip, port.port, protocol=port.protocol) for vip in vips for port in ports]
    return [*addresses, *list(pods.values())[:MAX_PODS]]


def _find_pods(service: Service, slices: Iterable[EndpointSlice], port: ServicePort) -> Iterator[Connection]:
    """Yield the ready endpoints of one Service port, with their target port, in the Service's IP versions."""
    versions = {ip_address(ip).version for ip in service.ingress_ips if ip}
    for endpoint_slice in slices:
        target_ports = {
            (slice_port.name, slice_port.protocol): slice_port.port for slice_port in endpoint_slice.ports
        }
        # 0: this slice does not have the port.
        number = target_ports.get((port.name, port.protocol), 0)
        for endpoint in endpoint_slice.endpoints if number else ():
            address = next(iter(endpoint.addresses), "")
            if endpoint.ready and address and ip_address(address).version in versions:
                yield Connection(
                    address, number, endpoint.node_name or "an unknown node", protocol=port.protocol
                )


async def try_connect(address: str, port: int) -> str | None:
    """Return "" if a TCP port accepts a connection, otherwise the error.

    Return None if this node has no route to the address.  It can serve clients all the same.
    """
    return _explain(await find_connect_error(address, port, CONNECT_TIMEOUT))


async def try_datagram(address: str, port: int) -> str | None:
    """Return the error that comes back for an empty datagram to a UDP port, or "".

    Return None if this node has no route to the address.
    """
    with trio.socket.socket(find_family(address), trio.socket.SOCK_DGRAM) as sock:
        sock.setsockopt(*_RECEIVE_ERRORS[ip_address(address).version], 1)
        try:
            await sock.connect((address, port))
            await sock.send(b"")
            with trio.move_on_after(DATAGRAM_TIMEOUT):
                await sock.recv(1)
        except OSError as problem:
            return _explain(problem)
    return ""


def _explain(problem: OSError | None) -> str | None:
    """Return the text for an error; None if this node has no route."""
    return None if problem is not None and problem.errno == errno.ENETUNREACH else explain(problem)
