"""Generates the egress traffic of the chaos test (the nemesis): flows that pods open to the client.

    python -m lab.nemesis.senders --namespace NAME --seed 1 --mtu 1500 --pod NAMESPACE=NODE=VIP=CLIENT

The client must see the VIP, the address of the pod's LoadBalancer Service, as the source (SNAT).  This
program plays both ends, and runs like `clients.py`.  Once a pod has opened a flow, the client sends the
requests and the pod replies.  So at the switch these flows look like the client's own, and the checker has
the same rules for both.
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
    UDP_TIMEOUT,
    Flow,
    Loop,
    TcpFlow,
    TrafficPattern,
    UdpFlow,
    draw_size,
    make_parser,
    open_socket,
    parse_in_namespace,
    write_record,
)
from lab.nemesis.history import FlowStart, WrongSource

TRAFFIC_PATTERNS: Final = (
    TrafficPattern("TCP", 3, 0.4, (10, 150)),
    TrafficPattern("TCP", 1, 1.0, (1, 1)),
    TrafficPattern("UDP", 1, 0.2, (30, 200)),
    TrafficPattern("UDP", 1, 1.0, (1, 1)),
)
"""The flows of each pod, for each of its VIPs."""
GREETING: Final = b"hello"
"""The datagram with which a pod opens a UDP flow."""


class Sender(NamedTuple):
    """A pod that sends from a VIP."""

    namespace: str
    """The pod's network namespace."""
    node: str
    vip: str
    client: str
    """The client's address, in the family of the VIP."""


class PodEnd:
    """The socket of a flow in the pod.  It replies to each request with the name of its node."""

    def __init__(self, loop: Loop, sender: Sender, kind: int) -> None:
        """Open the socket.  Raises OSError if the pod has no network namespace, as while its node boots."""
        self._loop, self._sender = loop, sender
        self._sock = netns.inside(sender.namespace, partial(open_socket, sender.vip, kind))

    def connect(self, port: int) -> None:
        self._sock.connect_ex((self._sender.client, port))
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._reply)

    def greet(self) -> None:
        with suppress(OSError):
            self._sock.send(GREETING)

    def _reply(self) -> None:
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


class OutgoingFlow(Flow):
    """Base class for the client's end of a flow that a pod opens."""

    pod_end: PodEnd

    def _accept_source(self, source: tuple[Any, ...]) -> bool:
        """Return True if the flow comes from the VIP.  Otherwise record that."""
        if source[0] != self._target[0]:
            write_record(WrongSource(time.monotonic(), self._port, source[0]))
            return False
        self._target = source[:2]
        return True

    def _close(self) -> None:
        super()._close()
        self._loop.call_later(UDP_TIMEOUT, self.pod_end.close)


class OutgoingTcpFlow(OutgoingFlow, TcpFlow):
    """Accepts the pod's connection, and then sends requests on it."""

    def begin(self) -> None:
        self._sock.listen()
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._accept)
        self.pod_end.connect(self._port)
        self._start_timeout()

    def _accept(self) -> None:
        with self._sock as listener:
            self._loop.selector.unregister(listener)
            self._sock, source = listener.accept()
        self._sock.setblocking(False)
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._read)
        if self._accept_source(source):
            self._send_request()
        else:
            self._end()


class OutgoingUdpFlow(OutgoingFlow, UdpFlow):
    """Waits for the pod's greeting, and then sends requests to its source."""

    _is_greeted = False

    def begin(self) -> None:
        self._loop.selector.register(self._sock, selectors.EVENT_READ, self._read_greeting)
        self.pod_end.connect(self._port)
        self.pod_end.greet()
        self._loop.call_later(UDP_TIMEOUT, self._end_if_not_greeted)

    def _read_greeting(self) -> None:
        if self._accept_source(self._sock.recvfrom(len(GREETING))[1]):
            self._is_greeted = True
            self._loop.selector.unregister(self._sock)
            super().begin()

    def _end_if_not_greeted(self) -> None:
        if not self._is_greeted:
            self._close()
            self.on_done()


class Senders:
    """Starts the flows of the pods, and gives each flow a client port of its own."""

    def __init__(self, loop: Loop, rng: random.Random, mtu: int) -> None:
        self._loop, self._rng, self._mtu = loop, rng, mtu
        self._ports = reversed(PORTS)  # `clients.py` begins at the other end

    def start_traffic(self, sender: Sender) -> None:
        for pattern in TRAFFIC_PATTERNS:
            for _ in range(pattern.flows):
                self._loop.call_later(
                    self._rng.uniform(0, pattern.interval), partial(self._open, sender, pattern)
                )

    def _open(self, sender: Sender, pattern: TrafficPattern) -> None:
        make = OutgoingTcpFlow if pattern.protocol == "TCP" else OutgoingUdpFlow
        again = partial(self._open, sender, pattern)
        try:
            pod_end = PodEnd(self._loop, sender, make.kind)
        except OSError:
            self._loop.call_later(pattern.interval, again)
            return
        start = FlowStart(time.monotonic(), next(self._ports), pattern.protocol, sender.vip, sender.node)
        size = draw_size(self._rng, self._mtu)
        flow = make(self._loop, start, pattern.interval, self._rng.randint(*pattern.requests), size)
        flow.pod_end, flow.on_done = pod_end, again
        flow.begin()


def main() -> None:
    parser = make_parser("senders")
    parser.add_argument("--pod", action="append", required=True, metavar="NAMESPACE=NODE=VIP=CLIENT")
    options = parse_in_namespace(parser)
    loop = Loop()
    senders = Senders(loop, random.Random(f"senders {options.seed}"), options.mtu)
    for text in options.pod:
        senders.start_traffic(Sender(*text.split("=")))
    loop.run()


if __name__ == "__main__":
    main()
