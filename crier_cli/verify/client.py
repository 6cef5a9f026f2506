"""The test client of `crier verify`, which runs in a pod on each node until it is deleted.

    [--lan] INTERVAL ADDRESS...    (the arguments with which a pod runs `main`)

It connects to each test Service's VIP again and again: through the node's kernel and, with --lan, with raw
frames as another host on the LAN would.  Each second it writes a `Report` to its log, where `crier verify`
reads it.
"""

from __future__ import annotations

import argparse
import sys
from ipaddress import ip_address
from typing import Final

import msgspec
import trio

from crier.documents.kernel_routes import find_route, parse_routes, read_routes
from crier.net.lan_client import LanAttempt, LanClient
from crier_cli.verify.backend import GREETING, exit_on_sigterm
from crier_cli.verify.reports import Report, VipReport

PORT: Final = 80
REPORT_INTERVAL: Final = 1.0
CONNECT_TIMEOUT: Final = 2.0


class Measurement:
    """Collects the results of the connections to one VIP."""

    def __init__(self) -> None:
        self.error = "no connection was tried yet"
        """The error of the last connection through the kernel; "" if it worked."""
        self._attempts: list[LanAttempt] = []
        self._last_success = trio.current_time()
        self._gap = 0.0
        """The longest time without a successful connection over the LAN, in seconds."""

    def record(self, attempt: LanAttempt, now: float) -> None:
        """Record one attempt over the LAN: an ARP or NDP request, and a SYN to the host that replied."""
        self._attempts.append(attempt)
        self._gap = max(self._gap, now - self._last_success)
        if attempt.connected:
            self._last_success = now

    def take(self) -> VipReport:
        """Return the results since the last call."""
        attempts, gap = self._attempts, self._gap
        self._attempts, self._gap = [], 0.0
        return VipReport(
            error=self.error,
            macs=tuple(dict.fromkeys(mac for attempt in attempts for mac in attempt.macs)),
            queries=len(attempts),
            connected=sum(attempt.connected for attempt in attempts),
            gap=round(gap, 3),
            served_by=tuple(sorted({attempt.served_by for attempt in attempts} - {""})),
        )


async def connect_through_kernel(address: str, measurement: Measurement, interval: float) -> None:
    """Connect to the VIP as a program on this node does.  Never returns."""
    while True:
        measurement.error = await _connect(address)
        await trio.sleep(interval)


async def _connect(address: str) -> str:
    """Return "" if the test Service's pod sends its `GREETING`, otherwise the error."""
    with trio.move_on_after(CONNECT_TIMEOUT):
        try:
            family = trio.socket.AF_INET6 if ":" in address else trio.socket.AF_INET
            with trio.socket.socket(family) as sock:
                await sock.connect((address, PORT))
                greeting = await sock.recv(len(GREETING))
        except OSError as problem:
            return problem.strerror or str(problem)
        return "" if greeting == GREETING else "another server answers"
    return f"no answer within {CONNECT_TIMEOUT:g} s"


async def connect_through_lan(client: LanClient, measurement: Measurement, interval: float) -> None:
    """Connect to the VIP as another host on the LAN does.  Never returns."""
    while True:
        started_at = trio.current_time()
        attempt = await client.attempt()
        measurement.record(attempt, trio.current_time())
        await trio.sleep_until(started_at + interval)


def open_lan_client(address: str) -> LanClient:
    """Open a packet socket on the interface that leads to the address.  Raises OSError."""
    route = find_route(ip_address(address), parse_routes(read_routes()))
    if route is None:
        raise OSError(f"the node has no route to {address}")
    return LanClient(route.interface, address, PORT)


async def run(addresses: tuple[str, ...], interval: float, *, lan: bool) -> None:
    """Connect to the addresses, and write reports.  Never returns."""
    measurements = {address: Measurement() for address in addresses}
    clients: dict[str, LanClient] = {}
    lan_error = "" if lan else "the client may not use packet sockets"
    if lan:
        for address in addresses:
            try:
                clients[address] = open_lan_client(address)
            except OSError as problem:
                lan_error = problem.strerror or str(problem)
    macs = tuple(sorted({client.mac for client in clients.values()}))
    async with trio.open_nursery() as nursery:
        for address, measurement in measurements.items():
            nursery.start_soon(
                connect_through_kernel, address, measurement, max(interval, REPORT_INTERVAL / 2)
            )
            if address in clients:
                nursery.start_soon(connect_through_lan, clients[address], measurement, interval)
        while True:
            await trio.sleep(REPORT_INTERVAL)
            vips = {address: measurement.take() for address, measurement in measurements.items()}
            sys.stdout.buffer.write(msgspec.json.encode(Report(vips, macs, lan_error)) + b"\n")
            sys.stdout.buffer.flush()


def main() -> None:
    """Run the client."""
    flags = argparse.ArgumentParser(description=__doc__)
    flags.add_argument("--lan", action="store_true", help="also send queries on the LAN; needs NET_RAW")
    flags.add_argument("interval", type=float, help="seconds between two connections to an address")
    flags.add_argument("addresses", nargs="+")
    options = flags.parse_args()
    exit_on_sigterm()
    trio.run(lambda: run(tuple(options.addresses), options.interval, lan=options.lan))
