"""Builds the lab's LAN as an EVPN fabric, from real FRR and the kernel's VXLAN.

Each node has a leaf switch of its own, such as `leaf-node-1`.  The client and the control plane share the
leaf `border`.  Every leaf is the LAN's anycast gateway.  The lab's bridge connects the leaves, so `cut` and
`heal` take the name of a leaf, and act on its uplink.  `power_off` is not supported.
"""

from __future__ import annotations

import time
from typing import Final

from lab.errors import LabError
from lab.host import netns
from lab.host.process import Processes
from lab.host.run_directory import Run
from lab.lan import NETWORK4, NETWORK6, Host, Lan
from lab.router import Frr

ASN: Final = 65000
VNI: Final = 100
GATEWAY_MAC: Final = "02:c7:1e:07:00:01"
FIRST_LEAF_NUMBER: Final = 101
UNDERLAY_MTU: Final = 1600
"""Leaves room for VXLAN's headers."""
START_TIMEOUT: Final = 60.0


class EvpnLan(Lan):
    """A LAN whose leaves answer ARP and NDP from their caches, and do not pass gratuitous ARP on."""

    def __init__(self, run: Run, nodes: int, processes: Processes) -> None:
        super().__init__(run, nodes)
        self._processes = processes
        self.leaves: dict[str, Frr] = {}

    def up(self) -> None:
        super().up()
        self.limit_frames()
        hosts_by_leaf = {f"leaf-{name}": [host] for name, host in self.nodes.items()}
        hosts_by_leaf["border"] = [self.client, self.control_plane]
        for number, (name, hosts) in enumerate(hosts_by_leaf.items(), FIRST_LEAF_NUMBER):
            self.leaves[name] = Frr(self, self._processes, self._run.directory / "leaves", name, number, ASN)
            self._wire(self.leaves[name].host, hosts)
        self.suppress_arp(True)
        for leaf in self.leaves.values():
            self._start_bgp(leaf)
        deadline = time.monotonic() + START_TIMEOUT
        while not all(map(self._knows_all_leaves, self.leaves.values())):
            if time.monotonic() > deadline:
                raise LabError(f"the leaves have not found each other after {START_TIMEOUT:g} s")
            time.sleep(0.2)

    def leaf_of(self, node: str) -> Host:
        return self.leaves[f"leaf-{node}"].host

    def suppress_arp(self, suppresses: bool) -> None:
        """Turn ARP and ND suppression on or off on all leaves."""
        state = "on" if suppresses else "off"
        for leaf in self.leaves.values():
            netns.ip(leaf.host.netns, f"link set vxlan type bridge_slave neigh_suppress {state}")

    def _wire(self, leaf: Host, hosts: list[Host]) -> None:
        """Give a leaf its bridge, and move the ports of these hosts there."""
        netns.ip(
            self.switch,
            f"link set {leaf.name} mtu {UNDERLAY_MTU}",
            *(f"link set {host.name} netns {leaf.netns}" for host in hosts),
        )
        netns.ip(
            leaf.netns,
            "address flush dev eth0",
            f"address add {_tunnel_address(leaf)}/24 dev eth0",
            f"link set eth0 mtu {UNDERLAY_MTU}",
            f"link add lan up address {GATEWAY_MAC} type bridge mcast_snooping 0",
            f"address add {NETWORK4[1]}/{NETWORK4.prefixlen} dev lan",
            f"address add {NETWORK6[1]}/{NETWORK6.prefixlen} dev lan nodad",
            f"link add name vxlan type vxlan id {VNI} local {_tunnel_address(leaf)} dstport 4789 nolearning",
            *(f"link set {port} master lan up" for port in ("vxlan", *(host.name for host in hosts))),
            "link set vxlan type bridge_slave learning off",
        )
        # FRR advertises the kernel's neighbor entries.  With these settings, gratuitous ARP creates one.
        netns.set_sysctls(leaf.netns, {"ipv4/conf/lan/arp_accept": 1, "ipv6/conf/lan/accept_untracked_na": 1})

    def _start_bgp(self, leaf: Frr) -> None:
        peers = [_tunnel_address(other.host) for other in self.leaves.values() if other is not leaf]
        leaf.start([])
        leaf.do(
            f"router bgp {ASN}",
            *(f"neighbor {peer} remote-as internal" for peer in peers),
            *(f"neighbor {peer} timers connect 1" for peer in peers),
            "address-family l2vpn evpn",
            *(f"neighbor {peer} activate" for peer in peers),
            "advertise-all-vni",
        )

    def _knows_all_leaves(self, leaf: Frr) -> bool:
        """Return whether a leaf floods to all others.  Each has an entry with the all-zero MAC address."""
        entries = netns.run("bridge", "-n", leaf.host.netns, "fdb", "show", "dev", "vxlan")
        return entries.count("00:00:00:00:00:00") == len(self.leaves) - 1


def _tunnel_address(leaf: Host) -> str:
    return f"198.18.0.{leaf.ipv4.packed[-1]}"
