"""Sends requests to the application at steady rates, and prints each `Attempt` as a JSON array.

    python -m lab.application.clients --netns NAME --seconds 300 TARGET...

Each `Target` is a JSON array.  The program prints `READY` when all targets work.  After SIGTERM or
`--seconds`, it waits for the result of each attempt, and exits.  It sends nothing outside the lab's network
namespace with that name.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import signal
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext, suppress
from itertools import count
from typing import Any, Final, TypeAlias

from lab.application.attempts import FLOWS, HANGS, REQUEST_TIMEOUT, TIMEOUT, Attempt, Target
from lab.application.server import END_OF_HEADER, MAX_MESSAGE
from lab.host import netns

READY: Final = "ready"
INTERVALS: Final = {"connect": 0.05, "request": 0.1, "query": 0.05, "stream": 0.25, "busy": 0.5}
"""Mean seconds between two attempts; for `stream` and `busy`, of each flow."""
WARM_UP: Final = 20
"""The number of attempts in a row that must succeed before the measurement."""
REQUEST: Final = b"GET / HTTP/1.1\r\nHost: application\r\n\r\n"

OpenSocket: TypeAlias = Callable[[], AbstractContextManager[socket.socket]]
Send: TypeAlias = Callable[[socket.socket], Awaitable[str]]


class BadReply(OSError):
    """Raised for an HTTP error, the end of a connection, or a reply from a pod of another Service."""


def describe(problem: OSError) -> str:
    return str(problem) if isinstance(problem, BadReply) else type(problem).__name__


class Client:
    """Tests one target.  Methods that send raise OSError, or return the name of the pod that replied."""

    def __init__(self, target: Target, stopped: asyncio.Event, tasks: asyncio.TaskGroup) -> None:
        self._target, self._stopped, self._tasks = target, stopped, tasks
        self._loop = asyncio.get_running_loop()
        self._destination = (target.address, target.port)

    async def warm_up(self) -> None:
        """Wait until the target works."""
        is_udp = self._target.kind in ("query", "stream")
        open_socket, send = (self._open_udp, self._query) if is_udp else (self._open_tcp, self._connect)
        successes = 0
        while successes < WARM_UP and not self._stopped.is_set():
            try:
                with open_socket() as sock:
                    await asyncio.wait_for(send(sock), TIMEOUT)
                successes += 1
            except OSError:
                successes = 0
            await asyncio.sleep(INTERVALS["connect"])

    def start(self) -> None:
        match self._target.kind:
            case "connect":
                self._tasks.create_task(self._repeat(self._open_tcp, self._connect, TIMEOUT))
            case "request":
                self._tasks.create_task(self._repeat(self._open_tcp, self._connect, REQUEST_TIMEOUT))
            case "query":
                self._tasks.create_task(self._repeat(self._open_udp, self._query, TIMEOUT))
            case "stream":
                self._start_flows(self._stream)
            case "busy" | "idle":
                self._start_flows(self._keep_connection)

    def _start_flows(self, run: Callable[[], Coroutine[Any, Any, None]]) -> None:
        async def run_later(delay: float) -> None:
            await asyncio.sleep(delay)
            await run()

        for number in range(FLOWS):
            self._tasks.create_task(run_later(INTERVALS["busy"] * number / FLOWS))

    # -- single attempts

    async def _repeat(self, open_socket: OpenSocket, send: Send, seconds: float) -> None:
        while not self._stopped.is_set():
            self._tasks.create_task(self._attempt(open_socket, send, seconds))
            # In step with a round-robin balancer, one client would get all the failures.
            await asyncio.sleep(INTERVALS[self._target.kind] * random.uniform(0.5, 1.5))

    async def _attempt(self, open_socket: OpenSocket, send: Send, seconds: float) -> None:
        began_at = time.time()
        with open_socket() as sock:
            try:
                async with asyncio.timeout(seconds):
                    self._record(sock, began_at, await send(sock), "")
            except OSError as problem:
                self._record(sock, began_at, "", describe(problem))

    def _record(self, sock: socket.socket, began_at: float, pod: str, error: str) -> None:
        attempt = Attempt(self._target.name, began_at, time.time(), pod, error, sock.getsockname()[1])
        print(json.dumps(attempt))

    def _open_tcp(self) -> socket.socket:
        return self._open(socket.SOCK_STREAM)

    def _open_udp(self) -> socket.socket:
        return self._open(socket.SOCK_DGRAM)

    def _open(self, kind: socket.SocketKind) -> socket.socket:
        sock = socket.socket(socket.AF_INET6 if ":" in self._target.address else socket.AF_INET, kind)
        sock.setblocking(False)
        return sock

    def _check_pod(self, name: bytes) -> str:
        pod = name.decode(errors="replace").strip()
        if not pod.startswith(f"{self._target.app}-"):
            raise BadReply(f"reply from {pod}")
        return pod

    async def _connect(self, sock: socket.socket) -> str:
        """Open a connection, and send its first request."""
        await self._loop.sock_connect(sock, self._destination)
        return await self._request(sock)

    async def _request(self, sock: socket.socket) -> str:
        await self._loop.sock_sendall(sock, REQUEST)
        response = b""
        while not (body := response.partition(END_OF_HEADER)[2]).endswith(b"\n"):
            response += await self._receive(sock)
        if (status := response.split()[1]) != b"200":
            raise BadReply(f"status {status.decode()}")
        return self._check_pod(body)

    async def _receive(self, sock: socket.socket) -> bytes:
        if not (data := await self._loop.sock_recv(sock, MAX_MESSAGE)):
            raise BadReply("closed")
        return data

    async def _query(self, sock: socket.socket) -> str:
        sock.connect(self._destination)
        sock.send(b"query")
        return self._check_pod((await self._receive(sock)).split()[-1])

    # -- flows

    async def _stream(self) -> None:
        """Send numbered datagrams from one source port, without waiting for the replies."""
        replies: dict[bytes, asyncio.Future[bytes]] = {}
        numbers = count()

        def receive(sock: socket.socket) -> None:
            with suppress(OSError):
                number, _, pod = sock.recv(MAX_MESSAGE).partition(b" ")
                if (reply := replies.pop(number, None)) is not None and not reply.done():
                    reply.set_result(pod)

        async def send(sock: socket.socket) -> str:
            number = b"%d" % next(numbers)
            reply = replies[number] = self._loop.create_future()
            sock.sendto(number, self._destination)
            return self._check_pod(await reply)

        with self._open_udp() as sock:
            self._loop.add_reader(sock, receive, sock)
            await self._repeat(lambda: nullcontext(sock), send, TIMEOUT)
            await asyncio.sleep(TIMEOUT)
            self._loop.remove_reader(sock)

    async def _keep_connection(self) -> None:
        """Hold a connection, and replace it when it ends."""
        while not self._stopped.is_set():
            # The clients of the kind `connect` count the connections that do not open.
            with self._open_tcp() as sock, suppress(OSError):
                async with asyncio.timeout(TIMEOUT):
                    pod = await self._connect(sock)
                await self._hold(sock, pod)
            await asyncio.sleep(INTERVALS["busy"])

    async def _hold(self, sock: socket.socket, pod: str) -> None:
        """Use a connection until it ends, or until the watch does.  Record a failure."""
        is_busy, since = self._target.kind == "busy", time.time()
        try:
            while is_busy and not self._stopped.is_set():
                await asyncio.sleep(INTERVALS["busy"])
                since = time.time()
                if not await self._finishes_in_watch(self._request(sock)):
                    self._record(sock, since, pod, HANGS)
            if not is_busy:
                await self._finishes_in_watch(self._receive(sock))
        except OSError as problem:
            self._record(sock, since if is_busy else time.time(), pod, describe(problem))
            return
        if not is_busy:
            try:
                async with asyncio.timeout(TIMEOUT):
                    await self._request(sock)
            except OSError:
                self._record(sock, since, pod, HANGS)

    async def _finishes_in_watch(self, work: Coroutine[Any, Any, object]) -> bool:
        """Run `work` until shortly after the end of the watch.  Return whether it finished, or raise."""
        task = asyncio.ensure_future(work)
        while not task.done():
            is_last_wait = self._stopped.is_set()
            await asyncio.wait([task], timeout=TIMEOUT)
            if is_last_wait and task.cancel():
                await asyncio.wait([task])
                return False
        task.result()
        return True


async def watch(targets: list[Target], seconds: float) -> None:
    loop, stopped = asyncio.get_running_loop(), asyncio.Event()
    loop.add_signal_handler(signal.SIGTERM, stopped.set)
    loop.call_later(seconds, stopped.set)
    async with asyncio.TaskGroup() as tasks:
        clients = [Client(target, stopped, tasks) for target in targets]
        await asyncio.gather(*(client.warm_up() for client in clients))
        for client in clients:
            client.start()
        print(READY, flush=True)


def is_inside(name: str) -> bool:
    """Return whether this process runs in the lab's network namespace with this name."""
    path = netns.path(name)
    return name.startswith("crier-") and path.exists() and os.path.samefile("/proc/self/ns/net", path)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--netns", required=True)
    parser.add_argument("--seconds", type=float, required=True)
    parser.add_argument("targets", nargs="+", type=lambda text: Target(*json.loads(text)), metavar="TARGET")
    options = parser.parse_args()
    if not is_inside(options.netns):
        sys.exit(f"this process is not in the lab's network namespace {options.netns}")
    asyncio.run(watch(options.targets, options.seconds))


if __name__ == "__main__":
    main()
