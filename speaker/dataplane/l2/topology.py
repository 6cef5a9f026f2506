"""Finds out where an interface leads: to a LAN, through a tunnel, or only to pods.

Network plugins name their interfaces as they like, so the rules use the kind that netlink reports.

    hardware, a bond                   a LAN
    VLAN, macvlan, ipvlan              the same as the interface below it
    a bridge                           the same as its best port
    VXLAN, Geneve, GRE, tap            with a subnet, a tunnel: a layer 2 network that a user has built.
                                       A plugin's overlay has no address, or one without a subnet.
    veth, netkit to another namespace  with a subnet, a LAN: this node is a container, as with kind.
                                       The interface that leads to a pod has none.
    veth, netkit within this node      the same as the bridge that its peer is a port of
    a port of Open vSwitch             with a subnet, a LAN

The subnet may also be that of an interface on top, such as the bridge.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from enum import IntEnum
from typing import Final

from crier.net.rtnetlink import LinkSeen

_TUNNELS: Final = frozenset({"vxlan", "geneve", "gretap", "ip6gretap", "erspan", "ip6erspan", "tun"})
_PAIRS: Final = frozenset({"veth", "netkit"})
_STACKED: Final = frozenset({"vlan", "macvlan", "macvtap", "ipvlan", "ipvtap"})
_CONTAINER_PORT: Final = re.compile("veth|vb-|ve-|vnet|lxc|cali|tap")
"""Start of the names that container engines give to the ports of a bridge.

Only here does the name count.  If this node is itself a container, its uplink in a bridge is a veth to
another namespace without an address, exactly like the port of a pod.
"""


class Reach(IntEnum):
    """Where an interface leads.  A larger value is closer to a cable."""

    PODS = 0
    """Only to pods and virtual machines, on this node or through the overlay of a network plugin."""
    TUNNEL = 1
    """To a LAN on top of another network.  Such an interface has a carrier even if no cable works."""
    LAN = 2


class Topology:
    """How the interfaces of this node are connected, at one moment."""

    def __init__(self, links: Mapping[int, LinkSeen], with_subnet: AbstractSet[int]) -> None:
        """`links`: all interfaces by their index.  `with_subnet`: the indexes of those in a subnet."""
        self._links = links
        self._with_subnet = with_subnet
        self._ports: dict[int, list[LinkSeen]] = {}
        """The ports of each bridge or bond, by its index."""
        for link in links.values():
            self._ports.setdefault(link.master, []).append(link)

    def ports(self, link: LinkSeen) -> list[LinkSeen]:
        """Return the ports of a bridge or a bond."""
        return self._ports.get(link.index, [])

    def reach(self, link: LinkSeen) -> Reach:
        return self._follow(link, has_subnet=False, visited=set())

    def bridge_ports(self, link: LinkSeen) -> list[int]:
        """Return the indexes of a bridge's ports, first those that lead to a LAN.  Empty for other kinds."""
        if link.kind != "bridge":
            return []
        has_subnet = link.index in self._with_subnet
        reaches = {
            port.index: self._follow_port(port, has_subnet=has_subnet, visited={link.index})
            for port in self.ports(link)
        }
        return sorted(reaches, key=lambda index: (-reaches[index], index))

    def _follow(self, link: LinkSeen, *, has_subnet: bool, visited: set[int]) -> Reach:
        """Return where an interface leads.

        `has_subnet`: True if an interface on top of it is in a subnet.  `visited`: the interfaces that were
        followed before, because veth pairs can connect bridges in a circle.
        """
        if link.index in visited:
            return Reach.PODS
        visited.add(link.index)
        has_subnet = has_subnet or link.index in self._with_subnet
        lower = self._links.get(link.lower)
        if link.kind == "bridge":
            ports = self.ports(link)
            reaches = (self._follow_port(port, has_subnet=has_subnet, visited=visited) for port in ports)
            return max(reaches, default=Reach.PODS)
        if link.kind in _TUNNELS:
            return Reach.TUNNEL if has_subnet else Reach.PODS
        if link.kind in _PAIRS and lower is not None:
            # For a veth pair within this node, `lower` is the other end, and `master` the bridge of that end.
            switch = self._links.get(lower.master)
            return (
                Reach.PODS if switch is None else self._follow(switch, has_subnet=has_subnet, visited=visited)
            )
        if link.kind in _PAIRS or link.kind == "openvswitch":
            return Reach.LAN if has_subnet else Reach.PODS
        if link.kind in _STACKED and lower is not None:
            return self._follow(lower, has_subnet=has_subnet, visited=visited)
        return Reach.LAN

    def _follow_port(self, port: LinkSeen, *, has_subnet: bool, visited: set[int]) -> Reach:
        """Return where a port of a bridge leads.  A bridge of pods has a subnet, too."""
        # In a bridge, a tap device (kind `tun`) leads to a virtual machine, and netkit to a pod.
        if port.kind in ("tun", "netkit") or (port.kind == "veth" and _CONTAINER_PORT.match(port.name)):
            return Reach.PODS
        return self._follow(port, has_subnet=has_subnet, visited=visited)
