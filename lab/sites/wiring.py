"""Builds a site's networks and interfaces in the lab.

Many kernels for tests have no drivers for VLANs and bonds.  So a VLAN is a veth with the MAC address of its
port, and a bond is a bridge with one port.  A VPN is a VXLAN without peers.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from lab.errors import LabError
from lab.host import netns
from lab.host.run_directory import Run
from lab.lan import Lan
from lab.outside.network import add_outside_host
from lab.sites.site import GATEWAY, MACVLAN_POD, NEIGHBOR, Interface, Node, Site, add_prefixes, make_addresses

_BRIDGE: Final = "type bridge stp_state 0 forward_delay 0 mcast_snooping 0"
_MACVLAN: Final = "type macvlan mode bridge"
_POD_MAC: Final = "02:c7:1e:0b:00:51"


def make_pod_addresses(node: int) -> tuple[str, str]:
    return f"10.244.{node}.1", f"fd00:244:{node}::1"


def _add_addresses(interface: str, addresses: tuple[str, ...]) -> list[str]:
    return [f"address add {each} dev {interface}" + " nodad" * (":" in each) for each in addresses]


class Wires:
    """The networks of one site.  All methods block while a few `ip` commands run."""

    def __init__(self, run: Run, lan: Lan, site: Site) -> None:
        """Add the gateway and the clients to a LAN that is up."""
        self._lan, self._rp_filter = lan, site.rp_filter
        self._gateway = lan.plug_in("gateway", GATEWAY).netns
        self.clients = {
            "neighbor": lan.client.netns,
            "remote": run.netns("remote"),
            "macvlan-pod": run.netns("macvlan-pod"),
        }
        lan.limit_frames()
        add_outside_host(self.clients["remote"], lan.host("gateway"))
        netns.add(self.clients["macvlan-pod"])
        netns.ip(
            lan.switch,
            *(f"link add {name} {_BRIDGE}" for name in ("second", "cloud")),
            *(f"link set {name} up" for name in ("second", "cloud")),
            f"link add gateway.2 type veth peer name eth2 netns {self._gateway}",
            "link set gateway.2 master second up",
            f"link set client master {site.clients_network}",
        )
        second = add_prefixes(make_addresses("second", GATEWAY))
        netns.ip(self._gateway, "link set eth2 up", *_add_addresses("eth2", second))
        netns.ip(
            lan.client.netns,
            "address flush dev eth0 scope global",
            *_add_addresses("eth0", add_prefixes(make_addresses(site.clients_network, NEIGHBOR))),
        )
        routed = add_prefixes(make_addresses("routed", 0))
        for host in (self._gateway, lan.client.netns):
            netns.ip(host, *(f"route add {ip_network(each, strict=False)} dev eth0" for each in routed))

    def forget_neighbors(self, *, everywhere: bool) -> None:
        """Let the next connections begin with ARP or NDP.

        Those of the macvlan pod always do, because Crier sends it no gratuitous ARP from its own node.
        """
        others = (self._gateway, self.clients["neighbor"]) if everywhere else ()
        for host in (self.clients["macvlan-pod"], *others):
            netns.ip(host, "neighbor flush all")

    def boot(self, node: Node) -> None:
        """Turn a node of the plain LAN into this one."""
        host = self._lan.nodes[node.name].netns
        netns.set_sysctls(host, {"ipv4/conf/all/rp_filter": self._rp_filter})
        pods = add_prefixes(make_pod_addresses(node.number), 32, 128)
        netns.ip(host, "address flush dev eth0 scope global", *_add_addresses("lo", pods))
        self.change(Node(node.number, ()), node)

    def change(self, before: Node, node: Node) -> None:
        """Apply the differences between two states of a running node."""
        host = self._lan.nodes[node.name].netns
        had = {each.name: each.addresses for each in before.interfaces}
        for interface in node.interfaces:
            if interface.name not in had:
                self._create(node, interface)
            former = had.get(interface.name, ())
            gone = (each for each in former if each not in interface.addresses)
            new = tuple(each for each in interface.addresses if each not in former)
            netns.ip(
                host,
                *(f"address delete {each} dev {interface.name}" for each in gone),
                *_add_addresses(interface.name, new),
            )
            if port := self._find_port(node, interface):
                netns.set_link(self._lan.switch, port, up=node.has_carrier(interface))
        defaults = (f"route replace default via {each} dev {node.main.name}" for each in node.list_gateways())
        netns.ip(host, *defaults, *self._route_to_pods(node))

    def cut_further_ports(self, node: Node) -> None:
        """Call this before a node loses power: its kernel lives on while it has open connections."""
        ports = filter(None, (self._find_port(node, each) for each in node.interfaces[1:]))
        netns.ip(self._lan.switch, *(f"link delete {port}" for port in ports))

    def _route_to_pods(self, node: Node) -> Iterator[str]:
        for number, other in enumerate(self._lan.nodes.values(), 1):
            device = "eth1" if other.on_fabric else node.main.name
            for pod, hop in zip(make_pod_addresses(number), (other.internal4, other.internal6), strict=True):
                if number != node.number:
                    yield f"route replace {pod} via {hop} dev {device} onlink"

    def _find_port(self, node: Node, interface: Interface) -> str:
        """Return the interface's port of the switch, or ""."""
        if interface is node.main:
            return node.name
        return f"{node.number}.{interface.name}" if interface.kind in ("cable", "vlan") else ""

    def _create(self, node: Node, interface: Interface) -> None:
        host, name, port = self._lan.nodes[node.name], interface.name, self._find_port(node, interface)
        mac = f"02:c7:1e:{0x10 + node.interfaces.index(interface):02x}:00:{host.mac[-2:]}"
        match interface.kind:
            case "cable" | "vlan" if interface is not node.main:
                mac = host.mac if interface.kind == "vlan" else mac
                peer = f"peer name {port} netns {self._lan.switch}"
                netns.ip(host.netns, f"link add name {name} address {mac} type veth {peer}")
            case "bridge" | "bond":
                netns.ip(
                    host.netns,
                    f"link add {name} address {host.mac} {_BRIDGE}",
                    f"link set eth0 master {name}",
                )
            case "containers":
                pair = "link add veth5f1e type veth peer name inner", "link set inner up"
                netns.ip(
                    host.netns, f"link add {name} {_BRIDGE}", *pair, f"link set veth5f1e master {name} up"
                )
            case "vpn":
                netns.ip(host.netns, f"link add {name} address {mac} type vxlan id 7 dstport 4789")
            case "macvlan":
                self._add_macvlan_pod(node, name, mac)
        netns.ip(host.netns, f"link set {name} up")
        if port:
            netns.ip(self._lan.switch, f"link set {port} master {interface.network}")

    def _add_macvlan_pod(self, node: Node, shim: str, mac: str) -> None:
        """Add a pod with its own address on the LAN, and the interface through which its node reaches it."""
        pod, addresses = self.clients["macvlan-pod"], make_addresses("lan", MACVLAN_POD)
        with suppress(LabError):
            netns.ip(pod, "link delete net1")
        netns.set_sysctls(pod, {"ipv6/conf/default/accept_dad": 0})
        netns.ip(
            self._lan.nodes[node.name].netns,
            f"link add link {node.main.name} name {shim} address {mac} up {_MACVLAN}",
            f"link add link {node.main.name} name net1 address {_POD_MAC} netns {pod} {_MACVLAN}",
            *(f"route add {each} dev {shim}" for each in addresses),
        )
        netns.ip(pod, "link set net1 up", *_add_addresses("net1", add_prefixes(addresses)))
