"""Controls the lab's test client, which measures outages of VIPs.

Tests, benchmarks and the demo create a `Prober`.  It starts two programs in the client's network namespace,
and reads their results: `queries.py` sends UDP probes, HTTP requests and ARP requests (NDP for IPv6), and
`connections.py` keeps TCP connections open.
"""

from __future__ import annotations

import json
import os
import selectors
import subprocess
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from ipaddress import IPv6Address
from typing import Any, Final

import trio

from crier_cli.measuring.segment import Segment
from lab.client.attempts import Summary
from lab.client.connections import COUNT
from lab.client.queries import QUIET_FACTOR
from lab.errors import LabError
from lab.host.process import LabProcess, Processes
from lab.lan import Host, Lan
from lab.router import Router
from lab.services import LabService

COMMAND_TIMEOUT: Final = 20.0
RECONNECT_TIMEOUT: Final = 5.0


@dataclass(frozen=True, slots=True)
class ProbedVip:
    """An address that the client tests, and its Service."""

    service: LabService
    address: str


@dataclass(frozen=True, slots=True)
class VipView:
    """A VIP as the client sees it now."""

    address: str
    good_since: float | None
    """Time since which no probe was lost; None if the last probe was lost."""
    owners: tuple[str, ...]
    """The nodes that replied to ARP or NDP in the last half second.

    With a router: the nodes to which the router sends the packets.
    """
    served_by: str | None
    """The node that served the last UDP probe."""


@dataclass(frozen=True, slots=True)
class ConnectionCounts:
    """Long-lived TCP connections to a VIP in a period of time."""

    open: int = 0
    """Number of connections that were open when the period began."""
    reset: int = 0
    """Number of the connections in `open` that ended during the period, or were stalled at its end."""


@dataclass(frozen=True, slots=True)
class VipRecord:
    """The client's results for a VIP in a period of time."""

    probes: Summary
    """Of the UDP probes."""
    requests: Summary
    """Of the HTTP requests, each on a new connection."""
    arp_requests: Summary
    """Of the ARP requests or neighbor solicitations."""
    connections: ConnectionCounts
    announcements: tuple[tuple[float, str], ...]
    """The time of each gratuitous ARP or unsolicited neighbor advertisement, and the node that it names."""


@dataclass(frozen=True, slots=True)
class VipSegments:
    """The timeline of a VIP: the periods in which the same nodes replied."""

    served: tuple[Segment, ...]
    """Which node served the UDP probes."""
    owners: tuple[Segment, ...]
    """Which nodes replied to ARP or NDP."""
    pods: tuple[Segment, ...] = ()
    """The nodes whose pods served new TCP connections."""


@dataclass(frozen=True, slots=True)
class MeasuringDelays:
    """The longest scheduling delays of client and backends, in seconds.  Delays below 20 ms count as 0."""

    client: float
    backend: float


class Prober:
    """Starts the client's programs, and sends them commands."""

    def __init__(
        self,
        processes: Processes,
        lan: Lan,
        vips: tuple[ProbedVip, ...],
        *,
        flows: int = 1,
        quiet: bool = False,
        probe_interval: float | None = None,
    ) -> None:
        """Start the client.

        `flows`: the number of source ports of its UDP probes to each VIP.  `quiet`: a tenth of the probes,
        requests and connections, for tests that measure no outage.  `probe_interval`: seconds between two
        probes, if not the default.
        """
        self.vips = vips
        command = [sys.executable, "-m", "lab.client.queries", *(["--quiet"] if quiet else [])]
        if probe_interval is not None:
            command.append(f"--probe-interval={probe_interval}")
        for vip in vips:
            target = {
                "address": vip.address,
                "udp": vip.service.port("UDP"),
                "tcp": vip.service.port("TCP"),
                "flows": flows,
                "reopens_flows": vip.service.any_pod,
            }
            command += ["--target", json.dumps(target)]
        for host in lan.nodes.values():
            command += ["--mac", f"{host.mac}={host.name}"]
        self.process = processes.start(
            "client", command, namespace=lan.client.netns, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self.connections = self._start_connections(processes, lan, COUNT // QUIET_FACTOR if quiet else COUNT)
        self._lock = trio.Lock()

    def _start_connections(self, processes: Processes, lan: Lan, count: int) -> LabProcess | None:
        targets = [f"--target={vip.address}={port}" for vip in self.vips if (port := vip.service.port("TCP"))]
        if not targets:
            return None
        command = [sys.executable, "-m", "lab.client.connections", f"--count={count}", *targets]
        return processes.start(
            "connections", command, namespace=lan.client.netns, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )

    async def state(self) -> dict[str, VipView]:
        """Return the current state of each VIP.  The keys are addresses."""
        return {
            entry["address"]: VipView(
                entry["address"],
                entry["good_since"],
                tuple(entry["owners"]),
                entry["served_by"][0] if entry["served_by"] else None,
            )
            for entry in await self._send_command("state")
        }

    async def result(self, since: float, until: float) -> tuple[dict[str, VipRecord], MeasuringDelays]:
        """Return the results for each address, and the delays, which limit their precision.

        Before returning, wait until lost TCP connections are open again, at most `RECONNECT_TIMEOUT`
        seconds.
        """
        result = await self._send_command("result", since=since, until=until)
        connections = await self._connection_counts(since, until)
        records = {
            entry["address"]: VipRecord(
                **{kind: _summary(entry[kind]) for kind in ("probes", "requests", "arp_requests")},
                connections=connections.get(entry["address"], ConnectionCounts()),
                announcements=tuple((at, who) for at, who in entry["announcements"]),
            )
            for entry in result["vips"]
        }
        return records, MeasuringDelays(result["late_max"], result["waited_max"])

    async def segments(self, since: float) -> dict[str, VipSegments]:
        """Return the timeline of each VIP since a time."""
        return {
            entry["address"]: VipSegments(*(_segments(entry[kind]) for kind in ("served", "owners", "pods")))
            for entry in await self._send_command("segments", since=since)
        }

    async def open_connections(self, address: str = "") -> dict[str, int]:
        """Return the number of long-lived connections to the pods of each node, for one VIP or for all."""
        if self.connections is None:
            return {}
        return dict(await self._send_command("nodes", self.connections, address=address))

    async def renew_connections(self) -> None:
        """Open all long-lived connections again, so that a node that has just started gets its share."""
        if self.connections is not None:
            await self._send_command("renew", self.connections)
            with trio.move_on_after(RECONNECT_TIMEOUT):
                await self.connected()

    async def _connection_counts(self, since: float, until: float) -> dict[str, ConnectionCounts]:
        if self.connections is None:
            return {}
        counts = await self._send_command("result", self.connections, since=since, until=until)
        with trio.move_on_after(RECONNECT_TIMEOUT):
            await self.connected()
        return {address: ConnectionCounts(*pair) for address, pair in counts.items()}

    async def connected(self) -> None:
        """Wait until all long-lived connections are open."""
        while self.connections is not None and await self._send_command("missing", self.connections) > 0:  # noqa: ASYNC110
            await trio.sleep(0.05)

    async def _send_command(
        self, what: str, process: LabProcess | None = None, **arguments: float | str
    ) -> Any:
        async with self._lock:
            return await trio.to_thread.run_sync(exchange, process or self.process, what, arguments)


def exchange(process: LabProcess, what: str, arguments: Mapping[str, float | str]) -> Any:
    """Send a command (see `commands.py`) to a process, and return its result.

    Raises LabError if the process does not respond.
    """
    pipe_in, pipe_out = process.popen.stdin, process.popen.stdout
    assert pipe_in is not None
    assert pipe_out is not None
    line = b""
    try:
        pipe_in.write(json.dumps({"do": what, "with": arguments}).encode() + b"\n")
        pipe_in.flush()
        deadline = time.monotonic() + COMMAND_TIMEOUT
        with selectors.DefaultSelector() as selector:
            selector.register(pipe_out, selectors.EVENT_READ)
            while not line.endswith(b"\n"):
                if not selector.select(deadline - time.monotonic()):
                    raise LabError(f"{process.name} did not answer `{what}` within {COMMAND_TIMEOUT:g} s")
                piece = os.read(pipe_out.fileno(), 1 << 20)
                if not piece:
                    break
                line += piece
        return json.loads(line)
    except OSError, ValueError:
        raise LabError(f"{process.name} has ended\n{process.tail()}") from None


class RoutedProber(Prober):
    """A `Prober` for a client behind a BGP router.

    The owners of a VIP are the router's next hops for it.
    """

    def __init__(self, processes: Processes, lan: Lan, vips: tuple[ProbedVip, ...], router: Router) -> None:
        super().__init__(processes, lan, vips)
        self._router = router
        self._nodes = {hop: host.name for host in lan.nodes.values() for hop in _hops(host)}

    async def state(self) -> dict[str, VipView]:
        fib = await trio.to_thread.run_sync(self._router.fib)
        return {
            address: replace(
                state, owners=tuple(sorted({self._nodes.get(hop, hop) for hop in fib.get(address, ())}))
            )
            for address, state in (await super().state()).items()
        }

    async def segments(self, since: float) -> dict[str, VipSegments]:
        segments = await super().segments(since)
        return {address: replace(each, owners=()) for address, each in segments.items()}


def _hops(host: Host) -> tuple[str, ...]:
    """Return all addresses with which a router's kernel may name a node as next hop."""
    first, *rest = (int(part, 16) for part in host.mac.split(":"))
    packed = bytes((first ^ 2, *rest[:2], 0xFF, 0xFE, *rest[2:]))
    return str(host.ipv4), str(host.ipv6), str(IPv6Address(b"\xfe\x80" + bytes(6) + packed))


def _summary(fields: dict[str, Any]) -> Summary:
    return Summary(**{**fields, "responders": tuple(fields["responders"])})


def _segments(entries: list[Any]) -> tuple[Segment, ...]:
    return tuple(Segment(start, end, tuple(who)) for start, end, who in entries)
