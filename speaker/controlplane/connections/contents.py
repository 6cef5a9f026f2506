"""Collects the elements that the kernel's sets must have, and computes only those again that have changed."""

from __future__ import annotations

from typing import Final

import trio

from speaker.connections import shares
from speaker.connections.sets import Contents
from speaker.controlplane.connections import vips
from speaker.controlplane.connections.paths import Paths
from speaker.controlplane.l2.plan import L2Plan
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import VipStatuses

FEW_NODES: Final = 8
"""With more nodes than this, a search begins at the former owner of the VIP."""


class WantedContents:
    """A set that is missing here stays as an earlier speaker has left it."""

    def __init__(self, paths: Paths) -> None:
        self.sets: Contents = {"former4": {}, "former6": {}}
        self.tables = shares.Tables()
        self._paths = paths
        self._nodes: tuple[int, bool] | None = None
        self._services: object = None
        self._statuses: VipStatuses | None = None
        self._shares: shares.Shares | None = None

    @property
    def has_paths(self) -> bool:
        """True if the sets name all paths that are known now."""
        return self._nodes is not None and self._nodes[0] == self._paths.version

    def update_nodes(self, *, serves: bool) -> None:
        if self._nodes != (state := (self._paths.version, serves)):
            self._nodes = state
            self.sets |= self._paths.list_elements(serves=serves)

    def update_vips(self, plan: L2Plan) -> None:
        if plan.services is not self._services:
            self._services = plan.services
            self.sets |= vips.list_vips(plan)

    def update_owners(self, dataplane: DataPlaneState, now: float) -> None:
        if dataplane.vips is not self._statuses and len(dataplane.member_statuses) > FEW_NODES:
            self._statuses = dataplane.vips
            former = vips.list_former(self.sets, dataplane.vip_statuses, dataplane.hello.node)
            for name, nodes in former.items():
                self._paths.prefer(
                    {node for vip, node in self.sets[name].items() if nodes.get(vip, node) != node}, now
                )
            self.sets |= former

    async def update_shares(self, wanted: shares.Shares) -> None:
        if wanted is not self._shares and wanted != self._shares:
            elements = await trio.to_thread.run_sync(self.tables.list_elements, wanted)
            self.sets |= elements
            self._paths.prefer(self.tables.losers, trio.current_time())
        self._shares = wanted
