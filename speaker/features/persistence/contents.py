"""Computes the entries that the BPF maps of connection persistence must have.  `writer.py` writes them.

Persistence keeps connections open when a VIP moves.  For a packet of an unknown flow, the BPF program
*searches*: it forwards the packet to the other nodes in turn, until one has the flow.  It uses these maps:

    map             key                        value
    links           an interface's index       the LAN interface that it belongs to, and its MAC address
    vips            192.0.2.200                the node that had the VIP before, and flags (`list_vips`)
    ports           192.0.2.200, UDP, 53       flags; with `--balance` also who gets new flows (`list_ports`)
    ping_ranges     a VIP and a client range   nothing: the entry allows pings from that range
    peers, orders   the other nodes, and the order of a search; `Paths.list_entries` makes these

A *path* is a peer's MAC address that has returned a test frame.  Only the maps whose inputs have changed are
computed again, because a cluster may have 10,000 VIPs.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

import trio

from crier.documents.port_clients import Port
from crier.ops.dicts import CommonKeys, CopyOnWriteDict, find_changed_keys
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.persistence import probes, vips
from speaker.features.persistence.kernel import layout, shares
from speaker.features.persistence.kernel.keys import (
    Contents,
    Entries,
    address_key,
    index_key,
    port_key,
    to_16_bytes,
)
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
    """The map entries for `--egress`, with which a reply to a pod's SNATed flow reaches the pod's node.

    The reply arrives at the node that announces the VIP, and only its destination port says where the pod is.
    """

    senders: Mapping[bytes, bytes] = {}
    """For each VIP, the node that has each block of source ports."""
    ports: Mapping[Port, bytes] = {}
    """The ports on which Services of these VIPs listen.  Packets for them come from clients, and are no
    replies.  But a pod may also send from its Service's UDP port, as SIP does, if all such pods are on one
    node.  Then the value is that node's ID, and otherwise `NO_NODE`.
    """
    untranslated: Mapping[bytes, bytes] = {}
    """The pods for which the program notes packets that leave without SNAT."""


def list_hooks(links: Iterable[LanLink]) -> dict[int, LanLink]:
    """Return the *hooks*, the interfaces to attach the program to, each with the LAN interface of its frames.

    A bridge may give frames to kube-proxy before its own ingress sees them.  So its ports get the program.
    """
    hooks = ((hook, link) for link in links for hook in link.bridge_ports or (link.index,))
    return dict(islice(hooks, MAX_HOOKS))


def list_links(links: Iterable[LanLink]) -> Entries:
    return {
        index_key(hook): layout.Link(link.index, link.mac).pack() for hook, link in list_hooks(links).items()
    }


class VipInputs(NamedTuple):
    """All that the map `vips` depends on."""

    ping_flags: Mapping[str, VipFlag]
    """Each VIP of the cluster, with a flag for whose pings get a reply: all, none, or by `ping_ranges`."""
    former_owners: Mapping[str, bytes] = {}
    """For each VIP, the ID of the other node that has announced it last.  A search begins there."""
    settled: AbstractSet[str] = frozenset()
    """The VIPs that this node has had alone for so long that no other node can have one of their UDP flows.
    A datagram of an unknown flow is then a new flow, and needs no search."""
    announced: Mapping[str, None] | None = None
    """The VIPs that this node announces in layer 2, as keys; None for all."""
    scope: TrafficScope | None = None
    """Says which VIPs `crier drain` has moved off this node.  Their UDP flows may leave it."""
    routed: AbstractSet[str] = frozenset()
    """The VIPs that this node announces by BGP."""


def list_vips(inputs: VipInputs) -> CopyOnWriteDict[bytes, bytes]:
    """Return the entries of the map `vips`."""
    # The destination of the test frames between nodes counts as a VIP, and takes one entry.
    entries = CopyOnWriteDict[bytes, bytes]()
    entries[to_16_bytes(probes.TARGET)] = layout.Vip(flags=VipFlag.FOR_TESTS).pack()
    for address, ping_flag in islice(inputs.ping_flags.items(), MAX_VIPS - 1):
        flags = int(ping_flag)
        if address in inputs.settled:
            flags |= VipFlag.SETTLED.value
        if inputs.announced is not None and address not in inputs.announced and address not in inputs.routed:
            flags |= VipFlag.ELSEWHERE.value  # a client that sends here anyway uses this node as a router
        if inputs.scope is not None and inputs.scope.is_drained_of(address):
            flags |= VipFlag.DRAINED.value
        former_owner = inputs.former_owners.get(address, NO_NODE)
        entries.setdefault(address_key(address), layout.Vip(former_owner, flags).pack())
    return entries


def _update_vips(
    entries: CopyOnWriteDict[bytes, bytes], before: VipInputs | None, after: VipInputs
) -> CopyOnWriteDict[bytes, bytes]:
    """Return `list_vips(after)`.  If possible, start from `entries`, which were made from `before`."""
    if before is None or before.announced is None or after.announced is None or before.scope != after.scope:
        return list_vips(after)
    if max(len(before.ping_flags), len(after.ping_flags)) >= MAX_VIPS:
        return list_vips(after)
    changed = {
        *find_changed_keys(before.ping_flags, after.ping_flags),
        *find_changed_keys(before.former_owners, after.former_owners),
        *find_changed_keys(before.announced, after.announced),
        *(before.settled ^ after.settled),
        *(before.routed ^ after.routed),
    }
    updated = entries.copy()
    for address in changed:
        updated.pop(address_key(address), None)
    still_there = {address: after.ping_flags[address] for address in changed if address in after.ping_flags}
    updated.update(list_vips(after._replace(ping_flags=still_there)))
    return updated


class PortInputs(NamedTuple):
    """All that the map `ports` depends on."""

    service_ports: Mapping[Port, PortFlag]
    """The UDP ports, and those whose pods are gone or silent (`ServiceFacts.ports`)."""
    balanced: shares.Shares
    """With `--balance`: the nodes that get the new flows of each port."""
    tables: Mapping[Port, shares.Table]
    """For each of these ports, the hash table by which the program chooses among these nodes."""
    egress_ports: Mapping[Port, bytes]
    """See `Steering.ports`."""


def list_ports(inputs: PortInputs) -> Entries:
    """Return the entries of the map `ports`."""
    entries = {}
    ports = dict.fromkeys((*inputs.egress_ports, *inputs.balanced, *inputs.service_ports))
    for port in islice(ports, vips.MAX_PORTS):
        flags = inputs.service_ports.get(port, PortFlag(0))
        if port in inputs.balanced and inputs.balanced[port].sticky:
            flags |= PortFlag.STICKY  # session affinity
        if port in inputs.egress_ports:
            flags |= PortFlag.OF_SERVICE  # its packets come from clients, and are no egress replies
        # The entry says where new flows go.  With `rows` above 0, its field `table` is the ID of a hash
        # table.  With 0 rows, the field is the ID of the one node that gets them all, or `NO_NODE`.
        if (sending_node := inputs.egress_ports.get(port, NO_NODE)) != NO_NODE:
            entry = layout.Port(table=sending_node, flags=flags)
        elif (table := inputs.tables.get(port)) is not None:
            entry = layout.Port(table=table.id, rows=table.rows, flags=flags)
        else:
            entry = layout.Port(table=NO_NODE, flags=flags)
        entries[port_key(*port)] = entry.pack()
    return entries


class WantedContents:
    """The wanted entries of each map, in `maps`.

    A map whose inputs are not known yet is missing there, and stays as an earlier control plane has left it.
    """

    def __init__(self, paths: Paths, dataplane: DataPlaneState, *, replies_to_pings: bool | None) -> None:
        self.maps: Contents = {}
        self._paths = paths
        self._dataplane = dataplane
        self._make_reader = partial(
            vips.ServiceReader, dataplane.hello.node, replies_to_pings=replies_to_pings
        )
        self._service_reader = self._make_reader()
        self._service_facts = ServiceFacts()
        self._tables = shares.Tables()
        self._own_udp_vips = CommonKeys[str]()
        self._settled = SettledVips()
        self._owners = vips.Owners(dataplane.hello.node)
        self._vip_entries = CopyOnWriteDict[bytes, bytes]()
        # the inputs from which the entries were computed
        self._paths_version: int | None = None
        self._services: object = None
        self._silence = vips.NO_SILENCE
        self._subnets: AbstractSet[str] = frozenset()
        self._shares: shares.Shares | None = None
        self._vip_inputs: VipInputs | None = None
        self._port_inputs: PortInputs | None = None

    @property
    def has_paths(self) -> bool:
        """True if the entries name all nodes that have replied to a test frame by now."""
        return self._paths_version == self._paths.version

    def update_links(self) -> None:
        if (links := list_links(self._dataplane.links)) != self.maps.get("links"):
            self.maps["links"] = links

    def update_nodes(self) -> None:
        if not self.has_paths:
            self._paths_version = self._paths.version
            self.maps |= self._paths.list_entries()

    async def update_services(self, plan: L2Plan) -> None:
        own = self._dataplane.addresses
        if own is not None and (subnets := {each.subnet for each in own.subnets}) != self._subnets:
            self._subnets, self._services = subnets, None
            self._service_reader = self._make_reader(subnets=subnets)
        silence = vips.Silence(self._paths.find_silent_nodes(), self._paths.is_connected)
        if plan.services is not self._services or silence != self._silence:
            self._services, self._silence = plan.services, silence
            before = self._service_facts
            self._service_facts = facts = await trio.to_thread.run_sync(
                self._service_reader.read, plan, silence
            )
            if facts.ping_ranges is not before.ping_ranges or "ping_ranges" not in self.maps:
                ranges: Entries = facts.ping_ranges
                if len(ranges) > vips.MAX_PING_RANGES:
                    ranges = dict(islice(ranges.items(), vips.MAX_PING_RANGES))
                self.maps["ping_ranges"] = ranges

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
        peers_that_lost_vips = owners.update(self._dataplane.vip_statuses)
        is_large = len(members) > SMALL_CLUSTER_SIZE
        if is_large and peers_that_lost_vips:
            self._paths.search_first(peers_that_lost_vips, now)
        # Only a VIP whose UDP packets all come to this node can become settled (`VipInputs.settled`).
        if exclusive := self._own_udp_vips.update(owners.own_vips, self._service_facts.udp_vips):
            exclusive = exclusive.difference(bgp_vips, multi_node_vips)
        # `away`: the node works, but its speaker is down.  After a node has joined, no VIP is settled for a
        # while: that node may have had the VIPs during a partition.
        working = {each.name for each in members if each.reachable or each.away}
        inputs = VipInputs(
            ping_flags=self._service_facts.vips,
            former_owners=owners.former_owner_ids if is_large else {},
            settled=self._settled.update(exclusive, working, now),
            announced=owners.own_vips,
            scope=scope,
            routed=bgp_vips,
        )
        if inputs != self._vip_inputs:
            update = partial(_update_vips, self._vip_entries, self._vip_inputs, inputs)
            self.maps["vips"] = self._vip_entries = await trio.to_thread.run_sync(update)
        self._vip_inputs = inputs

    async def update_ports(self, wanted: shares.Shares, now: float, steering: Steering | None = None) -> None:
        """Update the maps of ports, `--balance` and egress.  `wanted`: who gets each port's new flows."""
        steering = steering or Steering()
        if wanted is not self._shares and wanted != self._shares:
            self.maps |= await trio.to_thread.run_sync(self._tables.list_entries, wanted)
            # Nodes whose share has shrunk keep their open flows, so a search begins there.
            self._paths.search_first(self._tables.nodes_losing_rows, now)
        self._shares = wanted
        inputs = PortInputs(self._service_facts.ports, wanted, self._tables.of_ports, steering.ports)
        if inputs != self._port_inputs:
            self.maps["ports"] = await trio.to_thread.run_sync(list_ports, inputs)
        self._port_inputs = inputs
        self.maps |= {"senders": steering.senders, "untranslated": steering.untranslated}
