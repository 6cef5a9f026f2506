"""Finds the link-local address of an unnumbered peer from its IPv6 router advertisements.

`Discovery` takes the router's address from its advertisements, and decides when this host sends router
solicitations and advertisements of its own, which FRR requires.  This module does the I/O with a raw ICMPv6
socket, which needs CAP_NET_RAW.
"""

from __future__ import annotations

import fcntl
import random
import socket
import struct
from contextlib import suppress
from typing import Final

import anyio

from bgp_lite.host.socket_options import open_socket
from bgp_lite.wire.router_discovery import ADVERTISEMENT, ALL_ROUTERS, HOP_LIMIT, SOLICITATION, Discovery

_ICMP6_FILTER: Final = 1
_SIOCGIFHWADDR: Final = 0x8927
MAX_PACKET: Final = 1500
RETRY: Final = 2.0
"""Seconds until the socket is opened again after an error."""


class RouterFinder:
    """Finds the router on an interface, also if it is replaced later."""

    def __init__(self, interface: str, *, rng: random.Random) -> None:
        self._interface, self._rng = interface, rng
        self._core: Discovery | None = None
        self._changed = anyio.Event()
        self._rearm = anyio.Event()  # set to make the timer task read the deadline again
        self.problem = ""
        """Reason why the interface cannot be used, or "" if it can."""

    @property
    def router(self) -> str | None:
        """The router's link-local address without interface.  None if it is unknown."""
        return self._core.router if self._core else None

    async def wait(self) -> str:
        """Wait until the router is known, and return its address."""
        while self.router is None:
            await self._changed.wait()
        return self.router

    def lost(self) -> None:
        """Forget the router and search again, because it did not reply at its address."""
        if self._core is not None:
            self._core.lost(anyio.current_time())
            self._rearm.set()

    async def run(self) -> None:
        """Search for the router until cancelled.  If the interface is missing or down, try again later."""
        while True:
            try:
                # To join a group, the kernel waits for its RTNL lock.
                with await anyio.to_thread.run_sync(_open, self._interface) as sock:
                    self.problem = ""
                    mac = _mac(sock, self._interface)
                    self._core = Discovery(mac, rng=self._rng, now=anyio.current_time())
                    async with anyio.create_task_group() as tasks:
                        tasks.start_soon(self._receive, sock, self._core)
                        tasks.start_soon(self._run_timers, sock, self._core)
            except* OSError as problems:
                first: BaseException = problems
                while isinstance(first, BaseExceptionGroup):
                    first = first.exceptions[0]
                assert isinstance(first, OSError)
                self.problem = f"cannot look for a router at {self._interface}: {first.strerror or first}"
            self._core = None
            await anyio.sleep(RETRY)

    async def _receive(self, sock: socket.socket, core: Discovery) -> None:
        while True:
            await anyio.wait_readable(sock)
            try:
                data, ancillary, _, source = sock.recvmsg(MAX_PACKET, 64)
            except BlockingIOError:
                continue
            hop_limit = 0
            for level, kind, value in ancillary:
                if (level, kind) == (socket.IPPROTO_IPV6, socket.IPV6_HOPLIMIT):
                    (hop_limit,) = struct.unpack("@i", value)
            name = str(source[0]) if isinstance(source, tuple) else ""
            core.received(data, name, hop_limit, anyio.current_time())
            if core.router is not None:
                self._changed.set()
                self._changed = anyio.Event()
            self._rearm.set()

    async def _run_timers(self, sock: socket.socket, core: Discovery) -> None:
        scope = socket.if_nametoindex(self._interface)
        while True:
            self._rearm = anyio.Event()
            for send in core.tick(anyio.current_time()):
                with suppress(BlockingIOError):  # the next message follows soon
                    sock.sendto(send.data, (send.to, 0, 0, scope))
            with anyio.CancelScope(deadline=core.next_deadline()):
                await self._rearm.wait()


def _open(interface: str) -> socket.socket:
    protocol = socket.IPPROTO_ICMPV6
    # The socket stays open after this block, unless the block fails.
    with open_socket(socket.AF_INET6, socket.SOCK_RAW, protocol, device=interface) as sock:
        # In this filter, a set bit blocks an ICMPv6 type.
        allowed = {SOLICITATION, ADVERTISEMENT}
        words = [sum(1 << bit for bit in range(32) if word * 32 + bit not in allowed) for word in range(8)]
        sock.setsockopt(protocol, _ICMP6_FILTER, struct.pack("=8I", *words))
        scope = socket.if_nametoindex(interface)
        level = socket.IPPROTO_IPV6
        sock.setsockopt(level, socket.IPV6_MULTICAST_IF, scope)
        sock.setsockopt(level, socket.IPV6_MULTICAST_HOPS, HOP_LIMIT)
        sock.setsockopt(level, socket.IPV6_MULTICAST_LOOP, 0)
        sock.setsockopt(level, socket.IPV6_RECVHOPLIMIT, 1)
        group = socket.inet_pton(socket.AF_INET6, ALL_ROUTERS) + struct.pack("@I", scope)
        sock.setsockopt(level, socket.IPV6_JOIN_GROUP, group)
        return sock


def _mac(sock: socket.socket, interface: str) -> bytes:
    """Return the MAC address of an interface, or b"" if it is not an Ethernet interface."""
    request = struct.pack("16sH14s", interface.encode()[:15], 0, b"")
    response = fcntl.ioctl(sock.fileno(), _SIOCGIFHWADDR, request)
    # In `struct ifreq`, the name is followed by the hardware type (1: ARPHRD_ETHER) and the address.
    ethernet = struct.unpack_from("H", response, 16)[0] == 1
    return response[18:24] if ethernet else b""
