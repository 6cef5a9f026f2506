"""Generates random network topologies, on which `lab/faults/search.py` tests the verdicts of `crier why`.

A topology has the LANs, routes and firewalls around a cluster of one or two nodes, and the shape of the
Service under test.  With egress, pods send from the VIP.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, fields, replace
from typing import Final, Literal, NamedTuple

FIRST_PORTS: Final = {"TCP": 3000, "UDP": 8000}


class Platform(NamedTuple):
    """The settings that a running cluster cannot change.

    Topologies with the same platform share a cluster.
    """

    bgp: bool = False
    plugin: Literal["netfilter", "ebpf", "ebpf-dropping"] = "netfilter"
    """What forwards Services.  `ebpf-dropping` drops packets for a VIP's other ports, as Cilium does."""
    stateful_switch: bool = False
    """If True, the switch drops packets that its conntrack finds invalid."""
    single_node: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Topology:
    """One test case.  LAN 1 has the router, the client, the API and, in layer 2, the VIPs.

    Each LAN has a server.
    """

    platform: Platform
    lans: int = 1
    routed_lans: tuple[int, ...] = (1,)
    """The LANs on which the router has an interface."""
    default_lan: int = 1
    """The LAN of the nodes' default route."""
    pod_lan: int = 1
    """The LAN of the routes to a pod range that is in no Node's `podCIDRs`."""
    stateful_router: bool = False
    router_rp_filter: int = 0
    node_rp_filter: int = 0
    exempt_lans: tuple[int, ...] = ()
    """The LANs in `crier.dev/egress-except`, to which pods do not send from the VIP."""
    workload: Literal["calls", "calls-and-dead-ends", "calls-to-one-server", "quiet", "no-pods"] = "calls"
    """What the pods with egress do.  Calls are connections to servers.  The dead ends are a server that is
    down, and one-way UDP.
    """
    gateway: Literal["", "router", "dead"] = ""
    """What the pool names in `crier.dev/gateways` as the next hop for replies: the router, or an unused
    address.
    """
    protocols: tuple[str, ...] = ("TCP",)
    families: tuple[str, ...] = ("IPv4",)
    sharing: Literal["", "together", "apart"] = ""
    """Whether a second Service shares the VIP.  If `apart`, both have externalTrafficPolicy Local, and their
    pods are on different nodes.
    """
    pool: Literal["", "off-subnet", "vlan", "unnumbered"] = ""
    """A special address pool: in no subnet, or on a VLAN that only node-1 has, with an address there (`vlan`)
    or without (`unnumbered`).
    """
    dead_node: bool = False
    """If True, node-2 is cut off, and Kubernetes has not noticed that yet."""
    extra_ports: int = 0
    """The number of further ports of each protocol."""
    port_fault: Literal["", "closed", "unnamed", "router-filter", "client-filter"] = ""
    """What is wrong with one port.  No pod listens at its targetPort (`closed`), or has a port of that name
    (`unnamed`).  Or a filter drops it for one client: that behind the router, or that on the LAN.
    """
    faulty_port: tuple[str, int] | None = None
    """The protocol of that port, and its index among the ports of this protocol."""

    def list_ports(self, protocol: str) -> range:
        """Return the ports of the Service under test that have one of its protocols."""
        first = FIRST_PORTS[protocol]
        return range(first, first + 1 + self.extra_ports)

    @property
    def faulty_port_number(self) -> int:
        """The port that has the fault; 0 if none has."""
        return FIRST_PORTS[self.faulty_port[0]] + self.faulty_port[1] if self.faulty_port else 0

    @property
    def is_documented(self) -> bool:
        """True for a setup that the guides describe as working, so that it must get no warning."""
        is_symmetric = self.lans == 1 and self.gateway != "dead" and self.node_rp_filter != 1
        is_plain = self.platform.plugin == "netfilter" and not self.platform.stateful_switch
        has_fault = self.dead_node or self.sharing == "apart" or self.pool == "off-subnet"
        # An interface without an address asks with that of another one, which this router ignores.
        ignores_arp = self.pool == "unnumbered" and self.router_rp_filter == 1
        return is_symmetric and is_plain and not has_fault and not ignores_arp

    @property
    def is_client_routed(self) -> bool:
        """True if the client on the LAN reaches the Services through its gateway."""
        return self.platform.bgp or bool(self.pool)

    def __str__(self) -> str:
        values = self.platform._asdict() | {each.name: getattr(self, each.name) for each in fields(self)[1:]}
        return " ".join(f"{name}={value}" for name, value in values.items() if value)


def draw_topology(seed: int) -> Topology:
    """Return the topology for a seed."""
    rng = random.Random(f"topology {seed}")
    platform = Platform(bgp=rng.random() < 0.35)
    if rng.random() < 0.1:
        platform = platform._replace(stateful_switch=True)
    else:
        platform = platform._replace(
            plugin=rng.choice(("netfilter",) * 4 + ("ebpf",) * 2 + ("ebpf-dropping",))
        )
    lans = range(1, rng.randint(1, 3) + 1)
    routed = tuple(lan for lan in lans if lan == 1 or rng.random() < 0.6)
    network = Topology(
        platform=platform,
        lans=len(lans),
        routed_lans=routed,
        default_lan=rng.choice(routed),
        pod_lan=rng.choice(lans),
        stateful_router=rng.random() < 0.4,
        router_rp_filter=rng.choice((0, 0, 1)),
        node_rp_filter=rng.choice((0, 1, 2)),
        exempt_lans=tuple(lan for lan in lans if rng.random() < 0.25),
        workload=rng.choice(("calls", "calls-and-dead-ends") * 5 + ("quiet", "no-pods")),
        gateway=rng.choice(("", "", "", "router", "router", "dead")),
    )
    return _draw_ports(rng, _draw_service(rng, network))


def _draw_service(rng: random.Random, network: Topology) -> Topology:
    """Add a random Service and address pool to a topology that has only its network."""
    topology = replace(
        network,
        protocols=rng.choice((("TCP",), ("TCP",), ("UDP",), ("UDP",), ("TCP", "UDP"))),
        families=rng.choice((("IPv4",), ("IPv4",), ("IPv6",), ("IPv4", "IPv6"))),
        sharing=rng.choice(("", "", "", "together", "apart")),
    )
    if rng.random() < 0.12:
        return replace(topology, dead_node=True, sharing="", workload="no-pods")
    if network.platform.bgp or rng.random() < 0.35:
        return topology
    if network.platform.plugin != "netfilter" or rng.random() < 0.25:  # the plugin serves only eth0
        return replace(topology, pool="off-subnet")
    on_vlan = Topology(
        platform=network.platform,
        stateful_router=network.stateful_router,
        router_rp_filter=rng.choice((0, 1)),
        exempt_lans=(1,),
        workload=network.workload,
        protocols=topology.protocols,
        pool=rng.choice(("vlan", "unnumbered")),
    )
    # With one server, only a comparison of the nodes shows that it is not down.
    return replace(on_vlan, workload="calls-to-one-server") if on_vlan.pool == "vlan" else on_vlan


def _draw_ports(rng: random.Random, topology: Topology) -> Topology:
    """Add further ports, and perhaps a fault of one port.  Also take the second node from some clusters."""
    topology = replace(topology, extra_ports=rng.choice((0, 0, 1, 5, 5, 12, 50)))
    needs_two_nodes = topology.dead_node or topology.sharing == "apart" or topology.pool == "vlan"
    if rng.random() < 0.25 and not needs_two_nodes and topology.platform == Platform():
        topology = replace(topology, platform=Platform(single_node=True), workload="no-pods")
    if rng.random() < 0.45:
        return topology
    protocol = rng.choice(topology.protocols)
    topology = replace(topology, faulty_port=(protocol, rng.randint(0, topology.extra_ports)))
    if protocol == "TCP" and rng.random() < 0.6:  # `crier why` itself sends no UDP from a client
        return replace(topology, port_fault=rng.choice(("router-filter", "router-filter", "client-filter")))
    return replace(topology, port_fault=rng.choice(("closed", "closed", "unnamed")))
