"""Tests `HostPings`, the thread that sends ICMP echo requests to the hosts of other members, on loopback.

It reports a host as RESPONSIVE, as SILENT, or with PORT_CLOSED after an ICMP error for a gossip packet.
`Reports.wait_for` fails unless that report comes.  `HostPings` takes the local member's address and port, and
a callback, and starts the thread.  `set_hosts` names the hosts to ping, by default every 40 ms.  A host is
RESPONSIVE after it has replied to all pings for 0.5 s.  The tests need the capability CAP_NET_RAW.
"""

import contextlib
import socket
import threading
from collections.abc import Iterator

import pytest
import trio
import trio.testing

from memberlist.driver import host_pings
from memberlist.driver.host_pings import HostPings
from memberlist.failover_time import DEFAULT_HOST_TIMING, HostTiming
from memberlist.watchers.host_monitor import HostReport, HostState
from tests.tools.waiting import PATIENCE


def with_default_timing(*addresses: str) -> dict[str, HostTiming]:
    return dict.fromkeys(addresses, DEFAULT_HOST_TIMING)


class Reports:
    def __init__(self) -> None:
        self._send, self._receive = trio.open_memory_channel[HostReport](100)

    def add(self, report: HostReport) -> None:
        self._send.send_nowait(report)

    async def wait_for(self, pings: HostPings, address: str, state: HostState) -> None:
        with trio.fail_after(PATIENCE):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(pings.run)
                while (
                    report := await self._receive.receive()
                ).address != address or report.state is not state:
                    pass
                nursery.cancel_scope.cancel()


@pytest.fixture(params=["127.0.0.1", "::1"])
def udp(request: pytest.FixtureRequest) -> Iterator[socket.socket]:
    family = socket.AF_INET6 if ":" in request.param else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as one:
        try:
            one.bind((request.param, 0))
        except OSError as problem:
            pytest.skip(f"{request.param}: {problem}")
        yield one


async def test_a_host_answers_and_refuses_packets_to_a_closed_port(udp: socket.socket) -> None:
    host, port = udp.getsockname()[:2]
    with socket.socket(udp.family, socket.SOCK_DGRAM) as other:
        other.bind((host, 0))
        closed = other.getsockname()  # nothing listens there after this block
    reports = Reports()
    try:
        pings = HostPings((host, port), reports.add)
    except PermissionError as problem:
        pytest.skip(f"CAP_NET_RAW: {problem}")
    with contextlib.closing(pings):
        pings.set_hosts(with_default_timing("127.0.0.2", host))
        await reports.wait_for(pings, host, HostState.RESPONSIVE)
        udp.sendto(b"x", closed)  # from the member's port, so it counts as a gossip packet
        await reports.wait_for(pings, host, HostState.PORT_CLOSED)


async def test_old_answers_do_not_hide_that_a_host_is_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a pause, many replies come at once.  The thread calls `ping` once in each round."""
    reports = Reports()
    try:
        pings = HostPings(("127.0.0.1", 1), reports.add)
    except PermissionError as problem:
        pytest.skip(f"CAP_NET_RAW: {problem}")
    ping = host_pings.PingSocket.ping
    is_responsive, rounds_since_responsive = False, 0

    def ping_until_answered(host: host_pings.PingSocket) -> None:
        """Ping as usual until the host is responsive.  Then send 50 pings at once, and then none."""
        nonlocal rounds_since_responsive
        if not is_responsive:
            ping(host)
            return
        rounds_since_responsive += 1
        if rounds_since_responsive == 1:
            for _ in range(50):
                ping(host)

    with contextlib.closing(pings):
        monkeypatch.setattr(host_pings.PingSocket, "ping", ping_until_answered)
        pings.set_hosts(with_default_timing("127.0.0.1"))
        await reports.wait_for(pings, "127.0.0.1", HostState.RESPONSIVE)
        is_responsive = True
        await reports.wait_for(pings, "127.0.0.1", HostState.SILENT)
        # If only one of the 50 replies were read in each round, the silence would show after 50 rounds.
        assert rounds_since_responsive < 40, "each old reply was taken for that to a later ping"


async def test_hosts_that_are_named_during_a_report_are_pinged() -> None:
    """While all hosts reply, the thread stays in a fast loop, which `set_hosts` must interrupt."""
    reports = Reports()

    def report(report: HostReport) -> None:
        if report.address == "127.0.0.1":
            pings.set_hosts(with_default_timing("127.0.0.1", "127.0.0.2"))
        reports.add(report)

    try:
        pings = HostPings(("127.0.0.1", 1), report)
    except PermissionError as problem:
        pytest.skip(f"CAP_NET_RAW: {problem}")
    with contextlib.closing(pings):
        pings.set_hosts(with_default_timing("127.0.0.1"))
        await reports.wait_for(pings, "127.0.0.2", HostState.RESPONSIVE)


async def test_pings_begin_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """`set_hosts` must wake up the idle thread."""
    monkeypatch.setattr(host_pings, "IDLE_INTERVAL", 3600.0)  # how long the thread sleeps without hosts
    reports = Reports()
    try:
        pings = HostPings(("127.0.0.1", 1), reports.add)
    except PermissionError as problem:
        pytest.skip(f"CAP_NET_RAW: {problem}")
    with contextlib.closing(pings):
        await trio.testing.wait_all_tasks_blocked(0.01)  # time for the thread to fall asleep
        pings.set_hosts(with_default_timing("127.0.0.1"))
        await reports.wait_for(pings, "127.0.0.1", HostState.RESPONSIVE)


@pytest.mark.parametrize("thread_ends_first", [True, False])
async def test_no_descriptor_is_used_after_it_was_closed(thread_ends_first: bool) -> None:
    """The descriptor's number may belong to another file by then.  Here, a use would raise OSError."""
    before = set(threading.enumerate())
    try:
        pings = HostPings(("127.0.0.1", 1), Reports().add)
    except PermissionError as problem:
        pytest.skip(f"CAP_NET_RAW: {problem}")
    (thread,) = set(threading.enumerate()) - before
    if thread_ends_first:
        pings._closed = True  # `close` does this first, and the thread may see it at once
    else:
        pings.close()
    await trio.to_thread.run_sync(thread.join, PATIENCE)
    assert not thread.is_alive()
    if thread_ends_first:
        pings.close()
    pings.set_hosts(with_default_timing("127.0.0.1"))  # must not write to the closed wake-up descriptor
