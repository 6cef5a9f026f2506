"""Probes each VIP from the lab's test client, and records the outages.

    python -m lab.client.queries --target '{"address": "172.30.0.200", "udp": 8000, "tcp": 80}' \\
        --mac MAC=node-1

Each VIP gets a UDP probe every 5 ms, 20 HTTP requests a second on new connections, and an ARP request or
neighbor solicitation every 20 ms (see `lab/frames.py`).  Each reply shows which node has sent it.

This is a separate process, so that other work does not delay it.  `prober.py` starts it, and `commands.py`
describes its input and output.  It ends when its input ends.  All times are CLOCK_MONOTONIC, which is the
same for all processes on this machine.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import selectors
import socket
import sys
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from ipaddress import ip_address
from typing import Any, Final, TypeAlias

import h11

from crier_cli.measuring.segment import Segment
from lab import frames
from lab.client.attempts import AttemptLog, join_by_node
from lab.client.commands import Commands
from lab.frames import IPAddress
from lab.host.realtime import Arrivals, use_realtime_priority

INTERFACE: Final = "eth0"
PROBE_INTERVAL: Final = 0.005
PROBE_DEADLINE: Final = 0.1
"""Seconds after which a probe without a reply counts as lost.

Replies usually need less than a millisecond.
"""
REOPEN_TIME: Final = 2.0
"""Seconds without a reply after which a client gives a UDP flow up, as it does a TCP connection."""
REQUEST_INTERVAL: Final = 0.05
REQUEST_DEADLINE: Final = 1.0
ARP_INTERVAL: Final = 0.02
ARP_DEADLINE: Final = 0.1
QUIET_FACTOR: Final = 10
"""A quiet client sends this many times fewer probes and requests."""
MIN_RECORDED_DELAY: Final = 0.02
"""Delays of the client or of a backend are recorded if they are longer than this many seconds.

While the client is delayed, it sends no probes, so it cannot see an outage.
"""
MAX_ANNOUNCEMENTS: Final = 2000
POD_GAP: Final = 0.8
"""A pod that gets no request for this many seconds no longer counts as serving."""

Handler: TypeAlias = Callable[[float], None]


@dataclass(slots=True)
class ProbeTarget:
    """A VIP with its UDP and TCP port, and the logs of the probes, HTTP requests and ARP requests to it."""

    address: IPAddress
    udp: int | None
    tcp: int | None
    flows: int = 1
    """Number of source ports of the UDP probes.  The data path of a node selects a pod for each."""
    probes: AttemptLog = field(default_factory=lambda: AttemptLog(PROBE_DEADLINE))
    requests: AttemptLog = field(default_factory=lambda: AttemptLog(REQUEST_DEADLINE))
    arp_requests: AttemptLog = field(
        default_factory=lambda: AttemptLog(ARP_DEADLINE, allows_several_replies=True)
    )
    reopens_flows: bool = False
    """If True, a flow without a reply for `REOPEN_TIME` gets a new source port, and with it another pod."""
    socks: dict[socket.socket, float] = field(default_factory=dict)
    """The socket of each flow, and the time of its opening or of its last reply."""
    forwarder: str | None = None
    """The node to which the client's kernel sends the packets: the last one that sent gratuitous ARP."""

    @classmethod
    def parse(cls, text: str) -> ProbeTarget:
        fields = json.loads(text)
        address = ip_address(fields["address"])
        flows, reopens_flows = fields.get("flows", 1), fields.get("reopens_flows", False)
        return cls(address, fields.get("udp"), fields.get("tcp"), flows, reopens_flows=reopens_flows)

    @property
    def family(self) -> socket.AddressFamily:
        return socket.AF_INET if self.address.version == 4 else socket.AF_INET6

    def logs(self) -> dict[str, AttemptLog]:
        return {"probes": self.probes, "requests": self.requests, "arp_requests": self.arp_requests}


class Exchange:
    """One HTTP request on a new connection."""

    def __init__(self, target: ProbeTarget, now: float) -> None:
        assert target.tcp is not None
        self.number = target.requests.send(now)
        self.started_at = now
        self.target = target
        self.sock = socket.socket(target.family, socket.SOCK_STREAM)
        self.sock.setblocking(False)
        self._http = h11.Connection(h11.CLIENT)
        self._body = b""
        self._host = str(target.address)
        with suppress(BlockingIOError):
            self.sock.connect((self._host, target.tcp))

    def write(self) -> None:
        """Send the request.  Raises OSError if the connection could not be opened."""
        problem = self.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if problem:
            raise OSError(problem, os.strerror(problem))
        request = h11.Request(
            method="GET", target="/", headers=[("Host", self._host), ("Connection", "close")]
        )
        data = (self._http.send(request) or b"") + (self._http.send(h11.EndOfMessage()) or b"")
        self.sock.send(data)

    def read(self) -> str | None:
        """Read a part of the response.  Return the node that served, or None if the response is not complete.

        Raises OSError if the connection fails, and h11.ProtocolError or ValueError for an invalid response.
        """
        self._http.receive_data(self.sock.recv(4096))
        while True:
            event = self._http.next_event()
            if event is h11.NEED_DATA:
                return None
            if isinstance(event, h11.Response) and event.status_code != 200:
                raise OSError(f"HTTP {event.status_code}")
            if isinstance(event, h11.Data):
                self._body = (self._body + bytes(event.data))[:4096]
            if isinstance(event, h11.EndOfMessage):
                return _node(self._body)
            if isinstance(event, h11.ConnectionClosed):
                raise OSError("closed before it answered")


def _node(response: bytes) -> str:
    """Return the node in a backend's JSON response.  Raises ValueError if the response is invalid."""
    document = json.loads(response)
    if not isinstance(document, dict) or not isinstance(document.get("node"), str):
        raise ValueError("no node in the answer")  # noqa: TRY004
    return str(document["node"])


def decode_reply(datagram: bytes) -> tuple[int, str, float]:
    """Return a probe's number, the node that served it, and the seconds it waited in the backend's socket.

    Raises ValueError for any other datagram.
    """
    try:
        document = json.loads(datagram)
        number, node, waited = int(document["echo"]), document["node"], float(document["waited"])
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError) as problem:
        raise ValueError(f"not a backend's answer: {problem}") from None
    if not isinstance(node, str):
        raise ValueError("not a backend's answer: node is no text")  # noqa: TRY004
    return number, node, waited


class Client:
    """The event loop that sends and receives all probes.  The methods `do_*` are the commands from
    `prober.py`.
    """

    def __init__(self, targets: list[ProbeTarget], nodes: dict[str, str]) -> None:
        self.targets = targets
        self._by_address = {target.address: target for target in targets}
        self._nodes = nodes  # MAC -> name
        self._selector = selectors.DefaultSelector()
        self._exchanges: deque[Exchange] = deque()
        self._open: set[Exchange] = set()
        self._announcements: deque[tuple[float, str, str]] = deque(maxlen=MAX_ANNOUNCEMENTS)
        self._late: deque[tuple[float, float]] = deque(maxlen=MAX_ANNOUNCEMENTS)
        self._waits: deque[tuple[float, float]] = deque(maxlen=MAX_ANNOUNCEMENTS)
        self._commands = Commands(self)
        self._ended = False
        self._arrivals = Arrivals()
        self._drained_at = 0.0  # all replies that arrived before this time have been read

    # -- the loop

    def run(self, slowdown: int = 1, probe_interval: float = PROBE_INTERVAL) -> None:
        """Run until the standard input ends.  `slowdown` multiplies the intervals of UDP probes and HTTP
        requests.
        """
        self._listen()
        start = time.monotonic()
        # The intervals start at different times, so that the handlers do not delay each other.
        ticks: list[tuple[float, float, Handler]] = [
            (start, probe_interval * slowdown, self._probe),
            (start + 0.0015, ARP_INTERVAL, self._send_arp_requests),
            (start + 0.0035, REQUEST_INTERVAL * slowdown, self._request),
        ]
        due = [first for first, _, _ in ticks]
        while not self._ended:
            looking_at = time.monotonic()
            for key, events in self._selector.select(max(0.0, min(due) - time.monotonic())):
                key.data(key.fileobj, events, time.monotonic())
            self._drained_at = looking_at
            now = time.monotonic()
            for index, (_, interval, handler) in enumerate(ticks):
                if due[index] <= now:
                    if now - due[index] > MIN_RECORDED_DELAY:
                        self._late.append((now, now - due[index]))
                    handler(now)
                    # Skip probes that were not sent in time, instead of sending all of them now.
                    due[index] += interval * (1 + (now - due[index]) // interval)

    def _listen(self) -> None:
        self._selector.register(sys.stdin.fileno(), selectors.EVENT_READ, self._on_command)
        versions = {target.address.version for target in self.targets}
        self._packet_sockets = {}
        for version, ethertype in ((4, frames.ETH_ARP), (6, frames.ETH_IPV6)):
            if version in versions:
                self._packet_sockets[version] = frames.listen(ethertype, INTERFACE)
                self._arrivals.enable_timestamps(self._packet_sockets[version])
                self._selector.register(self._packet_sockets[version], selectors.EVENT_READ, self._on_frame)
        for target in self.targets:
            for _ in range(target.flows if target.udp is not None else 0):
                self._open_flow(target)

    def _open_flow(self, target: ProbeTarget) -> None:
        sock = socket.socket(target.family, socket.SOCK_DGRAM)
        sock.setblocking(False)
        self._arrivals.enable_timestamps(sock)
        sock.connect((str(target.address), target.udp))
        self._selector.register(sock, selectors.EVENT_READ, partial(self._on_reply, target))
        target.socks[sock] = time.monotonic()

    def _reopen_silent_flows(self, target: ProbeTarget, now: float) -> None:
        for sock in [sock for sock, heard_at in target.socks.items() if now > heard_at + REOPEN_TIME]:
            self._open_flow(target)
            del target.socks[sock]
            self._selector.unregister(sock)
            sock.close()

    # -- sending

    def _probe(self, now: float) -> None:
        for target in self.targets:
            if target.reopens_flows:
                self._reopen_silent_flows(target, now)
            if target.socks:
                # Read the clock again, because the previous targets took some time.
                number = target.probes.send(time.monotonic())
                # If the address is unresolved, or an old probe got an ICMP error, the probe counts as lost.
                with suppress(OSError):
                    list(target.socks)[number % target.flows].send(b"%d" % number)
                target.probes.decide(self._drained_at)

    def _send_arp_requests(self, _: float) -> None:
        for target in self.targets:
            number = target.arp_requests.send(time.monotonic())
            with suppress(OSError):
                self._packet_sockets[target.address.version].send(
                    frames.encode_request(target.address, number % frames.SOURCE_COUNT)
                )
            target.arp_requests.decide(self._drained_at)

    def _request(self, now: float) -> None:
        self._arrivals.calibrate()
        while self._exchanges and now - self._exchanges[0].started_at > REQUEST_DEADLINE:
            self._close(self._exchanges.popleft())
        for target in self.targets:
            if target.tcp is not None:
                try:
                    exchange = Exchange(target, now)
                except OSError:  # refused or unreachable at once
                    continue
                self._exchanges.append(exchange)
                self._open.add(exchange)
                self._selector.register(
                    exchange.sock, selectors.EVENT_WRITE, partial(self._on_exchange, exchange)
                )
                target.requests.decide(self._drained_at)

    # -- receiving

    def _on_reply(self, target: ProbeTarget, sock: socket.socket, _: int, __: float) -> None:
        with suppress(OSError):
            while True:
                datagram, at, _ = self._arrivals.receive(sock)
                with suppress(ValueError):
                    number, node, waited = decode_reply(datagram)
                    target.socks[sock] = at
                    if waited > MIN_RECORDED_DELAY:
                        self._waits.append((at, waited))
                    # With several flows, the pods on all nodes reply.  So record the node that forwards.
                    responder = node if target.flows == 1 else target.forwarder or node
                    target.probes.record_reply(number, at, responder)

    def _on_frame(self, sock: socket.socket, _: int, __: float) -> None:
        with suppress(OSError):
            while True:
                frame, at, origin = self._arrivals.receive(sock)
                if origin[2] != socket.PACKET_OUTGOING:
                    with suppress(frames.BadFrame):
                        self._on_claim(frames.decode(frame), at)

    def _on_claim(self, claim: frames.Claim | None, now: float) -> None:
        """Record an ARP reply, a neighbor advertisement or a gratuitous ARP for one of the VIPs."""
        if claim is None or (target := self._by_address.get(claim.address)) is None:
            return
        node = self._nodes.get(claim.mac, claim.mac)
        if claim.gratuitous or target.forwarder is None:
            target.forwarder = node
        if claim.gratuitous:
            self._announcements.append((now, str(claim.address), node))
        elif claim.source_number is not None:
            number = target.arp_requests.newest(frames.SOURCE_COUNT, claim.source_number)
            if number is not None:
                target.arp_requests.record_reply(number, now, node)

    def _on_exchange(self, exchange: Exchange, sock: socket.socket, events: int, now: float) -> None:
        try:
            if events & selectors.EVENT_WRITE:
                exchange.write()
                self._selector.modify(sock, selectors.EVENT_READ, partial(self._on_exchange, exchange))
            elif (node := exchange.read()) is not None:
                exchange.target.requests.record_reply(exchange.number, now, node)
                self._close(exchange)
        except OSError, h11.ProtocolError, ValueError, RecursionError:
            self._close(exchange)

    def _close(self, exchange: Exchange) -> None:
        if exchange in self._open:
            self._open.discard(exchange)
            self._selector.unregister(exchange.sock)
            exchange.sock.close()

    # -- commands

    def _on_command(self, _: int, __: int, now: float) -> None:
        self._ended = not self._commands.run(now)

    def do_state(self, now: float) -> list[dict[str, Any]]:
        """Return the current state of all VIPs."""
        return [
            {
                "address": str(target.address),
                "good_since": None if target.udp is None else target.probes.good_since,
                "served_by": _last(target.probes.segments),
                "owners": list(target.arp_requests.summary(now - 0.5, now).responders),
                "owners_now": _last(target.arp_requests.segments),
            }
            for target in self.targets
        ]

    def do_result(self, _: float, since: float, until: float) -> dict[str, Any]:
        """Return the results of everything that was sent between two times.

        Call it after the deadline of the last probe.
        """
        return {
            "late_max": max((late for at, late in self._late if since <= at <= until), default=0.0),
            "waited_max": max((waited for at, waited in self._waits if since <= at <= until), default=0.0),
            "vips": [
                {
                    "address": str(target.address),
                    **{kind: asdict(log.summary(since, until)) for kind, log in target.logs().items()},
                    "announcements": [
                        [at, node]
                        for at, address, node in self._announcements
                        if address == str(target.address) and since <= at <= until
                    ],
                }
                for target in self.targets
            ],
        }

    def do_segments(self, _: float, since: float) -> list[dict[str, Any]]:
        """Return for each VIP when each node served it, and when each node replied to ARP or NDP.

        With several flows, the node that forwards the probes counts as the one that serves.  `pods` says
        whose pods served the HTTP requests.
        """
        return [
            {
                "address": str(target.address),
                "served": [_plain(s) for s in target.probes.segments if s.end >= since],
                "owners": [_plain(s) for s in target.arp_requests.segments if s.end >= since],
                "pods": [
                    _plain(s)
                    for s in join_by_node((s for s in target.requests.segments if s.end >= since), POD_GAP)
                ],
            }
            for target in self.targets
        ]


def _last(segments: deque[Segment]) -> list[str]:
    return list(segments[-1].responders) if segments else []


def _plain(segment: Segment) -> list[Any]:
    return [segment.start, segment.end, list(segment.responders)]


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m lab.client.queries", description=__doc__.splitlines()[0])
    parser.add_argument("--target", action="append", required=True, type=ProbeTarget.parse, metavar="JSON")
    parser.add_argument(
        "--mac", action="append", default=[], metavar="MAC=NODE", help="the MAC address of a node"
    )
    parser.add_argument("--quiet", action="store_true", help="fewer probes, which spares the processor")
    parser.add_argument("--probe-interval", type=float, default=PROBE_INTERVAL, metavar="SECONDS")
    options = parser.parse_args(argv)
    use_realtime_priority()
    client = Client(options.target, dict(pair.split("=", 1) for pair in options.mac))
    gc.freeze()
    client.run(QUIET_FACTOR if options.quiet else 1, options.probe_interval)
    return 0


if __name__ == "__main__":
    sys.exit(main())
