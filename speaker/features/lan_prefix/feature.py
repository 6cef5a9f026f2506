"""Reports the LAN's IPv6 prefixes to the controller, for pools of suffixes such as `::200-::250`.

The node's kernel or network manager receives the router advertisements and configures addresses and routes.
This module polls them, `evidence.py` finds their prefixes, and `tracker.py` decides which are still in use.

Such a pool has only the host part of its addresses, and the controller adds the LAN's /64 prefix.
"""

from __future__ import annotations

from collections.abc import Collection
from ipaddress import IPv6Network
from typing import Final

import trio

from crier.net.netlink import BadNetlink
from crier.ops import logs
from crier.ops.pacing import Wakeup
from speaker.controlplane.feature import Context, Feature
from speaker.features.dynamic_pools.feature import DynamicPools
from speaker.features.lan_prefix import kernel
from speaker.features.lan_prefix.tracker import PrefixTracker
from speaker.ipc.messages import LanLink

log = logs.get(__name__)

POLL_INTERVAL: Final = 1.0
"""Seconds between two reads of the node's addresses and routes."""
MAX_PREFIXES: Final = 16
"""Limit for the reported prefixes of one interface.  Any host can forge router advertisements."""


class LanPrefix(Feature):
    """Watches the prefixes of the interfaces on which this node may announce a pool of suffixes."""

    def __init__(self, context: Context, dynamic_pools: DynamicPools) -> None:  # noqa: ARG002
        # It knows this node's interface for each pool of suffixes, and passes reports to the controller.
        self._dynamic_pools = dynamic_pools
        self._trackers: dict[LanLink, tuple[kernel.PrefixReader, PrefixTracker]] = {}
        self._pools_changed = Wakeup()
        dynamic_pools.add_listener(self._pools_changed)

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._run)

    async def _run(self) -> None:
        while True:
            links = {link for pool, link in self._dynamic_pools.pools.values() if pool.suffixes}
            self._trackers = {
                link: self._trackers.get(link) or (kernel.PrefixReader(link.index), PrefixTracker())
                for link in links
            }
            if not links:
                await self._pools_changed.wait()
                continue
            try:
                self._dynamic_pools.report_prefixes(await self._poll(links))
            except (OSError, BadNetlink) as problem:
                log.warning("lan_prefixes_not_checked", error=problem)
            await trio.sleep(POLL_INTERVAL)

    async def _poll(self, links: Collection[LanLink]) -> dict[str, tuple[IPv6Network, ...]]:
        """Return the prefixes in use, by interface.  Static ones count only without advertised ones."""
        in_use: dict[str, tuple[IPv6Network, ...]] = {}
        for link in links:
            reader, tracker = self._trackers[link]
            found = await trio.to_thread.run_sync(reader.read)
            # `refreshed`: the prefixes from router advertisements.  `update` returns True if the tracker
            # needs new advertisements to tell which of them are stale.
            if tracker.update(found.refreshed, trio.current_time()):
                kernel.solicit_routers(link)
            prefixes = tracker.advertised if found.refreshed else found.static
            in_use[link.name] = tuple(sorted(prefixes)[:MAX_PREFIXES])
        return in_use
