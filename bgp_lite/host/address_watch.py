"""Reports changes of this host's addresses, which the kernel announces (rtnetlink(7)).

A BGP session uses it to update its next hops, and to notice that its own address is gone.
"""

from __future__ import annotations

import socket
from collections.abc import Container
from contextlib import suppress
from typing import Final, Self

import anyio

from bgp_lite.host import netlink
from bgp_lite.host.addresses import interface_index
from bgp_lite.host.socket_options import open_socket

_RTMGRP_IPV4_IFADDR, _RTMGRP_IPV6_IFADDR = 0x10, 0x100
COALESCE: Final = 0.2
"""Seconds from the first change to the report.  Changes often come in groups."""


class AddressWatch:
    """A netlink socket for changes of addresses.  Use it in a `with` statement.  Raises OSError."""

    def __init__(self) -> None:
        # The socket stays open after this block, unless the block fails.
        with open_socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as self._sock:
            self._sock.bind((0, _RTMGRP_IPV4_IFADDR | _RTMGRP_IPV6_IFADDR))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._sock.close()

    async def changed(self, interfaces: Container[int] | None) -> None:
        """Wait until an address of these interfaces has changed.  `interfaces`: their indexes; None: all."""
        while not await self._read(interfaces):
            pass
        await anyio.sleep(COALESCE)

    async def _read(self, interfaces: Container[int] | None) -> bool:
        """Wait for notifications, and read all.  Return whether one may concern these interfaces."""
        await anyio.wait_readable(self._sock)
        changed = False
        while True:
            try:
                data = self._sock.recv(65536)
            except BlockingIOError:
                return changed
            except OSError:
                changed = True  # ENOBUFS: the kernel has dropped messages, which it reports once
                continue
            with suppress(netlink.BadNetlink):
                for message in netlink.messages(data):
                    changed |= interfaces is None or interface_index(message.body) in interfaces
