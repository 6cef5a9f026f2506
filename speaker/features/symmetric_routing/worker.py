"""Does the work of symmetric routing, with which replies from a pool leave by the pool's gateway.

The gateways come from the annotation `crier.dev/gateways` of the pools.  An *uplink* is a gateway on one
interface of this node.  Each usable uplink, a *return path*, gets a small number.  nftables writes that
number into the fwmark of a flow's packets, and a routing rule selects the gateway's routing table by it.

Each round finds the interface of each gateway, checks by ARP or NDP that the gateway is alive, and writes the
rules and routes of the return paths.  A round also repairs what other programs have deleted.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address

import trio
from msgspec.structs import replace

from crier.documents.speaker_documents import GatewayStatus
from crier.election.cluster_state import ClusterView
from crier.kube.model.advertisement import L2Advertisement
from crier.kube.model.gateways import Gateway
from speaker.features.symmetric_routing.gateway_probes import GatewayProbes
from speaker.features.symmetric_routing.kernel import KernelRouting
from speaker.features.symmetric_routing.marks import Marks
from speaker.features.symmetric_routing.plan import (
    PoolGateway,
    ReturnPath,
    ReturnPathPlanner,
    locate_gateways,
    read_annotations,
)
from speaker.features.symmetric_routing.rules import RoutingSettings
from speaker.installation import Installation
from speaker.ipc.messages import LanLink, NodeAddresses
from speaker.settings import Settings


class Worker:
    """Runs the rounds of symmetric routing."""

    def __init__(self, settings: Settings, installation: Installation) -> None:
        first_routing_table = settings.return_path_table
        routing_settings = RoutingSettings(
            Marks(settings.return_path_mask), first_routing_table, settings.return_path_priority
        )
        self._node = settings.node_name
        nftables_table = installation.return_path_table
        self._kernel = KernelRouting(nftables_table, installation.return_path_file, routing_settings)
        # The gateways keep the numbers that the previous speaker gave them, because open flows carry those.
        self._planner = ReturnPathPlanner(routing_settings.marks.max_gateways, self._kernel.installed.numbers)
        self._gateways: dict[str, tuple[Gateway, ...]] = {}
        self._probes = GatewayProbes()
        self.paths: list[ReturnPath] = []

    def close(self) -> None:
        self._kernel.close()

    async def remove(self) -> None:
        """Remove all rules, routes and marks.  Raises OSError."""
        await trio.to_thread.run_sync(self._kernel.write, (), (), {})  # no paths, addresses or numbers

    async def update(
        self, annotations: Mapping[str, str], view: ClusterView, own: NodeAddresses
    ) -> tuple[GatewayStatus, ...]:
        """Write or repair the return paths, and return the status of each gateway.

        `annotations`: each pool's `crier.dev/gateways`, by the name of the pool.  `view`: the cluster's
        nodes, pools and L2Advertisements.  `own`: this node's interfaces and addresses.
        """
        self._gateways = read_annotations(annotations, self._gateways)  # after a typo, the old ones stay
        wanted, error = list(self._locate(view, own)), ""
        try:
            replying = await self._probes.find_replying({each.uplink for each in wanted if each.uplink})
            # Skip the numbers whose fwmark is in another program's routing rule.
            self._planner.avoid_numbers(await trio.to_thread.run_sync(self._kernel.read_foreign_marks))
            # The uplinks whose gateway has replied in the last seconds, each with its number.
            paths = self._planner.plan(wanted, replying, trio.current_time())
            addresses = [ip_address(each.address) for each in own.addresses]  # their flows get no mark
            await trio.to_thread.run_sync(self._kernel.write, paths, addresses, self._planner.numbers)
            self.paths = paths
        except OSError as problem:
            error = f"{problem.filename}: {problem.strerror}" if problem.filename else str(problem.strerror)
        return self._planner.list_statuses(wanted, error, trio.current_time())

    def _locate(self, view: ClusterView, own: NodeAddresses) -> Iterator[PoolGateway]:
        """Yield each pool's gateways with their interfaces on this node."""
        assert view.configuration is not None
        node = view.nodes.get(self._node)
        # A gateway in a subnet that only other nodes have, as in another rack, is not meant for this node.
        cluster_subnets = {each.network for of_node in view.subnets.values() for each in of_node}
        for name, gateways in sorted(self._gateways.items()):
            if pool := view.configuration.pools.pools.get(name):
                pool_ads = view.configuration.ads_by_pool[name]
                node_ads = [ad for ad in pool_ads if node is None or ad.selects_node(node.labels)]
                ads = node_ads or pool_ads
                must_reach_gateway = bool(node_ads) or not pool_ads  # then a missing interface is a fault
                interfaces = _add_named_interfaces(own, ads)
                for each in locate_gateways(pool, gateways, ads, interfaces, cluster_subnets):
                    if each.uplink or must_reach_gateway:
                        yield each


def _add_named_interfaces(own: NodeAddresses, ads: Iterable[L2Advertisement]) -> NodeAddresses:
    """Return `own` with the interfaces added that the L2Advertisements name without a pattern.

    `own.links` omits a veth without an address, because such a veth usually leads to a pod.  If a user names
    it in an L2Advertisement, it does lead to a LAN, and the gateway may be there.  Routing needs no MAC
    address, so that field stays empty.
    """
    links = list(own.links)
    for name in sorted({name for ad in ads for name in ad.interfaces} - {link.name for link in links}):
        with suppress(OSError, ValueError):  # this node has no such interface
            links.append(LanLink(socket.if_nametoindex(name), name, mac=b""))
    return replace(own, links=tuple(links))
