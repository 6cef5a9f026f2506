"""Holds an idle TCP connection to each member that the fast failure detector watches.

When a member's process ends, its kernel closes the connection.  So the detector notices a crash at once,
without any packets before.

In the *fast failure detector*, a few members, the *watchers*, ping each member often.  This member keeps a
connection to each member of which it is a watcher.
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
UNSUPPORTED_RETRY_INTERVAL: Final = 60.0
"""Seconds until the next attempt to connect to a member that does not keep connections open."""


class Connections:
    """Owns the idle TCP connection to each watched member, and reports when one is closed."""

    def __init__(
        self, tasks: TaskGroup, wire: Wire, timeout: float, changed: Callable[[Address, bool], None]
    ) -> None:
        """Start without connections.  `timeout` is the longest time in seconds to open one.

        `changed` is called with the address of a member: with True when the connection is open, and with
        False when the member has closed it.
        """
        self._tasks, self._wire, self._timeout, self._changed = tasks, wire, timeout, changed
        self._scopes: dict[Address, anyio.CancelScope] = {}

    def keep(self, addresses: Collection[Address]) -> None:
        """Keep connections to the members at these addresses, and close all others."""
        for address in self._scopes.keys() - set(addresses):
            self._scopes.pop(address).cancel()
        for address in set(addresses) - self._scopes.keys():
            self._scopes[address] = anyio.CancelScope()
            self._tasks.start_soon(self._keep, address, self._scopes[address])

    async def _keep(self, address: Address, scope: anyio.CancelScope) -> None:
        """Connect to a member, and again after each end of the connection, until `scope` is cancelled."""
        changed = partial(self._changed, address)
        with scope:
            while True:
                try:
                    # Returns when the connection has ended: False if the member has closed it right after its
                    # first reply, as hashicorp/memberlist does.
                    is_supported = await tcp.keep_connection(
                        address, self._wire, changed, timeout=self._timeout
                    )
                except OSError, DecodeError:
                    is_supported = True  # the pings show whether the member is reachable
                await anyio.sleep(RETRY_INTERVAL if is_supported else UNSUPPORTED_RETRY_INTERVAL)
