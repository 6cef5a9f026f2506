"""Collects the entries that the maps must have, and computes only those again that have changed."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

import trio

from speaker.controlplane.l2.plan import L2Plan
from speaker.features.persistence import probes, vips
from speaker.features.persistence.duties import Duties
from speaker.features.persistence.kernel import layout, shares
from speaker.features.persistence.kernel.keys import Contents, Entries, address_key, number, port_key, widen
from speaker.features.persistence.kernel.layout import PortFlag, VipFlag
from speaker.features.persistence.kernel.node_ids import NO_NODE
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.vips import KeptServices, SettledVips
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import LanLink, VipStatuses

FEW_NODES: Final = 8
"""With more nodes than this, a search begins at the former owner of the VIP."""
MAX_VIPS: Final = 65536
MAX_HOOKS: Final = 4096
"""The sizes of the maps `vips` and `links`."""


class Steering(NamedTuple):
    """With `--egress`: says which node gets the answers to pods that send from a VIP."""

    senders: Mapping[bytes, bytes] = {}
    ports: Mapping[shares.Port, bytes] = {}
    """The ports of the Services of these VIPs, each with the only node that sends from it, or `NO_NODE`."""
    untranslated: Mapping[bytes, bytes] = {}


def list_hooks(links: Iterable[LanLink]) -> dict[int, LanLink]:
    """Return the interfaces that get the program, each with the LAN interface of its frames.

    A bridge may give frames to kube-proxy before its own ingress sees them.  So its ports get the program.
    """
    hooks = ((hook, link) for link in links for hook in link.bridge_ports or (link.index,))
    return dict(islice(hooks, MAX_HOOKS))


def list_links(links: Iterable[LanLink]) -> Entries:
    return {
        number(hook): layout.Link(link.index, link.mac).pack() for hook, link in list_hooks(links).items()
    }


def list_vips(
    kept: KeptServices,
    former: Mapping[str, bytes],
    settled: AbstractSet[str],
    announced: AbstractSet[str] | None = None,
    duties: Duties | None = None,
) -> Entries:
    """`announced`: the VIPs that this node attracts, in layer 2 or by BGP; None for all."""
    entries = {widen(probes.TARGET): layout.Vip(flags=VipFlag.FOR_TESTS).pack()}
    for address, flags in islice(kept.vips.items(), MAX_VIPS - 1):
        all_flags = int(flags)
        if address in settled:
            all_flags |= VipFlag.SETTLED.value
        if announced is not None and address not in announced:
            all_flags |= VipFlag.ELSEWHERE.value
        if duties is not None and duties.is_drained_of(address):
            all_flags |= VipFlag.DRAINED.value
        entries.setdefault(address_key(address), layout.Vip(former.get(address, NO_NODE), all_flags).pack())
    return entries


def list_ports(
    kept: KeptServices,
    wanted: shares.Shares,
    tables: Mapping[shares.Port, shares.Table],
    beside_senders: Mapping[shares.Port, bytes] | None = None,
) -> Entries:
    """`beside_senders`: see `Steering.ports`."""
    entries, beside_senders = {}, beside_senders or {}
    for port in islice(dict.fromkeys((*beside_senders, *wanted, *kept.ports)), vips.MAX_PORTS):
        flags = kept.ports.get(port, PortFlag(0))
        if port in wanted and wanted[port].sticky:
            flags |= PortFlag.STICKY
        table = tables.get(port, shares.Table(NO_NODE, 0))
        if port in beside_senders:
            flags |= PortFlag.OF_SERVICE
            if beside_senders[port] != NO_NODE:
                table = shares.Table(beside_senders[port], 0)
        entries[port_key(*port)] = layout.Port(table.number, rows=table.rows, flags=flags).pack()
    return entries


class WantedContents:
    """A map that is missing in `maps` stays as an earlier control plane has left it."""

    def __init__(self, paths: Paths, dataplane: DataPlaneState, *, answers_pings: bool) -> None:
        self.maps: Contents = {}
        self._paths = paths
        self._dataplane = dataplane
        self._read_services = partial(
            vips.read_services, me=dataplane.hello.node, answers_pings=answers_pings
        )
        self._kept = KeptServices()
        self._tables = shares.Tables()
        self._settled = SettledVips()
        self._former: dict[str, bytes] = {}
        self._owned: frozenset[str] = frozenset()
        # the inputs from which the entries were computed
        self._paths_version: int | None = None
        self._services: object = None
        self._statuses: VipStatuses | None = None
        self._shares: shares.Shares | None = None
        self._of_vips: tuple[object, ...] = ()
        self._of_ports: tuple[object, ...] = ()

    @property
    def has_paths(self) -> bool:
        """True if the entries name all paths that are known now."""
        return self._paths_version == self._paths.version

    def update_links(self) -> None:
        if (links := list_links(self._dataplane.links)) != self.maps.get("links"):
            self.maps["links"] = links

    def update_nodes(self) -> None:
        if not self.has_paths:
            self._paths_version = self._paths.version
            self.maps |= self._paths.list_entries()

    async def update_services(self, plan: L2Plan) -> None:
        if plan.services is not self._services:
            self._services = plan.services
            self._kept = await trio.to_thread.run_sync(self._read_services, plan)
            self.maps["ping_ranges"] = self._kept.ping_ranges

    async def update_vips(
        self, routed: AbstractSet[str], spread: Iterable[str], duties: Duties | None, now: float
    ) -> None:
        """List the VIPs.  `routed`: those that this node announces by BGP.  `spread`: those with shares."""
        self._update_owners(now)
        if alone := self._owned & self._kept.udp_vips:
            alone = alone.difference(routed, spread)
        working = {each.name for each in self._dataplane.member_statuses if each.reachable or each.away}
        settled = self._settled.update(alone, working, now)
        if self._of_vips != (inputs := (self._kept, self._former, settled, self._owned | routed, duties)):
            self._of_vips = inputs
            self.maps["vips"] = await trio.to_thread.run_sync(list_vips, *inputs)

    def _update_owners(self, now: float) -> None:
        state, me = self._dataplane, self._dataplane.hello.node
        if state.vips is self._statuses:
            return
        self._statuses = state.vips
        self._owned = frozenset(status.address for status in state.vip_statuses if status.owner == me)
        if len(state.member_statuses) > FEW_NODES:
            before, self._former = self._former, vips.find_former(self._former, state.vip_statuses, me)
            self._paths.prefer(
                {node for vip, node in before.items() if self._former.get(vip, node) != node}, now
            )

    async def update_ports(self, wanted: shares.Shares, now: float, steering: Steering | None = None) -> None:
        steering = steering or Steering()
        if wanted is not self._shares and wanted != self._shares:
            self.maps |= await trio.to_thread.run_sync(self._tables.list_entries, wanted)
            self._paths.prefer(self._tables.losers, now)
        self._shares = wanted
        if self._of_ports != (inputs := (self._kept, wanted, self._tables.of_ports, steering.ports)):
            self.maps["ports"] = await trio.to_thread.run_sync(list_ports, *inputs)
        self._of_ports = inputs
        self.maps |= {"senders": steering.senders, "untranslated": steering.untranslated}
