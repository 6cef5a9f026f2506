"""Lets pods open TCP and UDP flows to the client, which must see the address of their Service.

    python -m lab.nemesis.senders --namespace NAME --seed 1 --mtu 1500 --pod NAMESPACE=NODE=VIP=CLIENT

It plays both ends, and runs like `clients.py`.  As soon as a pod has opened a flow, the client asks and the
pod answers.  So these flows look like all others at the switch, and the checker has the same rules for them.
"""

from __future__ import annotations

import json
import random
import selectors
import socket
import time
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from lab.host import netns
from lab.nemesis.clients import (
    NUMBER_SIZE,
    PORTS,
    UDP_PATIENCE,
    Connection,
    Flow,
    Habit,
    Loop,
    Stream,
    draw_size,
    make_parser,
    note,
    open_socket,
    parse_inside,
)
from lab.nemesis.history import Opened, Stranger

HABITS: Final = (
    Habit("TCP", 3, 0.4, (10, 150)),
    Habit("TCP", 1, 1.0, (1, 1)),
    Habit("UDP", 1, 0.2, (30, 200)),
    Habit("UDP", 1, 1.0, (1, 1)),
)
"""For each pod and VIP."""
GREETING: Final = b"hello"


class Sender(NamedTuple):
    namespace: str
    node: str
    vip: str
    client: str
    """The client's address, in the family of the VIP."""


class PodEnd:
    """The socket of a flow in the pod.  It answers each request with the name of the node."""

    def __init__(self, loop: Loop, sender: Sender, kind: int) -> None:
        """Raises OSError if the pod has no network namespace, as while its node boots."""
        self._loop, self._sender = loop, sender
        self._sock = netns.inside(sender.namespace, partial(open_socket, sender.vip, kind))

    def connect(self, port: int) -> None:
        self._sock.connect_ex((self._sender.client, port))
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._answer)

    def greet(self) -> None:
        with suppress(OSError):
            self._sock.send(GREETING)

    def _answer(self) -> None:
        is_udp = self._sock.type == socket.SOCK_DGRAM
        try:
            while request := self._sock.recv(65535):
                if is_udp or request.endswith(b"\n"):
                    echo = request[:NUMBER_SIZE].decode()
                    self._sock.send(json.dumps({"node": self._sender.node, "echo": echo}).encode())
        except BlockingIOError:
            return
        except OSError:
            if is_udp:
                return
        self.close()  # the client gets a reset with its next request

    def close(self) -> None:
        if self._sock.fileno() >= 0:
            self._loop.selector.unregister(self._sock)
            self._sock.close()


class Outgoing(Flow):
    pod_end: PodEnd

    def _accept_source(self, source: tuple[Any, ...]) -> bool:
        """Return True if the flow comes from the VIP.  Otherwise record that."""
        if source[0] != self._target[0]:
            note(Stranger(time.monotonic(), self._port, source[0]))
            return False
        self._target = source[:2]
        return True

    def _close(self) -> None:
        super()._close()
        self._loop.later(UDP_PATIENCE, self.pod_end.close)


class OutgoingConnection(Outgoing, Connection):
    def begin(self) -> None:
        self._sock.listen()
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._accept)
        self.pod_end.connect(self._port)
        self._await_answer()

    def _accept(self) -> None:
        with self._sock as listener:
            self._loop.selector.unregister(listener)
            self._sock, source = listener.accept()
        self._sock.setblocking(False)
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._read)
        if self._accept_source(source):
            self._ask()
        else:
            self._end()


class OutgoingStream(Outgoing, Stream):
    _is_greeted = False

    def begin(self) -> None:
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._read_greeting)
        self.pod_end.connect(self._port)
        self.pod_end.greet()
        self._loop.later(UDP_PATIENCE, self._end_if_not_greeted)

    def _read_greeting(self) -> None:
        if self._accept_source(self._sock.recvfrom(len(GREETING))[1]):
            self._is_greeted = True
            self._loop.selector.unregister(self._sock)
            super().begin()

    def _end_if_not_greeted(self) -> None:
        if not self._is_greeted:
            self._close()
            self.done()


class Senders:
    def __init__(self, loop: Loop, rng: random.Random, mtu: int) -> None:
        self._loop, self._rng, self._mtu = loop, rng, mtu
        self._ports = reversed(PORTS)  # `clients.py` begins at the other end

    def keep_busy(self, sender: Sender) -> None:
        for habit in HABITS:
            for _ in range(habit.flows):
                self._loop.later(self._rng.uniform(0, habit.interval), partial(self._open, sender, habit))

    def _open(self, sender: Sender, habit: Habit) -> None:
        make = OutgoingConnection if habit.protocol == "TCP" else OutgoingStream
        again = partial(self._open, sender, habit)
        try:
            pod_end = PodEnd(self._loop, sender, make.kind)
        except OSError:
            self._loop.later(habit.interval, again)
            return
        opened = Opened(time.monotonic(), next(self._ports), habit.protocol, sender.vip, sender.node)
        size = draw_size(self._rng, self._mtu)
        flow = make(self._loop, opened, habit.interval, self._rng.randint(*habit.requests), size)
        flow.pod_end, flow.done = pod_end, again
        flow.begin()


def main() -> None:
    parser = make_parser("senders")
    parser.add_argument("--pod", action="append", required=True, metavar="NAMESPACE=NODE=VIP=CLIENT")
    options = parse_inside(parser)
    loop = Loop()
    senders = Senders(loop, random.Random(f"senders {options.seed}"), options.mtu)
    for text in options.pod:
        senders.keep_busy(Sender(*text.split("=")))
    loop.run()


if __name__ == "__main__":
    main()
