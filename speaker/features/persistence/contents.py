"""Computes the entries that the BPF maps of connection persistence must have.  `writer.py` writes them.

The BPF program forwards a packet of an unknown flow to the peers in turn, until one has the flow: a *search*.
Its maps describe the interfaces (`links`), the peers, the VIPs and their ports.  With `--balance`, a port
also has *shares*: the nodes that get its new flows.  Only maps whose inputs have changed are computed again.

A *path* is a tested layer 2 route to a peer's MAC address.  A VIP's *owner* is the node that responds to ARP
and NDP for it.  The *scope* (`TrafficScope`) names the VIPs from which `crier drain` has drained this node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

import trio

from speaker.controlplane.l2.plan import L2Plan
from speaker.features.persistence import probes, vips
from speaker.features.persistence.kernel import layout, shares
from speaker.features.persistence.kernel.keys import Contents, Entries, address_key, number, port_key, widen
from speaker.features.persistence.kernel.layout import PortFlag, VipFlag
from speaker.features.persistence.kernel.node_ids import NO_NODE
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.scope import TrafficScope
from speaker.features.persistence.vips import ServiceFacts, SettledVips
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import LanLink

SMALL_CLUSTER_SIZE: Final = 8
"""With more nodes than this, a search begins at the VIP's former owner."""
MAX_VIPS: Final = 65536
MAX_HOOKS: Final = 4096
"""The sizes of the maps `vips` and `links`."""


class Steering(NamedTuple):
    """The entries for `--egress`, with which a reply to a pod that is SNATed to a VIP reaches its node."""

    senders: Mapping[bytes, bytes] = {}
    """The map `senders`: for each VIP, the node that has each block of source ports."""
    ports: Mapping[shares.Port, bytes] = {}
    """The Service ports of these VIPs, each with the only node that also uses it as a source port, or
    `NO_NODE`.
    """
    untranslated: Mapping[bytes, bytes] = {}
    """The map `untranslated`: the pods whose packets must not leave without SNAT."""


def list_hooks(links: Iterable[LanLink]) -> dict[int, LanLink]:
    """Return the *hooks*, the interfaces to attach the program to, each with the LAN interface of its frames.

    A bridge may give frames to kube-proxy before its own ingress sees them.  So its ports get the program.
    """
    hooks = ((hook, link) for link in links for hook in link.bridge_ports or (link.index,))
    return dict(islice(hooks, MAX_HOOKS))


def list_links(links: Iterable[LanLink]) -> Entries:
    return {
        number(hook): layout.Link(link.index, link.mac).pack() for hook, link in list_hooks(links).items()
    }


def list_vips(
    services: ServiceFacts,
    former_owners: Mapping[str, bytes],
    settled: AbstractSet[str],
    announced: AbstractSet[str] | None = None,
    scope: TrafficScope | None = None,
) -> Entries:
    """Return the entries of the map `vips`.

    `settled`: the VIPs for which a new UDP flow needs no search.  `announced`: the VIPs that this node
    announces, in layer 2 or by BGP; None for all.
    """
    # The destination of the test frames between nodes counts as a VIP, and takes one entry.
    entries = {widen(probes.TARGET): layout.Vip(flags=VipFlag.FOR_TESTS).pack()}
    for address, flags in islice(services.vips.items(), MAX_VIPS - 1):
        all_flags = int(flags)
        if address in settled:
            all_flags |= VipFlag.SETTLED.value
        if announced is not None and address not in announced:
            all_flags |= VipFlag.ELSEWHERE.value
        if scope is not None and scope.is_drained_of(address):
            all_flags |= VipFlag.DRAINED.value
        entries.setdefault(
            address_key(address), layout.Vip(former_owners.get(address, NO_NODE), all_flags).pack()
        )
    return entries


class _VipInputs(NamedTuple):
    """The arguments of `list_vips`."""

    flags: dict[str, VipFlag]
    former_owners: Mapping[str, bytes]
    settled: AbstractSet[str]
    announced: AbstractSet[str]
    scope: TrafficScope | None


def _update_vips(entries: Entries, before: _VipInputs | None, after: _VipInputs) -> Entries:
    """Return the entries of the map `vips` for new inputs.  Compute only those that differ, if possible."""
    if before is None or before.scope != after.scope or max(len(before.flags), len(after.flags)) >= MAX_VIPS:
        return list_vips(ServiceFacts(after.flags), *after[1:])
    changed = {
        *(address for address, _ in before.flags.items() ^ after.flags.items()),
        *(address for address, _ in before.former_owners.items() ^ after.former_owners.items()),
        *(before.settled ^ after.settled),
        *(before.announced ^ after.announced),
    }
    updated = dict(entries)
    for address in changed:
        updated.pop(address_key(address), None)
    flags = {address: after.flags[address] for address in changed if address in after.flags}
    updated.update(list_vips(ServiceFacts(flags), *after[1:]))
    return updated


def list_ports(
    services: ServiceFacts,
    wanted: shares.Shares,
    tables: Mapping[shares.Port, shares.Table],
    egress_ports: Mapping[shares.Port, bytes] | None = None,
) -> Entries:
    """Return the entries of the map `ports`.  `egress_ports`: see `Steering.ports`."""
    entries, egress_ports = {}, egress_ports or {}
    for port in islice(dict.fromkeys((*egress_ports, *wanted, *services.ports)), vips.MAX_PORTS):
        flags = services.ports.get(port, PortFlag(0))
        if port in wanted and wanted[port].sticky:
            flags |= PortFlag.STICKY
        table = tables.get(port, shares.Table(NO_NODE, 0))
        # Pods send from this VIP, but packets to this port are clients' and no replies.  In a table without
        # rows, the number names the one node whose pods also send from the port.
        if port in egress_ports:
            flags |= PortFlag.OF_SERVICE
            if egress_ports[port] != NO_NODE:
                table = shares.Table(egress_ports[port], 0)
        entries[port_key(*port)] = layout.Port(table.number, rows=table.rows, flags=flags).pack()
    return entries


class WantedContents:
    """The wanted entries of each map, in `maps`.

    A map whose inputs are not known yet is missing there, and stays as an earlier control plane has left it.
    """

    def __init__(self, paths: Paths, dataplane: DataPlaneState, *, replies_to_pings: bool) -> None:
        self.maps: Contents = {}
        self._paths = paths
        self._dataplane = dataplane
        self._service_reader = vips.ServiceReader(dataplane.hello.node, replies_to_pings=replies_to_pings)
        self._service_facts = ServiceFacts()
        self._tables = shares.Tables()
        self._settled = SettledVips()
        self._owners = vips.Owners(dataplane.hello.node)
        # the inputs from which the entries were computed
        self._paths_version: int | None = None
        self._services: object = None
        self._shares: shares.Shares | None = None
        self._vip_inputs: _VipInputs | None = None
        self._port_inputs: tuple[object, ...] = ()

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
            before = self._service_facts
            self._service_facts = facts = await trio.to_thread.run_sync(self._service_reader.read, plan)
            if facts.ping_ranges is not before.ping_ranges or "ping_ranges" not in self.maps:
                self.maps["ping_ranges"] = dict(islice(facts.ping_ranges.items(), vips.MAX_PING_RANGES))

    async def update_vips(
        self,
        bgp_vips: AbstractSet[str],
        multi_node_vips: Iterable[str],
        scope: TrafficScope | None,
        now: float,
    ) -> None:
        """Update the map `vips`.

        `bgp_vips`: those that this node announces by BGP.  `multi_node_vips`: those of egress SNAT or
        `--balance`, whose flows other nodes than the owner have too.
        """
        members, owners = self._dataplane.member_statuses, self._owners
        losers = owners.update(self._dataplane.vip_statuses)
        is_large = len(members) > SMALL_CLUSTER_SIZE
        if is_large and losers:
            self._paths.prefer(losers, now)  # a search begins at the nodes that have just lost a VIP
        # The VIPs with UDP ports whose packets only this node gets.  Only these can become *settled*: after
        # some time, no other node can have one of their flows.
        if exclusive := owners.owned & self._service_facts.udp_vips:
            exclusive = exclusive.difference(bgp_vips, multi_node_vips)
        # `away`: the node works, but its speaker is down.
        working = {each.name for each in members if each.reachable or each.away}
        inputs = _VipInputs(
            self._service_facts.vips,
            owners.former if is_large else {},
            self._settled.update(exclusive, working, now),
            owners.owned | bgp_vips if bgp_vips else owners.owned,
            scope,
        )
        if inputs != self._vip_inputs:
            update = partial(_update_vips, self.maps.get("vips", {}), self._vip_inputs, inputs)
            self.maps["vips"] = await trio.to_thread.run_sync(update)
        self._vip_inputs = inputs

    async def update_ports(self, wanted: shares.Shares, now: float, steering: Steering | None = None) -> None:
        """Update the maps of ports, shares and egress."""
        steering = steering or Steering()
        if wanted is not self._shares and wanted != self._shares:
            self.maps |= await trio.to_thread.run_sync(self._tables.list_entries, wanted)
            self._paths.prefer(self._tables.nodes_losing_rows, now)
        self._shares = wanted
        inputs = self._service_facts.ports, wanted, self._tables.of_ports, steering.ports
        if inputs != self._port_inputs:
            self.maps["ports"] = await trio.to_thread.run_sync(list_ports, self._service_facts, *inputs[1:])
        self._port_inputs = inputs
        self.maps |= {"senders": steering.senders, "untranslated": steering.untranslated}
