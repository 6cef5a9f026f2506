"""Runs Crier's rules for nodes and interfaces on a site, without sockets and without time.

The path is that of the programs: netlink messages, the report in the Lease, the plan, the failed networks in
gossip, the election, and the reply to a client's ARP or NDP request.  A node that is cut off from the API
keeps its last plan and its last report.
"""

from dataclasses import replace
from ipaddress import ip_address, ip_interface
from unittest.mock import patch

import trio

from crier.election.candidates import ServiceOptions
from crier.election.owner import find_owner
from crier.kube.model.node import Node as KubeNode
from crier.kube.model.node_facts import NODE_SUBNETS_ANNOTATION
from crier.kube.model.node_subnets import parse_annotation
from crier.net import arp, ndp
from crier.net.ethernet import BROADCAST
from crier.net.rtnetlink import AddressSeen, LinkSeen
from lab.sites import network
from lab.sites.site import Node, Site, Visit, make_addresses
from speaker.controlplane.l2.plan import plan
from speaker.controlplane.node_facts.collect import make_annotations
from speaker.dataplane.desired_state import DecodedState
from speaker.dataplane.l2.budget import FrameBudget
from speaker.dataplane.l2.driver import Layer2Driver
from speaker.dataplane.l2.link_state import LinkState
from speaker.dataplane.l2.links import Excluded, Subnet
from speaker.dataplane.l2.respond import Reply, respond_arp, respond_ndp
from speaker.dataplane.l2.routes import KernelRoutes
from speaker.dataplane.l2.subnets import parse_subnets
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.pauses import Pauses
from speaker.dataplane.peers.takeover_wait import TakeoverWait
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.availability import ALL_BUT
from speaker.ipc.messages import InterfaceSubnet, NodeAddresses
from tests.speaker.controlplane import builders

UP_AND_BROADCAST, CARRIER, PERMANENT, ETHERNET = 0x3, 0x10000, 0x80, 1
CLIENT_MAC = bytes.fromhex("02c71e070064")
KINDS = {"cable": "", "vpn": "vxlan", "containers": "bridge"}
"""Where netlink's name differs."""


class Speaker(Layer2Driver):
    """A node's layer 2 without its sockets."""

    def __init__(self, node: Node) -> None:
        def ignore(*_):
            pass

        super().__init__(
            Excluded(["^veth"]), FrameBudget(), on_used=ignore, on_link_event=ignore, on_links_changed=ignore
        )
        self.node, self.desired, self.served = node, DecodedState(), []

    def _apply(self, effects) -> None:
        pass

    def _find_route(self, subnet: Subnet) -> str:
        interface = network.find_route(self.node, subnet.host(1))
        return interface.name if interface else ""

    def read(self, node: Node) -> None:
        """Dump the node's interfaces, addresses and routes."""
        self.node, routes = node, {}
        self._table.begin_dump()
        for index, each in enumerate(node.interfaces, 1):
            flags = UP_AND_BROADCAST | CARRIER * node.has_carrier(each)
            mac, kind = bytes([2, 0, 0, 0, index, node.number]), KINDS.get(each.kind, each.kind)
            lower = int(each.kind in ("vlan", "macvlan"))
            self._table.handle(LinkSeen(index, each.name, ETHERNET, flags, mac, 0, kind, lower))
            if kind in ("bridge", "bond"):
                name, port_kind = ("veth5f1e", "veth") if each.kind == "containers" else ("eth0", "")
                self._table.handle(LinkSeen(100 + index, name, ETHERNET, flags, mac, index, port_kind))
            for address in map(ip_interface, (*each.addresses, f"fe80::{index}:{node.number}/64")):
                self._table.handle(
                    AddressSeen(index, address.ip.packed, PERMANENT, address.network.prefixlen)
                )
            routes[index] = set(parse_subnets(tuple(map(str, network.list_routes(each)))))
        self._table.end_dump()
        self.update_links(KernelRoutes(routes, frozenset()))

    def describe(self) -> NodeAddresses:
        pairs = self.subnets.list_subnet_interface_pairs()
        subnets = tuple(sorted(InterfaceSubnet(str(subnet), name) for subnet, name in pairs))
        gateways = tuple(self.node.list_gateways())
        return NodeAddresses((), subnets, default_gateways=gateways, served=tuple(self.served))

    def set_plan(self, vips) -> None:
        self.desired = DecodedState()
        for vip in vips:
            self.desired.add(vip, ip_address(vip.address).packed, self.node.name)
        self.vip_subnets = self.desired.vip_subnets
        self.set_vips(self.desired.vip_text_by_bytes)

    def list_examples(self):
        return [vip for by_version in self.desired.network_ids.values() for vip in by_version.values()]

    def list_failed_networks(self, *, is_only_node: bool) -> frozenset[int]:
        state, now = LinkState(self.layer2.links, self.subnets, self.carrier), trio.current_time()
        return frozenset(
            vip.network_id
            for vip in self.list_examples()
            if state.has_failed(vip, now, is_only_node=is_only_node)
        )

    def own(self, vip) -> None:
        address, names = ip_address(vip.address).packed, vip.interfaces and frozenset(vip.interfaces)
        lan = parse_subnets(vip.subnets)
        self.start_responding(
            address, self.subnets.select_interfaces(address, names, in_subnet=vip.in_subnet, lan=lan)
        )

    def list_replying(self, asker: str, vip: str):
        """Return the interfaces that would reply to a request."""
        source, target = ip_address(asker).packed, ip_address(vip).packed
        if ":" in vip:
            respond, frame = respond_ndp, ndp.solicit(CLIENT_MAC, source, target)
        else:
            respond, frame = respond_arp, arp.unicast_request(CLIENT_MAC, source, target, BROADCAST)
        numbered = enumerate(self.node.interfaces, 1)
        return [
            each for index, each in numbered if isinstance(respond(frame, self.layer2.tables(index)), Reply)
        ]


class Cores:
    """The speakers of one site.  It needs a clock that jumps."""

    def __init__(self, site: Site) -> None:
        self.site, self.speakers, self.reports = site, {}, {}
        self.owners: dict[str, str] = {}
        """The node of each Service.  The controller's annotation follows it."""
        bounds = zip(make_addresses(site.pool, 200), make_addresses(site.pool, 250), strict=True)
        pool = builders.pool_object("pool", *map("-".join, bounds))
        self._configuration = builders.configuration(
            builders.ad_object(interfaces=site.advertised), pools=[pool]
        )

    async def apply(self, site: Site) -> None:
        self.site = site
        running = [node for partition in network.split_into_partitions(site) for node in partition]
        self.speakers = {each.name: self.speakers.get(each.name) or Speaker(each) for each in running}
        for _ in range(2):  # an interface that returns counts after a second
            await trio.sleep(2)
            for node in running:
                with patch("speaker.dataplane.l2.driver.filters_reverse_path", lambda _: site.rp_filter):
                    self.speakers[node.name].read(node)
        self._plan()
        self._elect()

    def _plan(self) -> None:
        site, connected = self.site, network.split_into_partitions(self.site)[0]
        for node in connected:
            facts, before = self.speakers[node.name].describe(), self.reports.get(node.name, "")
            annotations = make_annotations(
                facts, self._configuration.pools, in_minority=False, published=before
            )
            self.reports[node.name] = annotations[NODE_SUBNETS_ANNOTATION]
        services = [
            builders.service(
                each.name, *each.vips, local=each.is_local, placed_on=self.owners.get(each.name, "node-1")
            )
            for each in site.services
        ]
        slices = [
            builders.slice_of(each.name, *map(builders.endpoint, each.pod_nodes)) for each in site.services
        ]
        nodes = [
            KubeNode(name=each.name, internal_ips=(f"172.{30 + site.has_fabric}.0.{10 + each.number}",))
            for each in site.nodes
        ]
        view = builders.view(services, slices, nodes, self._configuration)
        view = replace(view, subnets={name: parse_annotation(text) for name, text in self.reports.items()})
        for node in connected:
            self.speakers[node.name].set_plan(plan(view, node.name, ServiceOptions()).vips)

    def _elect(self) -> None:
        recorded, is_only_node = dict(self.owners), len(self.site.nodes) == 1
        for number, partition in enumerate(network.split_into_partitions(self.site)):
            speakers = {each.name: self.speakers[each.name] for each in partition}
            failed = {
                name: each.list_failed_networks(is_only_node=is_only_node) for name, each in speakers.items()
            }
            if number and partition[0].main.is_plugged:  # `OwnState.is_stranded`
                failed |= {name: frozenset({ALL_BUT}) for name in speakers if len(self.speakers) > 1}
            missing = {
                (name, vip.network_id)
                for name, each in speakers.items()
                for vip in each.list_examples()
                if each.subnets.lacks_all_named_interfaces(vip.interfaces)
            }
            for name, speaker in speakers.items():
                election = OwnerElection(name, Pauses(TakeoverWait(name)), has_gossip=True)
                election.peers = PeerView(frozenset(speakers), failed, missing=missing)
                for address, entries in speaker.desired.entries.items():
                    vip = election.choose_entry(entries)
                    service = vip.services[0].partition("/")[2]
                    choice = find_owner(election.peers, vip.facts, vip.network_id, recorded.get(service))
                    speaker.stop_responding(ip_address(address).packed)
                    if choice and choice.node == name:
                        speaker.own(vip)
                        self.owners |= {service: name} if number == 0 else {}

    def visit(self, visit: Visit) -> bool:
        """Let a client ask for a VIP.  Return whether it is served steadily."""
        asker, repliers = network.find_asker(self.site, visit), []
        for speaker in self.speakers.values():
            for interface in speaker.list_replying(asker, visit.vip):
                repliers.append((speaker.node, interface))
                if (
                    network.hears(self.site, speaker.node, interface, visit)
                    and interface.name not in speaker.subnets.spare
                ):
                    speaker.served.append(visit.vip)
        return network.is_served_steadily(self.site, visit, repliers)
