"""Carries the traffic between the pods of different nodes in VXLAN, as Flannel does."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from lab.host import netns
from lab.lan import Host
from lab.node.pod_network import ranges_of

DEVICE: Final = "flannel.1"
UDP_PORT: Final = 8472


def _mac(host: Host) -> str:
    return f"02:c7:1e:09:00:{host.mac[-2:]}"


def _tunnel_addresses(host: Host) -> tuple[str, str]:
    """Return the node's addresses on the overlay: the first of each of its pod ranges."""
    range4, range6 = ranges_of(host.name)
    return range4.partition("/")[0], range6.partition("/")[0]


def add_overlay(node: Host, nodes: Iterable[Host]) -> None:
    """Replace a node's routes to the pods of the other nodes with routes through a VXLAN device."""
    own4, own6 = _tunnel_addresses(node)
    netns.ip(
        node.netns,
        f"link add {DEVICE} address {_mac(node)} type vxlan id 1 local {node.internal4} dstport {UDP_PORT}"
        " nolearning",
        f"link set {DEVICE} up",
        f"addr add {own4}/32 dev {DEVICE}",
        f"addr add {own6}/128 dev {DEVICE} nodad",
    )
    for other in (each for each in nodes if each != node):
        entry = f"fdb add {_mac(other)} dev {DEVICE} dst {other.internal4}"
        netns.run("bridge", "-n", node.netns, *entry.split())
        for network, gateway in zip(ranges_of(other.name), _tunnel_addresses(other), strict=True):
            netns.ip(
                node.netns,
                f"neigh add {gateway} lladdr {_mac(other)} dev {DEVICE} nud permanent",
                f"route replace {network} via {gateway} dev {DEVICE} onlink",
            )
