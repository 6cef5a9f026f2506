"""Tests what a speaker finds out for `crier why`: kube-proxy's state, and connections to ports and pods.

A `Connection` is (address, port, the pod's node).  `request_arp_checks` lets the data plane send ARP requests
for VIPs, and waits until their `answered_at`, the time of the last result, is newer than the call.
"""

from __future__ import annotations

import errno
import select
import socket
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock, MagicMock

import msgspec
import pytest
import trio

from crier.documents.lan_document import MAX_PORTS, LanConnection
from crier.documents.speaker_documents import Connection
from crier.kube.model.endpoints import Endpoint, EndpointPort, EndpointSlice
from crier.kube.model.service import ServicePort
from crier.net import kube_proxy
from crier.net.kube_proxy import Reply
from speaker.controlplane.kube_proxy import MAX_FAILURES, KubeProxyWatch
from speaker.controlplane.pages.service_check import (
    LAN_TIMEOUT,
    MAX_POD_TESTS,
    MAX_VIPS,
    connect_half_open,
    find_targets,
    find_vips_to_query,
    request_arp_checks,
    try_connect,
    try_connections,
    try_datagram,
)
from speaker.controlplane.status.events import Event
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import AskLan, VipChanges, VipStatus, VipStatuses
from tests.speaker.controlplane.builders import service
from tests.speaker.controlplane.dataplane_states import hello_of, vip_status
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import PATIENCE

pytestmark = on_steady_clock

OK = b"HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\niptables"


async def serve(answer: bytes, use: Callable[[int], Awaitable[None]]) -> None:
    """Run `use` with the port of a server that sends this reply; b"" lets it hang."""

    async def handle(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        if answer:
            await stream.send_all(answer)
        else:
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(partial(trio.serve_tcp, handle, 0, host="127.0.0.1"))
        await use(listeners[0].socket.getsockname()[1])
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("answer", "reply"),
    [
        (OK, Reply("works", "iptables")),  # the state and the body
        (b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n", Reply("unhealthy")),
        (b"SSH-2.0-OpenSSH_9.2\r\n\r\n", Reply("absent")),  # another program has the port
        (b"", Reply("silent")),
    ],
)
async def test_each_reply_of_kube_proxy_gives_its_state(answer, reply, monkeypatch):
    monkeypatch.setattr("crier.net.kube_proxy.TIMEOUT", 5.0 if answer else 0.2)

    async def use(port: int) -> None:
        assert await kube_proxy.http_get("127.0.0.1", port, "/healthz") == reply

    await serve(answer, use)


async def test_a_kube_proxy_is_broken_only_after_max_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy one may reply late, so the state stays "works" until the last of the silent checks."""
    replies = [Reply("works"), *[Reply("silent")] * MAX_FAILURES, Reply("works")]

    async def ask(_host: str, _port: int, path: str) -> Reply:
        return replies.pop(0) if path == "/healthz" else Reply("absent")

    monkeypatch.setattr(kube_proxy, "http_get", ask)
    recorded: list[Event] = []
    watch = KubeProxyWatch("n1", recorded.append)
    found = []
    while replies:
        await watch.check()
        found.append((watch.works, watch.status.state))
    good, bad = (True, "works"), (False, "silent")
    assert found == [*[good] * MAX_FAILURES, bad, good]
    assert [event.reason for event in recorded] == ["KubeProxyFailed", "KubeProxyWorks"]


async def test_a_cluster_without_kube_proxy_has_no_problem(monkeypatch: pytest.MonkeyPatch) -> None:
    async def ask(*_: object) -> Reply:
        return Reply("absent")

    monkeypatch.setattr(kube_proxy, "http_get", ask)
    recorded: list[Event] = []
    watch = KubeProxyWatch("n1", recorded.append)
    for _ in range(2 * MAX_FAILURES):
        await watch.check()
    assert (watch.status.state, watch.problem, recorded) == ("absent", "", [])


async def test_a_connection_shows_whether_a_port_is_served() -> None:
    async def use(port: int) -> None:
        assert await try_connect("127.0.0.1", port) == ""

    await serve(OK, use)
    with socket.socket() as bound:  # nothing listens there
        bound.bind(("127.0.0.1", 0))
        assert await try_connect("127.0.0.1", bound.getsockname()[1]) == "Connection refused"


async def test_a_missing_route_counts_only_for_a_pod(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node behind a router can serve clients of a network to which it has no route itself."""
    monkeypatch.setattr(socket.socket, "connect", MagicMock(side_effect=OSError(errno.ENETUNREACH, "")))
    targets = [Connection("127.0.0.1", 80), Connection("127.0.0.2", 80, "iris2")]
    module = "speaker.controlplane.pages.service_check"
    monkeypatch.setattr(f"{module}._read_service", AsyncMock(return_value=(service("web", "127.0.0.1"), [])))
    monkeypatch.setattr(f"{module}.find_targets", lambda *_: targets)
    (result,) = await try_connections(MagicMock(), "default/web", "iris1")
    assert (result.node, result.error) == ("iris2", "Network is unreachable")


def test_a_node_tries_what_its_kube_proxy_would_use() -> None:
    ports = (ServicePort("TCP", 80, "http"), ServicePort("UDP", 53, "dns"))
    web = replace(service("web", "192.0.2.200"), ports=ports)
    pods = EndpointSlice(
        namespace="default", name="web-1", service_key="default/web",
        endpoints=(
            Endpoint(("10.1.1.1",), "n1"), Endpoint(("10.1.1.2",), "n1"), Endpoint(("10.1.2.1",), "n2"),
            Endpoint(("10.1.3.1",), "n3", ready=False),
        ),
        ports=(EndpointPort("dns", "UDP", 5353), EndpointPort("http", "TCP", 8080)),
    )  # fmt: skip
    six = replace(pods, endpoints=(Endpoint(("fd00::1",), "n4"),))  # ignored: the VIP is IPv4
    address, dns = Connection("192.0.2.200", 80), Connection("192.0.2.200", 53, protocol="UDP")
    near, far, near_dns, far_dns = (
        Connection(f"10.1.{node}.1", target, f"n{node}", protocol=port.protocol, service_port=port.port)
        for port, target in zip(ports, (8080, 5353), strict=True)
        for node in (1, 2)
    )
    # Each TCP or UDP port of the VIP, and for each of them one ready pod on each node.
    assert find_targets(web, [pods, six], "n1") == [address, dns, near, far, near_dns, far_dns]
    local = replace(web, external_traffic_policy="Local")
    assert find_targets(local, [pods, six], "n1") == [address, dns, near, near_dns]
    dual = replace(web, ingress_ips=("192.0.2.200", "2001:db8::200"))
    assert Connection("fd00::1", 8080, "n4", service_port=80) in find_targets(dual, [pods, six], "n1")
    many = replace(web, ports=tuple(ServicePort("TCP", port, "http") for port in range(1, 30)))
    to_pods = [each.service_port for each in find_targets(many, [pods], "n1") if each.is_to_pod]
    assert (len(to_pods), set(to_pods)) == (MAX_POD_TESTS, set(range(1, 30)))
    assert find_targets(replace(web, ports=(ServicePort("SCTP", 5, "s"),)), [pods], "n1") == []


async def test_a_closed_udp_port_is_noticed() -> None:
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        port = server.getsockname()[1]
        async with trio.open_nursery() as nursery:

            async def answer() -> None:
                data, origin = await server.recvfrom(100)
                await server.sendto(data, origin)

            nursery.start_soon(answer)
            assert await try_datagram("127.0.0.1", port) == ""
    assert await try_datagram("127.0.0.1", port) == "Connection refused"


def test_the_status_page_asks_first_for_the_vips_with_the_oldest_replies() -> None:
    now = 1_800_000_000.0

    def status(number: int, age: float, owner: str | None = "n1") -> VipStatus:
        return vip_status(f"192.0.2.{number}", owner, answered_at=now - age)

    statuses = [status(number, 20 + number) for number in range(40)]
    # Left out: a result of the last 10 s, a VIP without an owner, and all beyond the oldest `MAX_VIPS` (25).
    found = find_vips_to_query([*statuses, status(50, 5), status(51, 99, None)], now)
    assert found == [f"192.0.2.{number}" for number in range(39, 39 - MAX_VIPS, -1)]


async def test_a_query_of_the_lan_waits_for_the_data_plane_until_a_timeout(autojump_clock: object) -> None:
    now = time.time()
    old = vip_status("192.0.2.1", "n1", answered_at=now - 60)
    state = DataPlaneState(hello_of("n2", generation=1), vips=VipStatuses(1, (old,)))
    sent: list[AskLan] = []
    async with trio.open_nursery() as nursery:

        async def answer() -> None:
            await trio.sleep(1)
            new = msgspec.structs.replace(old, answered_by=("n1",), answered_at=now + 60)
            state.store_report(VipChanges((new,)))

        nursery.start_soon(answer)
        await request_arp_checks(state, sent.append, ["192.0.2.1"])
        assert state.vip_statuses[0].answered_by == ("n1",)
    assert sent == [AskLan(("192.0.2.1",))]
    began = trio.current_time()
    state.store_report(VipStatuses(1, (old,)))
    await request_arp_checks(state, sent.append, ["192.0.2.1"])  # this time, the data plane reports nothing
    # No result ever comes for a VIP that the data plane does not know, so the wait must end by itself.
    assert trio.current_time() - began == pytest.approx(LAN_TIMEOUT), (
        "a node that is no candidate gets no reply"
    )


def test_a_node_tries_every_port_up_to_the_limit() -> None:
    ports = tuple(ServicePort("UDP" if port % 2 else "TCP", port) for port in range(1, 500))
    web = replace(service("web", "192.0.2.200"), ports=ports)
    assert len(find_targets(replace(web, ports=ports[:100]), [], "n1")) == 100
    assert len(find_targets(web, [], "n1")) == MAX_PORTS


@pytest.mark.system
@pytest.mark.alone  # without a socket filter, the kernel sends the handshake's ACK after 0.2 s
async def test_the_program_in_a_pod_sees_no_half_open_connection() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        target = LanConnection("a", *server.getsockname())
        (result,) = await connect_half_open(MagicMock(), service(), [target], PATIENCE, 3)
        assert result.accepted == 3
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


@pytest.mark.parametrize(("node", "counts"), [("a", (3, 0)), ("b", (0, 3)), ("c", (0, 0))])
async def test_a_local_service_is_tested_at_the_pods_of_one_node(monkeypatch, node, counts) -> None:
    """Only the terminating pod on node a listens.  Node c has a name instead of an address."""
    web = replace(service(local=True), ports=(ServicePort("TCP", 80),))
    pods = Endpoint(("127.0.0.1",), "a", ready=False), Endpoint(("127.0.0.2",), "b"), Endpoint(("db",), "c")
    with socket.create_server(("127.0.0.1", 0)) as server:
        ports = (EndpointPort("", "TCP", server.getsockname()[1]),)
        slices = [EndpointSlice(namespace="", name="", service_key=web.key, endpoints=pods, ports=ports)]
        monkeypatch.setattr(
            "speaker.controlplane.pages.service_check._read_service", AsyncMock(return_value=(web, slices))
        )
        (result,) = await connect_half_open(
            MagicMock(), web, [LanConnection(node, "127.0.0.3", 80)], PATIENCE, 3
        )
    assert (result.accepted, result.refused) == counts


@pytest.mark.root
@pytest.mark.parametrize("sends_datagrams", [False, True])
async def test_the_application_sees_only_the_datagrams_that_were_asked_for(monkeypatch, sends_datagrams):
    with socket.create_server(("127.0.0.1", 0)) as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", 0))
        ports = ServicePort("TCP", tcp.getsockname()[1]), ServicePort("UDP", udp.getsockname()[1])
        web = replace(service("web", "127.0.0.1"), ports=ports)
        module = "speaker.controlplane.pages.service_check"
        monkeypatch.setattr(f"{module}._read_service", AsyncMock(return_value=(web, [])))
        monkeypatch.setattr(f"{module}.DATAGRAM_TIMEOUT", 0)
        results = await try_connections(MagicMock(), web.key, "a", sends_datagrams=sends_datagrams)
        assert [each.error for each in results] == [""] * (1 + sends_datagrams)
        assert select.select([tcp, udp], [], [], 0)[0] == [udp] * sends_datagrams
