"""Chooses the cluster on which the chaos test (the nemesis) runs: its size, network and settings.

The choice is random, and derived from a seed.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from typing import Final, Literal

from lab.services import LabService, ServicePort

TCP_PORT: Final = 80
UDP_PORT: Final = 53
FAMILIES: Final = ("IPv4", "IPv6")


def _ports(tcp: int, udp: int) -> tuple[ServicePort, ...]:
    return ServicePort("tcp", "TCP", TCP_PORT, tcp), ServicePort("udp", "UDP", UDP_PORT, udp)


SERVICES: Final = (
    LabService("local", FAMILIES, _ports(8090, 9090), "Local", "one node serves a flow"),
    LabService("cluster", FAMILIES, _ports(8091, 9091), "Cluster", "a flow needs two nodes", any_pod=True),
)
"""One Service for each externalTrafficPolicy."""
SMALLER_MTU: Final = {1500: 1450, 4000: 1500, 9000: 1500}
"""For each MTU of a LAN, that of a node whose setting was forgotten."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """The settings of one cluster."""

    size: int = 3
    """Number of nodes."""
    bgp: bool = False
    """If True, a router learns the VIPs by BGP.  If False, the speakers use layer 2."""
    balance: bool = False
    """The speakers' --balance, which spreads new connections over all nodes."""
    hook: Literal["tcx", "tc"] = "tcx"
    """How the speakers attach their BPF program."""
    plugin: bool = False
    """If True, the imitation of an eBPF plugin serves the VIPs.  If False, a real kube-proxy does."""
    bpffs: bool = True
    """If True, the nodes have a BPF file system, so that BPF maps outlive a speaker."""
    fabric: bool = False
    """If True, gossip, the API and the pods use a second LAN."""
    floods: bool = True
    """If True, the switch floods frames for unknown MAC addresses."""
    mtu: int = 1500
    small_node: str = ""
    """The node with `SMALLER_MTU`, if any."""
    wait: int = 5
    """The speakers' --connection-wait: the seconds for which connections wait for an unreachable node."""
    mixed: bool = False
    """If True, each upgrade changes between the last release and the version under test."""
    egress: bool = False
    """If True, pods open flows to the client, too."""
    serving_tests: bool = False
    """The speakers' --serving-tests."""

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(f"node-{number}" for number in range(1, self.size + 1))

    @property
    def senders(self) -> dict[str, tuple[str, ...]]:
        """For each Service, the nodes whose pod sends from its addresses.

        A single node keeps source ports.
        """
        return {"local": self.nodes, "cluster": self.nodes[:1]} if self.egress else {}

    def mtu_of(self, node: str) -> int:
        return SMALLER_MTU[self.mtu] if node == self.small_node else self.mtu


def draw_network(seed: int) -> Network:
    """Return the settings for a seed."""
    rng = random.Random(f"network {seed}")
    size, plugin = rng.choice((3, 3, 4, 4, 5, 6, 7)), rng.random() < 0.6
    network = Network(
        size=size,
        bgp=rng.random() < 0.3,
        balance=rng.random() < 0.3,
        hook=rng.choice(("tcx", "tc")),
        plugin=plugin,
        bpffs=rng.random() < 0.5 or plugin,
        fabric=rng.random() < 0.4,
        floods=rng.random() < 0.7,
        mtu=rng.choice(tuple(SMALLER_MTU)),
        small_node=f"node-{rng.randint(1, size)}" if rng.random() < 0.25 else "",
        wait=rng.choice((2, 3, 5)),
        mixed=rng.random() < 0.25,
    )
    return replace(
        network,
        egress=random.Random(f"egress {seed}").random() < 0.35,
        serving_tests=random.Random(f"serving tests {seed}").random() < 0.5,
    )
