"""Runs the DHCP client that gets the VIPs of Services from the LAN, if this speaker is chosen for that.

A pool with the entry `0.0.0.0/32` gets its addresses by DHCP.  The controller lists the leases that it wants
(`WantedLease`), and one speaker for each pool gets and renews them.  Each speaker says in its *LAN report*,
an annotation of its Kubernetes Lease, for which pools it has an interface.  Of these speakers, the first by
node name that gossip reaches is the client.  The node that has the VIP would not do, because no node has the
VIP of a Service without endpoints.

`DynamicPools` is the link to the controller for all pools whose addresses come from the LAN.  Its `pools` has
each such pool with this node's interface on that LAN, its `state.leases` the wanted leases, and it writes the
LAN report.

A successor renews all leases that the controller lists, so nothing is handed over.
"""

from __future__ import annotations

from collections import defaultdict
from ipaddress import IPv4Network
from random import SystemRandom

import trio

from crier.kube.model.dynamic_pools import LeaseResult, WantedLease, decode_report
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup
from speaker.controlplane.feature import Context, Feature
from speaker.features.dhcp.client import DhcpClient
from speaker.features.dhcp.transport import Transport
from speaker.features.dynamic_pools.feature import DynamicPools
from speaker.ipc.messages import LanLink

log = logs.get(__name__)


class Dhcp(Feature):
    """Runs a DHCP client on each interface for whose pools this speaker is responsible."""

    def __init__(self, context: Context, dynamic_pools: DynamicPools) -> None:
        self._context, self._dynamic_pools = context, dynamic_pools
        self._update_due = Wakeup()
        self._transports: dict[LanLink, Transport] = {}
        self._links: dict[str, LanLink] = {}
        """The interface of each pool whose client this speaker is."""
        self._results: dict[int, LeaseResult] = {}
        """The reported results, by their lease's revision: a number that the controller never uses twice."""
        dynamic_pools.add_listener(self._update_due)
        dynamic_pools.report_leases(())

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._run, nursery)

    async def _run(self, nursery: trio.Nursery) -> None:
        while True:
            self._update(nursery)
            await self._update_due.wait()

    def handle_members(self) -> None:
        self._update_due.set()

    def handle_interfaces(self) -> None:
        self._update_due.set()

    def handle_node_leases(self) -> None:
        self._update_due.set()

    def _update(self, nursery: trio.Nursery) -> None:
        """Start and stop clients, and give each the leases that the controller wants."""
        wanted = self._find_own_leases()
        for link in self._transports.keys() - wanted.keys():
            log.info("dhcp_client_stopped", interface=link.name)
            self._transports.pop(link).stop()
        for link, leases in wanted.items():
            if link not in self._transports:
                log.info("dhcp_client_started", interface=link.name)
                self._transports[link] = Transport(link, DhcpClient(SystemRandom()), self._report)
                nursery.start_soon(self._transports[link].run)
            transport = self._transports[link]
            transport.client.subnets = self._find_subnets(link)
            transport.client.set_wanted(leases, trio.current_time())
            transport.wake()
        self._report()

    def _find_own_leases(self) -> dict[LanLink, list[WantedLease]]:
        """Return the leases for which this speaker is the client, by interface."""
        pools = self._dynamic_pools.pools
        links = {
            name: link for name, (pool, link) in pools.items() if pool.uses_dhcp and self._is_client(name)
        }
        # The leases of a pool that was deleted, or no longer uses DHCP, must still be released.
        with_leases = {lease.pool for lease in self._dynamic_pools.state.leases}
        with_dhcp = {pool.name for pool in self._context.cluster.pools.objects.values() if pool.uses_dhcp}
        links |= {name: self._links[name] for name in (with_leases - with_dhcp) & self._links.keys()}
        self._links = links
        leases = defaultdict[LanLink, list[WantedLease]](list)
        for lease in self._dynamic_pools.state.leases:
            if lease.pool in links:
                leases[links[lease.pool]].append(lease)
        return leases

    def _is_client(self, pool: str) -> bool:
        """Return False if a running speaker with a lower node name has an interface for the pool."""
        dataplane, node_leases = self._context.dataplane, self._context.cluster.node_leases
        if not dataplane.knows_members or not node_leases.synced:
            return False
        running = dataplane.availability.reachable  # None without gossip
        earlier = (each for each in node_leases.objects.values() if each.node < dataplane.hello.node)
        rivals = (each for each in earlier if running is None or each.node in running)
        return not any(pool in decode_report(each.lan_report).pools for each in rivals)

    def _find_subnets(self, link: LanLink) -> tuple[IPv4Network, ...]:
        """Return the interface's IPv4 subnets.  The client ignores offers of addresses outside them."""
        own = self._context.dataplane.addresses
        subnets = (each.subnet for each in (own.subnets if own else ()) if each.interface == link.name)
        return tuple(IPv4Network(subnet) for subnet in subnets if ":" not in subnet)

    def _report(self) -> None:
        """Tell the controller the result of each lease.  A renewal that changes nothing causes no write."""
        before, self._results = self._results, {}
        for transport in self._transports.values():
            for lease in transport.client.leases.values():
                problem, revision = transport.error or lease.problem, lease.wanted.revision
                # None: the first attempt is still under way.  "": the last attempt has succeeded.
                if problem is None or lease.wanted.is_released:
                    continue
                result = before.get(revision)
                # `grant`: the address, server and lease time of the server's ACK; None without one.
                if result is None or (result.grant, result.problem) != (lease.grant, problem):
                    result = LeaseResult(revision, unix_time(), lease.grant, problem)
                self._results[revision] = result
        if self._results != before:
            self._dynamic_pools.report_leases(tuple(self._results.values()))
