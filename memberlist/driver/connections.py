"""Keeps an idle TCP connection to each watched member, to notice at once when the member's process ends.

The kernel of the member's host closes the connection then.  Until then, no packets are necessary.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import Final

import anyio
from anyio.abc import TaskGroup

from memberlist.driver import tcp
from memberlist.errors import DecodeError
from memberlist.wire.messages import Address
from memberlist.wire.packet import Wire

RETRY_INTERVAL: Final = 1.0
"""Seconds until the next attempt to connect."""
LONG_INTERVAL: Final = 60.0
"""Seconds until the next attempt to connect to a member that does not keep connections open."""


class Connections:
    """Owns the idle TCP connection to each watched member, and reports when one is closed."""

    def __init__(
        self, tasks: TaskGroup, wire: Wire, timeout: float, changed: Callable[[Address, bool], None]
    ) -> None:
        """`timeout`: longest time in seconds to open a connection.

        `changed` is called with the address of a member: with True when the connection is open, and with
        False when the member has closed it.
        """
        self._tasks, self._wire, self._timeout, self._changed = tasks, wire, timeout, changed
        self._kept: dict[Address, anyio.CancelScope] = {}

    def keep(self, addresses: Collection[Address]) -> None:
        """Keep connections to the members at these addresses, and close all others."""
        for address in self._kept.keys() - set(addresses):
            self._kept.pop(address).cancel()
        for address in set(addresses) - self._kept.keys():
            self._kept[address] = anyio.CancelScope()
            self._tasks.start_soon(self._keep, address, self._kept[address])

    async def _keep(self, address: Address, scope: anyio.CancelScope) -> None:
        changed = partial(self._changed, address)
        with scope:
            while True:
                try:
                    keeps = await tcp.keep_connection(address, self._wire, changed, timeout=self._timeout)
                except (OSError, DecodeError):
                    keeps = True  # the pings show whether the member is reachable
                await anyio.sleep(RETRY_INTERVAL if keeps else LONG_INTERVAL)
