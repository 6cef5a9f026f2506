"""Generates the client traffic of the chaos test (the nemesis), and reports what happens to it.

    python -m lab.nemesis.clients --namespace NAME --seed 1 --mtu 1500 --vip ADDRESS --node node-1=ADDRESS

The program keeps TCP and UDP flows open to each VIP, and opens new ones.  It also sends heartbeats to each
node's own address, which show when a node was unreachable.

It runs in the client's network namespace until its standard input ends.  Each line of its output is a JSON
list: the name of a class in `history.py`, and its fields.  Each flow sends at a fixed rate, or slower.
"""

from __future__ import annotations

import argparse
import gc
import heapq
import itertools
import json
import os
import random
import re
import selectors
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from lab.host import netns
from lab.host.realtime import use_realtime_priority
from lab.nemesis.history import BrokenConnection, FlowStart, Heartbeat, LostDatagram, PodChange, WrongSource
from lab.nemesis.network import SERVICES, TCP_PORT, UDP_PORT

PORTS: Final = range(2000, 61000)
"""The source ports of flows.  The kernel must choose others for its own use."""
HEARTBEAT_INTERVAL: Final = 0.1
"""Seconds between two heartbeats to an address of a node."""
UDP_TIMEOUT: Final = 2.0
"""Seconds without a reply after which a datagram counts as lost."""
TCP_TIMEOUT: Final = 20.0
"""Seconds without a response after which the client closes a connection."""
POLL_INTERVAL: Final = 0.01
"""Seconds for which the client sleeps between two looks at its sockets.  That saves processor time."""
LARGE_FLOW_SHARE: Final = 0.2
"""Share of the flows whose requests nearly fill the MTU."""
HEADER_SIZE: Final = 120
"""Bytes that a large request leaves for headers."""
NUMBER_SIZE: Final = 8
"""Digits of the sequence number with which a datagram begins."""
_POD: Final = re.compile(rb'"node": "([^"]+)".*}')
"""Finds the name of the pod's node in a backend's response."""


class TrafficPattern(NamedTuple):
    """How a group of flows to each VIP behaves.  When a flow ends, a new one replaces it."""

    protocol: str
    flows: int
    """Number of flows that are open at once."""
    interval: float
    """Seconds between two requests."""
    requests: tuple[int, int]
    """The lowest and the highest number of requests of a flow."""


TRAFFIC_PATTERNS: Final = (
    TrafficPattern("TCP", 12, 0.4, (10, 150)),
    TrafficPattern("TCP", 4, 3.0, (3, 20)),
    TrafficPattern("TCP", 1, 0.3, (1, 1)),
    TrafficPattern("UDP", 4, 0.15, (30, 400)),
    TrafficPattern("UDP", 1, 0.1, (1, 1)),
)


def write_record(
    record: FlowStart | WrongSource | PodChange | LostDatagram | BrokenConnection | Heartbeat,
) -> None:
    """Print a record as a line of JSON, which `hunt.py` reads."""
    sys.stdout.write(json.dumps([type(record).__name__, *record]) + "\n")


def open_socket(address: str, kind: int) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind | socket.SOCK_NONBLOCK)


def draw_size(rng: random.Random, mtu: int) -> int:
    """Choose the size of a flow's requests: small, or close to the MTU."""
    return mtu - HEADER_SIZE if rng.random() < LARGE_FLOW_SHARE else 32


class Loop:
    """A small event loop: calls functions when their socket is ready, or when their time has come."""

    def __init__(self) -> None:
        self.selector = selectors.DefaultSelector()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()

    def call_later(self, seconds: float, work: Callable[[], None]) -> None:
        heapq.heappush(self._timers, (time.monotonic() + seconds, next(self._order), work))

    def run(self) -> None:
        """Run until the standard input ends."""
        use_realtime_priority()
        gc.freeze()
        self.selector.register(sys.stdin, selectors.EVENT_READ)
        while True:
            now = time.monotonic()  # first, so that no timer misses a reply that has come in time
            for key, _ in self.selector.select(0):
                if key.data is None:
                    return
                key.data()
            while self._timers and self._timers[0][0] <= now:
                heapq.heappop(self._timers)[2]()
            time.sleep(POLL_INTERVAL)


class Flow:
    """Base class of a flow that sends some requests from one source port, and then calls `on_done`."""

    kind: int
    target_port: int

    def __init__(self, loop: Loop, start: FlowStart, interval: float, requests: int, size: int) -> None:
        self.on_done: Callable[[], None] = lambda: None
        self._loop, self._port = loop, start.port
        self._interval, self._requests_left, self._size = interval, requests, size
        self._pod, self._last_replied_request_at = "", 0.0
        self._sock = open_socket(start.vip, self.kind)
        self._sock.bind(("", start.port))
        self._target = start.vip, self.target_port
        write_record(start)

    def begin(self) -> None:
        raise NotImplementedError

    def _record_reply(self, pod: str, requested_at: float) -> None:
        """Record a reply, if it is the first one or comes from another pod than the last one."""
        if requested_at < self._last_replied_request_at:  # a late reply from a node that was paused
            return
        if pod != self._pod:
            write_record(PodChange(time.monotonic(), self._port, pod, self._last_replied_request_at))
        self._pod, self._last_replied_request_at = pod, requested_at

    def _close(self) -> None:
        self._loop.selector.unregister(self._sock)
        self._sock.close()


class TcpFlow(Flow):
    """HTTP requests on one connection.  Each request waits for the response to the one before."""

    kind, target_port = socket.SOCK_STREAM, TCP_PORT
    _requested_at = 0.0
    _response = b""

    def begin(self) -> None:
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sock.connect_ex(self._target)
        self._loop.selector.register(self._sock, selectors.EVENT_WRITE, self._connected)
        self._start_timeout()

    def _connected(self) -> None:
        self._loop.selector.modify(self._sock, selectors.EVENT_READ, self._read)
        self._send_request()

    def _start_timeout(self) -> None:
        self._requested_at = time.monotonic()
        self._loop.call_later(TCP_TIMEOUT, partial(self._handle_timeout, self._requested_at))

    def _handle_timeout(self, requested_at: float) -> None:
        """Close the connection if this request has no response.  The checker finds lost segments in the
        capture.
        """
        if self._requested_at == requested_at != self._last_replied_request_at:
            self._end()

    def _send_request(self) -> None:
        if self._sock.fileno() < 0:
            return
        if not self._requests_left:
            self._end()
            return
        self._requests_left -= 1
        self._start_timeout()
        try:
            self._sock.send(b"GET / HTTP/1.1\r\nX: ".ljust(self._size - 4, b"x") + b"\r\n\r\n")
        except OSError as problem:
            self._end(problem.strerror or "error")

    def _read(self) -> None:
        try:
            data = self._sock.recv(4096)
        except OSError as problem:
            self._end(problem.strerror or "error")
            return
        self._response += data
        if not data:
            self._end("Closed by the server")
        elif found := _POD.search(self._response):
            self._response = b""
            self._record_reply(found[1].decode(), self._requested_at)
            self._loop.call_later(self._interval if self._requests_left else 0, self._send_request)

    def _end(self, reason: str = "") -> None:
        """Close the connection.  `reason` is the error that has broken it, or empty for a normal end."""
        if self._sock.fileno() < 0:
            return
        if reason:
            write_record(BrokenConnection(time.monotonic(), self._port, reason))
        self._close()
        self._loop.call_later(self._interval, self.on_done)


class UdpFlow(Flow):
    """Numbered datagrams, which the backend echoes.  The numbers count down to 1."""

    kind, target_port = socket.SOCK_DGRAM, UDP_PORT

    def begin(self) -> None:
        self._waiting: dict[int, float] = {}
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._read)
        self._send()

    def _send(self) -> None:
        number, self._requests_left = self._requests_left, self._requests_left - 1
        self._waiting[number] = time.monotonic()
        with suppress(OSError):  # it counts as lost
            self._sock.sendto((b"%0*d" % (NUMBER_SIZE, number)).ljust(self._size), self._target)
        self._loop.call_later(UDP_TIMEOUT, partial(self._check_for_loss, number))
        self._loop.call_later(self._interval, self._send if self._requests_left else self.on_done)

    def _read(self) -> None:
        with suppress(BlockingIOError):
            while True:
                data, sender = self._sock.recvfrom(4096)
                reply = json.loads(data)
                if sender[:2] == self._target and (at := self._waiting.pop(int(reply["echo"]), None)):
                    self._record_reply(reply["node"], at)

    def _check_for_loss(self, number: int) -> None:
        """Record a datagram as lost if it still has no reply.  Close the socket after the last datagram."""
        if number in self._waiting:
            write_record(LostDatagram(self._waiting.pop(number), self._port, number))
        if number == 1:
            self._close()


class Clients:
    """Starts the flows and heartbeats, and gives each flow a source port of its own."""

    def __init__(self, loop: Loop, rng: random.Random, mtu: int) -> None:
        self._loop, self._rng, self._mtu = loop, rng, mtu
        self._ports: Iterator[int] = iter(PORTS)

    def start_traffic(self, vip: str) -> None:
        for pattern in TRAFFIC_PATTERNS:
            for _ in range(pattern.flows):
                self._loop.call_later(
                    self._rng.uniform(0, pattern.interval), partial(self._open, vip, pattern)
                )

    def _open(self, vip: str, pattern: TrafficPattern) -> None:
        start = FlowStart(time.monotonic(), next(self._ports), pattern.protocol, vip)
        size = draw_size(self._rng, self._mtu)
        make = TcpFlow if pattern.protocol == "TCP" else UdpFlow
        flow = make(self._loop, start, pattern.interval, self._rng.randint(*pattern.requests), size)
        flow.on_done = partial(self._open, vip, pattern)
        flow.begin()

    def start_heartbeat(self, node: str, address: str) -> None:
        """Send heartbeats to the UDP backend on a node's own address, and record each reply."""
        sock = open_socket(address, socket.SOCK_DGRAM)
        port = next(port.target for port in SERVICES[0].ports if port.protocol == "UDP")

        def send() -> None:
            with suppress(OSError):
                sock.sendto(b"?", (address, port))
            self._loop.call_later(HEARTBEAT_INTERVAL, send)

        def read() -> None:
            with suppress(BlockingIOError):
                while sock.recv(4096):
                    write_record(Heartbeat(time.monotonic(), node, 6 if ":" in address else 4))

        self._loop.selector.register(sock, selectors.EVENT_READ, read)
        send()


def make_parser(program: str) -> argparse.ArgumentParser:
    """Return a parser for the flags that this program shares with `senders.py`."""
    parser = argparse.ArgumentParser(prog=f"python -m lab.nemesis.{program}")
    parser.add_argument("--namespace", required=True, help="the network namespace in which it must run")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--mtu", type=int, required=True)
    return parser


def parse_in_namespace(parser: argparse.ArgumentParser) -> argparse.Namespace:
    """Read the flags.  Exit unless this process is in the client's network namespace."""
    options = parser.parse_args()
    if not os.path.samefile("/proc/self/ns/net", netns.path(options.namespace)):
        parser.error(f"this process is not in the network namespace {options.namespace}")
    return options


def main() -> None:
    parser = make_parser("clients")
    parser.add_argument("--vip", action="append", required=True)
    parser.add_argument("--node", action="append", required=True, metavar="NAME=ADDRESS")
    options = parse_in_namespace(parser)
    loop = Loop()
    clients = Clients(loop, random.Random(f"clients {options.seed}"), options.mtu)
    for text in options.node:
        clients.start_heartbeat(*text.split("="))
    for vip in options.vip:
        clients.start_traffic(vip)
    loop.run()


if __name__ == "__main__":
    main()
