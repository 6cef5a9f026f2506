"""Opens TCP and UDP flows from a host or a pod of the lab to the pods of `servers.py`."""

from __future__ import annotations

import itertools
import os
import selectors
import socket
import struct
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple

from lab.host import netns
from tests.e2e.dead_nodes.servers import MAX_MESSAGE, PROTOCOLS, Reply, family_of
from tests.tools.waiting import PATIENCE

SOURCE_PORTS: Final = range(18000, 30000)
"""No program of the lab listens at these ports.  Node ports and the kernel's own choices are higher."""
FLOWS_AT_ONCE: Final = 300
QUIET_TIME: Final = 0.15
"""Seconds without any reply after which `Client.sample` gives up the remaining flows."""


class Target(NamedTuple):
    """The destination of a flow."""

    address: str
    port: int
    protocol: str = "TCP"


def ask(flow: socket.socket, timeout: float = PATIENCE) -> Reply:
    """Send a request on an open flow, and return the reply.  Raises OSError."""
    flow.settimeout(timeout)
    flow.send(b"?")
    return Reply.decode(flow.recv(MAX_MESSAGE))


class Client:
    """A network namespace that opens flows.  Each gets a new source port, and so a new conntrack entry."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._ports = itertools.cycle(SOURCE_PORTS)

    def connect(self, target: Target, timeout: float = PATIENCE) -> socket.socket:
        """Open a flow.  Raises OSError."""
        with ExitStack() as stack:
            flow = stack.enter_context(self._open_sockets([target])[0])
            flow.settimeout(timeout)
            flow.connect((target.address, target.port))
            stack.pop_all()
        return flow

    def sample(self, targets: Iterable[Target], count: int) -> dict[Target, set[Reply]]:
        """Open `count` flows to each target, and return the replies.  A busy machine may miss some."""
        replies: dict[Target, set[Reply]] = {target: set() for target in targets}
        flows = [*replies] * count
        for first in range(0, len(flows), FLOWS_AT_ONCE):
            for target, reply in self._ask_at_once(flows[first : first + FLOWS_AT_ONCE]):
                replies[target].add(reply)
        return replies

    def _ask_at_once(self, targets: Sequence[Target]) -> list[tuple[Target, Reply]]:
        replies = []
        with ExitStack() as stack, selectors.DefaultSelector() as selector:
            for flow, target in zip(self._open_sockets(targets), targets, strict=True):
                stack.enter_context(flow).setblocking(False)
                flow.connect_ex((target.address, target.port))
                selector.register(flow, selectors.EVENT_WRITE, (flow, target))
            while selector.get_map() and (ready := selector.select(QUIET_TIME)):
                for key, _ in ready:
                    flow, target = selector.unregister(key.fileobj).data
                    with suppress(OSError):  # the flow is refused
                        if key.events == selectors.EVENT_WRITE:
                            flow.send(b"?")
                            selector.register(flow, selectors.EVENT_READ, key.data)
                        else:
                            replies.append((target, Reply.decode(flow.recv(MAX_MESSAGE))))
        return replies

    def _open_sockets(self, targets: Sequence[Target]) -> list[socket.socket]:
        def open_all() -> list[socket.socket]:
            assert os.path.samefile("/proc/thread-self/ns/net", netns.path(self._namespace))
            return [socket.socket(family_of(each.address), PROTOCOLS[each.protocol]) for each in targets]

        flows = netns.inside(self._namespace, open_all)
        for flow in flows:
            # Close with a reset, so that no TIME_WAIT keeps the port.
            flow.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            flow.bind(("", next(self._ports)))
        return flows
