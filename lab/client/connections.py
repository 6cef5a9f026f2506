"""Keeps TCP connections open to each VIP, and counts those that break.

    python -m lab.client.connections --target 172.30.0.200=80

It runs on the lab's test client, and shows whether a failover resets connections.  Each connection regularly
sends a few bytes, as the body of an endless HTTP request.  After a reset it is opened again.

This program is separate from `queries.py` and has normal priority, so that it does not delay the probes that
measure outages.  `commands.py` describes its input and output.  Times are CLOCK_MONOTONIC.
"""

from __future__ import annotations

import argparse
import fcntl
import gc
import math
import select
import socket
import sys
import termios
import time
from collections import Counter, deque
from itertools import cycle
from typing import Final, NamedTuple

from lab.client.commands import Commands

COUNT: Final = 100
"""Number of connections to each VIP, by default."""
SEND_INTERVAL: Final = 0.05
"""Seconds between two messages on a connection, by default."""
GROUPS: Final = 10
"""Number of groups of connections.  The groups send one after another, to avoid bursts.

With fewer connections than `COUNT`, there are fewer groups, because each wakeup costs CPU time.
"""
CONNECT_DEADLINE: Final = 1.0
MAX_LIFETIMES: Final = 1000
PORTS: Final = cycle(range(10_000, 32_768))
"""Source ports for new connections.  Each new connection uses the next port.

If a port was used again soon, a backend could still know it from a lost connection.  Then it would not reset
the new connection when the VIP moves there.
"""
REQUEST: Final = b"POST / HTTP/1.1\r\nHost: vip\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n"
CHUNK: Final = b"1\r\n.\r\n"
MAX_UNACKNOWLEDGED: Final = 8 * len(CHUNK)
"""A connection counts as stalled if more than this many bytes are not acknowledged."""


class Lifetime(NamedTuple):
    """The period in which one TCP connection was open."""

    opened_at: float
    ended_at: float
    """Time at which the connection ended; infinity while it is open."""


class Connection:
    """A connection to a VIP that is opened again after each reset, and the lifetimes of the previous ones."""

    def __init__(self, address: str, port: int) -> None:
        self.address = address
        self._port = port
        self._sock: socket.socket | None = None
        self.node = ""
        """The node whose pod serves the connection; empty until the pod has responded."""
        self._tried_at = 0.0
        self._opened_at: float | None = None
        self._ended: deque[Lifetime] = deque(maxlen=MAX_LIFETIMES)

    @property
    def open(self) -> bool:
        return self._opened_at is not None

    def send(self, now: float) -> None:
        """Send the next bytes, or open the connection if it is closed."""
        try:
            if self._sock is None:
                self._connect(now)
            elif self._opened_at is not None:
                self._sock.send(CHUNK)
                self.node = self.node or self._sock.recv(256).decode(errors="replace").strip().split(" ")[-1]
            else:
                self._sock.send(REQUEST)  # raises BlockingIOError until the VIP has accepted the connection
                self._opened_at = now
        except BlockingIOError:
            if self._opened_at is None and now - self._tried_at > CONNECT_DEADLINE:
                self.end(now)
        except OSError:  # reset, refused or unreachable
            self.end(now)

    def _connect(self, now: float) -> None:
        self._tried_at = now
        self._sock = socket.socket(socket.AF_INET6 if ":" in self.address else socket.AF_INET)
        self._sock.setblocking(False)
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sock.bind(("", next(PORTS)))
        self._sock.connect((self.address, self._port))

    def end(self, now: float) -> None:
        if self._sock is not None:
            self._sock.close()
        if self._opened_at is not None:
            self._ended.append(Lifetime(self._opened_at, now))
        self._sock = self._opened_at = None
        self.node = ""

    def is_stalled(self) -> bool:
        """Return True if the connection is open but the VIP no longer acknowledges its segments."""
        if self._sock is None or self._opened_at is None:
            return False
        queued = fcntl.ioctl(self._sock, termios.TIOCOUTQ, bytes(4))
        return int.from_bytes(queued, sys.byteorder) > MAX_UNACKNOWLEDGED

    def at(self, moment: float) -> Lifetime | None:
        """Return when the connection that was open at `moment` began and ended; None if none was open."""
        lifetimes = [*self._ended]
        if self._opened_at is not None:
            lifetimes.append(Lifetime(self._opened_at, math.inf))
        return next((life for life in lifetimes if life.opened_at <= moment < life.ended_at), None)


class Connections:
    """All connections to all VIPs.  The methods `do_*` are the commands of the control channel."""

    def __init__(self, targets: list[tuple[str, int]], count: int) -> None:
        """Prepare `count` connections to each target, which is the address and port of a VIP."""
        self._by_address = {
            address: [Connection(address, port) for _ in range(count)] for address, port in targets
        }
        self._all = [connection for group in self._by_address.values() for connection in group]
        self._groups = min(GROUPS, math.ceil(GROUPS * count / COUNT))

    def run(self, interval: float) -> None:
        """Send data and run commands until the standard input ends.

        `interval`: seconds between two messages on a connection.
        """
        commands = Commands(self)
        due = time.monotonic()
        for group in cycle([self._all[number :: self._groups] for number in range(self._groups)]):
            while select.select([sys.stdin], [], [], max(0.0, due - time.monotonic()))[0]:
                if not commands.run(time.monotonic()):
                    return
            for connection in group:
                connection.send(time.monotonic())
            due = max(due + interval / self._groups, time.monotonic())

    def do_missing(self, _: float) -> int:
        """Return the number of connections that are not open."""
        return sum(not connection.open for connection in self._all)

    def do_renew(self, now: float) -> None:
        """Close all connections, so that they are opened again."""
        for connection in self._all:
            connection.end(now)

    def do_nodes(self, _: float, address: str = "") -> dict[str, int]:
        """Return the number of open connections to the pods of each node, for one VIP or for all."""
        connections = self._by_address[address] if address else self._all
        return Counter(connection.node for connection in connections if connection.node)

    def do_result(self, _: float, since: float, until: float) -> dict[str, list[int]]:
        """Return for each VIP the connections open at `since`, and how many of them had ended at `until`.

        A stalled connection is closed, and counts as ended.
        """
        result = {}
        for address, connections in self._by_address.items():
            for connection in connections:
                if connection.is_stalled():
                    connection.end(until)
            lifetimes = [life for connection in connections if (life := connection.at(since)) is not None]
            result[address] = [len(lifetimes), sum(life.ended_at <= until for life in lifetimes)]
        return result


def _target(text: str) -> tuple[str, int]:
    address, _, port = text.partition("=")
    return address, int(port)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m lab.client.connections", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--target", action="append", required=True, type=_target, metavar="ADDRESS=PORT")
    parser.add_argument("--count", type=int, default=COUNT, help="connections to each VIP")
    parser.add_argument("--interval", type=float, default=SEND_INTERVAL, help="seconds between two messages")
    options = parser.parse_args(argv)
    connections = Connections(options.target, options.count)
    gc.freeze()
    connections.run(options.interval)
    return 0


if __name__ == "__main__":
    sys.exit(main())
