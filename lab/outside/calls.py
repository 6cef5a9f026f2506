"""Opens flows (calls) from the lab's pods to a `server.py`, which replies with the source that it sees.

Tests of egress use this to check SNAT.  The sockets are in the pods' network namespaces, so their packets
cannot leave the lab.
"""

from __future__ import annotations

import selectors
import socket
import time
from collections.abc import Iterable
from typing import Final, NamedTuple, Self

from lab.host import netns
from lab.node.pod_network import Pod
from lab.outside.server import MAX_REQUEST, PORT, family_of

REPEAT_INTERVAL: Final = 0.5
"""Seconds after which a request over UDP is sent again."""
NO_REPLY: Final = "no answer"


class Reply(NamedTuple):
    """The source that the server sees, or why it has not replied."""

    address: str = ""
    port: int = 0
    error: str = ""


class Call:
    """A TCP connection or a UDP flow from a pod.  A connection sends its SYN at once."""

    def __init__(self, pod: Pod, server: str, protocol: str = "TCP", *, source_port: int = 0) -> None:
        self.pod, self.server, self.protocol = pod, server, protocol
        kind = socket.SOCK_STREAM if protocol == "TCP" else socket.SOCK_DGRAM
        self.sock = netns.open_socket(pod.netns, family_of(server), kind | socket.SOCK_NONBLOCK)
        self.sock.bind((pod.addresses[":" in server], source_port))
        self.sock.connect_ex((server, PORT))
        self._received = b""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.sock.close()

    def __repr__(self) -> str:
        return f"{self.protocol} from {self.pod.name} to {self.server}"

    @property
    def source_port(self) -> int:
        return int(self.sock.getsockname()[1])

    def send(self, size: int = 1) -> None:
        """Send a request of `size` bytes.  Raises OSError."""
        self.sock.send(b"\n".rjust(size))

    def read(self) -> Reply | None:
        """Read the reply, or return None if it is not complete yet.  Raises OSError."""
        data = self.sock.recv(MAX_REQUEST)
        if not data:
            return Reply(error="closed by the server")
        self._received += data
        if not self._received.endswith(b"\n"):
            return None
        address, port = self._received.split()[-2:]
        self._received = b""
        return Reply(address.decode(), int(port))

    def drop_old_replies(self) -> None:
        """Read the replies to earlier requests, so that they do not count for the next one."""
        try:
            while self.sock.recv(MAX_REQUEST, socket.MSG_PEEK):
                self.read()
        except BlockingIOError:
            return


def ask(calls: Iterable[Call], timeout: float, *, size: int = 1) -> dict[Call, Reply]:
    """Send a request of `size` bytes on each flow, and wait at most `timeout` seconds for the replies."""
    replies = dict.fromkeys(calls, Reply(error=NO_REPLY))
    deadline = time.monotonic() + timeout
    with selectors.DefaultSelector() as selector:
        for call in replies:
            selector.register(call.sock, selectors.EVENT_WRITE, call)
        while selector.get_map() and time.monotonic() < deadline:
            ready = selector.select(min(REPEAT_INTERVAL, deadline - time.monotonic()))
            for key, _ in ready:
                if (reply := _step(key.data, key.events, size)) is None:
                    selector.modify(key.fileobj, selectors.EVENT_READ, key.data)
                else:
                    replies[key.data] = reply
                    selector.unregister(key.fileobj)
            for key in () if ready else tuple(selector.get_map().values()):
                if key.data.protocol == "UDP":
                    selector.modify(key.fileobj, selectors.EVENT_WRITE, key.data)
    return replies


def _step(call: Call, events: int, size: int) -> Reply | None:
    """Send the request or read the reply, whichever the socket is ready for.  Return None until there is a
    result.
    """
    try:
        if events == selectors.EVENT_READ:
            return call.read()
        call.drop_old_replies()
        call.send(size)
    except BlockingIOError:
        pass
    except OSError as problem:
        return Reply(error=problem.strerror or "error")
    return None
