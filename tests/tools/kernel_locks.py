"""Finds calls on an event loop that can wait for the kernel's RTNL lock.

The lock is global, so no test may hold it.
"""

import socket
from functools import partial
from unittest.mock import patch

import anyio.to_thread
import trio

from crier.net.ebpf.hooks import Tcx
from lab.host import netns

_MEMBERSHIPS = {(263, 1), (263, 2), (socket.IPPROTO_IPV6, 20), (socket.IPPROTO_IPV6, 21)}
"""The socket options that join and leave a multicast group, for packet sockets and for IPv6."""


def _is_rtnetlink(sock, *_):
    return (sock.family, sock.proto) == (socket.AF_NETLINK, socket.NETLINK_ROUTE)


def record_waits(monkeypatch) -> tuple[list[str], list[str]]:
    """Return two lists that get the names of such calls: those on an event loop, and those in threads."""
    on_loop, in_threads = [], []

    def watch(owner, name, can_wait=lambda *_: True):
        function = getattr(owner, name)

        def record(*arguments):
            if can_wait(*arguments):
                (on_loop if trio.lowlevel.in_trio_run() else in_threads).append(name)
            return function(*arguments)

        monkeypatch.setattr(owner, name, record)

    watch(socket, "if_nameindex")
    watch(Tcx, "query")
    for name in ("send", "sendto", "sendall"):
        watch(socket.socket, name, _is_rtnetlink)
    watch(socket.socket, "setsockopt", lambda _, *option: option[:2] in _MEMBERSHIPS)
    return on_loop, in_threads


def run_inside(namespace, function, *arguments):
    """Run a coroutine function in a network namespace.  trio's own worker threads would be in any other."""

    async def run_sync(work, *more, **_):
        await trio.lowlevel.checkpoint()
        return netns.inside(namespace, partial(work, *more))

    with (
        patch.object(trio.to_thread, "run_sync", run_sync),
        patch.object(anyio.to_thread, "run_sync", run_sync),
    ):
        return netns.inside(namespace, partial(trio.run, function, *arguments))
