"""Keeps TCP connections and UDP sessions to VIPs open, and opens new connections all the time.

Unlike those of `lab.client`, these clients never time out or reconnect, so a delay alone harms none of them.
They run in one thread, in the client's network namespace.  Times are CLOCK_MONOTONIC.
"""

from __future__ import annotations

import json
import socket
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import pairwise
from typing import Final

from lab.host import netns
from lab.lan import Host
from lab.wires import check_inside

TCP_PORT: Final = 80
UDP_PORT: Final = 8000
FLOWS: Final = 10
"""Number of open connections to each VIP, and of sessions."""
INTERVAL: Final = 0.1
"""Seconds between two requests of a flow, and between two new connections to a VIP."""
_REQUEST: Final = b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n"


class Connection:
    """A TCP connection that sends the next HTTP request when it has the last response."""

    def __init__(self, vip: str) -> None:
        self.vip = vip
        self.sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self.worked_at = 0.0
        """When it sent the last request that has got a response."""
        self.error = ""
        """Why it has ended."""
        self._sent_at: float | None = None
        self.sock.connect_ex((vip, TCP_PORT))  # `send` reports the result

    def __repr__(self) -> str:
        return f"TCP to {self.vip}: {self.error or 'open'}"

    def step(self) -> None:
        try:
            while self._sent_at is not None:
                if not (data := self.sock.recv(4096)):
                    raise ConnectionError("closed by the pod")
                if data.endswith(b"}\n"):
                    self.worked_at, self._sent_at = self._sent_at, None
            now = time.monotonic()
            self.sock.send(_REQUEST)
            self._sent_at = now
        except BlockingIOError:
            pass
        except OSError as error:
            self.error = self.error or str(error)


class Session:
    """A UDP flow that needs the same pod, and the same source address and port there, as DTLS does."""

    def __init__(self, vip: str) -> None:
        self.vip = vip
        self.sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.worked_at = 0.0
        """When it sent the last datagram that has got a reply."""
        self.paths: list[tuple[str, str]] = []
        """The pod's node and the source that the pod has seen: at first, and after each change."""

    def __repr__(self) -> str:
        return f"UDP to {self.vip}: {self.paths}"

    def step(self) -> None:
        with suppress(BlockingIOError):
            while True:
                reply = json.loads(self.sock.recv(4096))
                sent_at, path = float(reply["echo"]), (reply["node"], reply["source"])
                if sent_at > self.worked_at:  # a node that wakes up replies to old datagrams
                    if self.paths[-1:] != [path]:
                        self.paths.append(path)
                    self.worked_at = sent_at
        with suppress(BlockingIOError):
            self.sock.sendto(str(time.monotonic()).encode(), (self.vip, UDP_PORT))


class Clients:
    """The flows to some IPv4 VIPs.  Other threads may read the results at any time."""

    def __init__(self, host: Host, vips: Iterable[str]) -> None:
        """Open the flows.  Raises LabError outside the host's network namespace."""
        check_inside(host)
        self._host = host
        self._served_at: dict[str, list[float]] = {vip: [] for vip in vips}
        self.connections = [Connection(vip) for vip in self._served_at for _ in range(FLOWS)]
        self.sessions = [Session(vip) for vip in self._served_at for _ in range(FLOWS)]
        self.refused: list[Connection] = []
        """The new connections that were refused, or reset before their first response."""
        self._new: list[Connection] = []

    def list_ended(self, since: float) -> list[Connection]:
        """Return the open connections that have ended, or have not worked since this time."""
        return [each for each in self.connections if each.error or each.worked_at <= since]

    def list_broken(self, since: float) -> list[Session]:
        """Return the sessions that have another pod or source now, or have not worked since this time."""
        return [each for each in self.sessions if each.worked_at <= since or each.paths[-1] != each.paths[0]]

    def are_waiting(self, since: float) -> bool:
        """Return whether a flow has neither worked since this time, nor ended."""
        times = [each.worked_at for each in self.connections if not each.error]
        return min(times + [each.worked_at for each in self.sessions]) <= since

    def measure_outage(self, vip: str, start: float, end: float) -> float:
        """Return the longest part of a period in which no new connection got a response, in seconds."""
        times = [start, *(at for at in self._served_at[vip] if start < at < end), end]
        return max(later - earlier for earlier, later in pairwise(times))

    def run(self, stop: threading.Event) -> None:
        """Send until `stop` is set, and close all flows."""
        flows: list[Connection | Session] = [*self.connections, *self.sessions]
        try:
            check_inside(self._host)
            while not stop.is_set():
                self._step_new_connections()
                for first in range(FLOWS):  # in groups, so that a short false alarm meets some packets
                    for flow in flows[first::FLOWS]:
                        flow.step()
                    time.sleep(INTERVAL / FLOWS)
        finally:
            for flow in (*flows, *self._new):
                flow.sock.close()

    def _step_new_connections(self) -> None:
        self._new += map(Connection, self._served_at)
        for connection in tuple(self._new):
            connection.step()
            if connection.worked_at:
                self._served_at[connection.vip].append(time.monotonic())
            elif connection.error:
                self.refused.append(connection)
            else:
                continue
            connection.sock.close()
            self._new.remove(connection)


@contextmanager
def run_clients(host: Host, vips: Iterable[str]) -> Iterator[Clients]:
    """Run clients on a host during a `with` block."""
    clients, stop = netns.inside(host.netns, lambda: Clients(host, vips)), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(netns.inside, host.netns, lambda: clients.run(stop))
        try:
            yield clients
        finally:
            stop.set()
            running.result()


def find_pod(host: Host, vip: str) -> str:
    """Return the node whose pod serves a new connection from a host; "" if none does within a second."""

    def request() -> str:
        check_inside(host)
        with socket.create_connection((vip, TCP_PORT), 1) as sock, sock.makefile("rb") as response:
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return str(json.loads(response.read().partition(b"\r\n\r\n")[2])["node"])

    try:
        return netns.inside(host.netns, request)
    except OSError, ValueError:
        return ""
