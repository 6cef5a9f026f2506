"""Follows the Lease in which Crier's controller publishes the addresses of dynamic pools.

A dynamic pool gets its addresses from the LAN: by DHCP, or in its IPv6 prefix.  The `DynamicState` in the
Lease has the present DHCP leases and prefixes.  The controller and the speakers run this watch only if such a
pool exists.  A `Mirror` is the local copy of the watched objects; `watch` keeps it current, and calls back
after changes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio

from crier.kube.client import Api
from crier.kube.errors import Forbidden, NotFound
from crier.kube.model.dynamic_pools import STATE_LEASE, DynamicState, StateLease
from crier.kube.model.errors import DecodeError
from crier.kube.resources import LEASES
from crier.kube.retry import read_with_retries
from crier.kube.watch import Mirror, watch


class DynamicStateWatch:
    """Keeps the last valid `DynamicState`.  So a deleted or damaged Lease takes no address away."""

    def __init__(self, api: Api, namespace: str, on_change: Callable[[], None]) -> None:
        self._api, self._namespace, self._on_change = api, namespace, on_change
        self._mirror = Mirror(StateLease.decode)
        self.state = DynamicState()
        self.is_read = trio.Event()
        """Set after the first read, also if the Lease is missing, invalid or forbidden."""

    @property
    def lease(self) -> StateLease | None:
        """The Lease as it is in the API; None if it does not exist.  Its `state` is None if it is damaged."""
        return self._mirror.objects.get(f"{self._namespace}/{STATE_LEASE}")

    async def run(self) -> None:
        """Follow the Lease until cancelled."""
        first = await self._read_once()
        self.is_read.set()
        self._use(first)
        await watch(
            self._api,
            LEASES,
            self._mirror,
            lambda: self._use(self.lease),
            namespace=self._namespace,
            field_selector=f"metadata.name={STATE_LEASE}",
        )

    async def _read_once(self) -> StateLease | None:
        """Read the Lease.  Unlike a watch, this also ends if the program's Role forbids reading it."""
        read = partial(self._api.get, LEASES, STATE_LEASE, namespace=self._namespace)
        try:
            return StateLease.decode(await read_with_retries(read, "dynamic_pools_not_read"))
        except NotFound, Forbidden, DecodeError:
            return None

    def _use(self, lease: StateLease | None) -> None:
        if lease is not None and lease.state is not None:
            self.state = lease.state
        self._on_change()
