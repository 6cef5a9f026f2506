"""Keeps TCP and UDP flows to each VIP open, opens new ones, and asks each node whether it is there.

    python -m lab.nemesis.clients --namespace NAME --seed 1 --mtu 1500 --vip ADDRESS --node node-1=ADDRESS

It runs in the client's network namespace until its standard input ends.  Each line of its output is a JSON
list: the name of a record of `history`, and its fields.  Each flow sends at a fixed rate, or slower.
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
from lab.nemesis.history import Ended, Heard, Lost, Opened, Served, Stranger
from lab.nemesis.network import SERVICES, TCP_PORT, UDP_PORT

PORTS: Final = range(2000, 61000)
"""The source ports of flows.  The kernel must choose others for its own use."""
HEARTBEAT: Final = 0.1
"""Seconds between two questions to an address of a node."""
UDP_PATIENCE: Final = 2.0
TCP_PATIENCE: Final = 20.0
"""Seconds without an answer after which the client closes a connection."""
TICK: Final = 0.01
"""Seconds for which the client sleeps between two looks at its sockets.  That saves processor time."""
LARGE: Final = 0.2
"""Share of the flows whose requests nearly fill the MTU."""
HEADERS: Final = 120
"""Bytes that a large request leaves for headers."""
NUMBER_SIZE: Final = 8
"""A datagram begins with its number, in so many digits."""
_POD: Final = re.compile(rb'"node": "([^"]+)".*}')


class Habit(NamedTuple):
    """How some flows to each VIP behave.  When one ends, the next one begins."""

    protocol: str
    flows: int
    interval: float
    """Seconds between two requests."""
    requests: tuple[int, int]
    """The lowest and the highest number of requests of a flow."""


HABITS: Final = (
    Habit("TCP", 12, 0.4, (10, 150)),
    Habit("TCP", 4, 3.0, (3, 20)),
    Habit("TCP", 1, 0.3, (1, 1)),
    Habit("UDP", 4, 0.15, (30, 400)),
    Habit("UDP", 1, 0.1, (1, 1)),
)


def note(record: Opened | Stranger | Served | Lost | Ended | Heard) -> None:
    sys.stdout.write(json.dumps([type(record).__name__, *record]) + "\n")


def open_socket(address: str, kind: int) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind | socket.SOCK_NONBLOCK)


def draw_size(rng: random.Random, mtu: int) -> int:
    return mtu - HEADERS if rng.random() < LARGE else 32


class Loop:
    """Calls functions when their socket has data, or when their time has come."""

    def __init__(self) -> None:
        self.selector = selectors.DefaultSelector()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()

    def later(self, seconds: float, work: Callable[[], None]) -> None:
        heapq.heappush(self._timers, (time.monotonic() + seconds, next(self._order), work))

    def run(self) -> None:
        """Run until the standard input ends."""
        use_realtime_priority()
        gc.freeze()
        self.selector.register(sys.stdin, selectors.EVENT_READ)
        while True:
            now = time.monotonic()  # first, so that no timer overlooks an answer that has come in time
            for key, _ in self.selector.select(0):
                if key.data is None:
                    return
                key.data()
            while self._timers and self._timers[0][0] <= now:
                heapq.heappop(self._timers)[2]()
            time.sleep(TICK)


class Flow:
    """Sends some requests from one port, and then calls `done`."""

    kind: int
    target_port: int

    def __init__(self, loop: Loop, opened: Opened, interval: float, requests: int, size: int) -> None:
        self.done: Callable[[], None] = lambda: None
        self._loop, self._port = loop, opened.port
        self._interval, self._left, self._size = interval, requests, size
        self._pod, self._answered = "", 0.0
        self._sock = open_socket(opened.vip, self.kind)
        self._sock.bind(("", opened.port))
        self._target = opened.vip, self.target_port
        note(opened)

    def begin(self) -> None:
        raise NotImplementedError

    def _note_answer(self, pod: str, asked_at: float) -> None:
        if asked_at < self._answered:  # a node that has paused answers late
            return
        if pod != self._pod:
            note(Served(time.monotonic(), self._port, pod, self._answered))
        self._pod, self._answered = pod, asked_at

    def _close(self) -> None:
        self._loop.selector.unregister(self._sock)
        self._sock.close()


class Connection(Flow):
    kind, target_port = socket.SOCK_STREAM, TCP_PORT
    _asked_at = 0.0
    _text = b""

    def begin(self) -> None:
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sock.connect_ex(self._target)
        self._loop.selector.register(self._sock, selectors.EVENT_WRITE, self._connected)
        self._await_answer()

    def _connected(self) -> None:
        self._loop.selector.modify(self._sock, selectors.EVENT_READ, self._read)
        self._ask()

    def _await_answer(self) -> None:
        self._asked_at = time.monotonic()
        self._loop.later(TCP_PATIENCE, partial(self._give_up, self._asked_at))

    def _give_up(self, asked_at: float) -> None:
        """Close the connection if it has no answer.  The checker finds lost segments among the frames."""
        if self._asked_at == asked_at != self._answered:
            self._end()

    def _ask(self) -> None:
        if self._sock.fileno() < 0:
            return
        if not self._left:
            self._end()
            return
        self._left -= 1
        self._await_answer()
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
        self._text += data
        if not data:
            self._end("Closed by the server")
        elif found := _POD.search(self._text):
            self._text = b""
            self._note_answer(found[1].decode(), self._asked_at)
            self._loop.later(self._interval if self._left else 0, self._ask)

    def _end(self, reason: str = "") -> None:
        if self._sock.fileno() < 0:
            return
        if reason:
            note(Ended(time.monotonic(), self._port, reason))
        self._close()
        self._loop.later(self._interval, self.done)


class Stream(Flow):
    kind, target_port = socket.SOCK_DGRAM, UDP_PORT

    def begin(self) -> None:
        self._waiting: dict[int, float] = {}
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._read)
        self._send()

    def _send(self) -> None:
        number, self._left = self._left, self._left - 1
        self._waiting[number] = time.monotonic()
        with suppress(OSError):  # it counts as lost
            self._sock.sendto((b"%0*d" % (NUMBER_SIZE, number)).ljust(self._size), self._target)
        self._loop.later(UDP_PATIENCE, partial(self._judge, number))
        self._loop.later(self._interval, self._send if self._left else self.done)

    def _read(self) -> None:
        with suppress(BlockingIOError):
            while True:
                data, sender = self._sock.recvfrom(4096)
                answer = json.loads(data)
                if sender[:2] == self._target and (at := self._waiting.pop(int(answer["echo"]), None)):
                    self._note_answer(answer["node"], at)

    def _judge(self, number: int) -> None:
        if number in self._waiting:
            note(Lost(self._waiting.pop(number), self._port, number))
        if number == 1:
            self._close()


class Clients:
    def __init__(self, loop: Loop, rng: random.Random, mtu: int) -> None:
        self._loop, self._rng, self._mtu = loop, rng, mtu
        self._ports: Iterator[int] = iter(PORTS)

    def keep_busy(self, vip: str) -> None:
        for habit in HABITS:
            for _ in range(habit.flows):
                self._loop.later(self._rng.uniform(0, habit.interval), partial(self._open, vip, habit))

    def _open(self, vip: str, habit: Habit) -> None:
        opened = Opened(time.monotonic(), next(self._ports), habit.protocol, vip)
        size = draw_size(self._rng, self._mtu)
        make = Connection if habit.protocol == "TCP" else Stream
        flow = make(self._loop, opened, habit.interval, self._rng.randint(*habit.requests), size)
        flow.done = partial(self._open, vip, habit)
        flow.begin()

    def listen_to(self, node: str, address: str) -> None:
        sock = open_socket(address, socket.SOCK_DGRAM)
        port = next(port.target for port in SERVICES[0].ports if port.protocol == "UDP")

        def ask() -> None:
            with suppress(OSError):
                sock.sendto(b"?", (address, port))
            self._loop.later(HEARTBEAT, ask)

        def read() -> None:
            with suppress(BlockingIOError):
                while sock.recv(4096):
                    note(Heard(time.monotonic(), node, 6 if ":" in address else 4))

        self._loop.selector.register(sock, selectors.EVENT_READ, read)
        ask()


def make_parser(program: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=f"python -m lab.nemesis.{program}")
    parser.add_argument("--namespace", required=True, help="the network namespace in which it must run")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--mtu", type=int, required=True)
    return parser


def parse_inside(parser: argparse.ArgumentParser) -> argparse.Namespace:
    """Read the flags.  Exit unless this process is in the client's network namespace."""
    options = parser.parse_args()
    if not os.path.samefile("/proc/self/ns/net", netns.path(options.namespace)):
        parser.error(f"this process is not in the network namespace {options.namespace}")
    return options


def main() -> None:
    parser = make_parser("clients")
    parser.add_argument("--vip", action="append", required=True)
    parser.add_argument("--node", action="append", required=True, metavar="NAME=ADDRESS")
    options = parse_inside(parser)
    loop = Loop()
    clients = Clients(loop, random.Random(f"clients {options.seed}"), options.mtu)
    for text in options.node:
        clients.listen_to(*text.split("="))
    for vip in options.vip:
        clients.keep_busy(vip)
    loop.run()


if __name__ == "__main__":
    main()
