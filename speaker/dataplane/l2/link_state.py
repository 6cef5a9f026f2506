"""The state of this node's interfaces at one moment.  Does no I/O.

The layer 2 driver reads it from netlink.  The data plane's decision logic uses it to find the VIPs for which
this node has no working interface, so that other nodes take them over.
"""

from __future__ import annotations

from ipaddress import ip_address

import msgspec

from crier.net.packets import ip_to_bytes
from speaker.dataplane.l2.carrier import IPV4, CarrierMonitor
from speaker.dataplane.l2.links import Link
from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.ipc.messages import Vip


class LinkState(msgspec.Struct, frozen=True):
    """This node's interfaces, with their subnets and their carriers."""

    links: tuple[Link, ...] = ()
    subnets: Subnets = msgspec.field(default_factory=Subnets)
    carrier: CarrierMonitor = msgspec.field(default_factory=CarrierMonitor)
    default_gateways: tuple[bytes, ...] = ()

    def list_ipv6_lans(self) -> set[str]:
        return {link.name for link in self.links if link.on_lan and link.ndp}

    def find_gateway_interfaces(self, gateway: bytes) -> frozenset[str]:
        """Return the interfaces on which to ask for a gateway.  A link-local address shows no LAN."""
        if len(gateway) != IPV4 and ip_address(gateway).is_link_local:
            return frozenset(self.list_ipv6_lans())
        interface = self.subnets.find_interface(gateway)
        return frozenset({interface} if interface else ())

    def list_siblings(self, interface: str) -> set[str]:
        """Return an interface and all others with its MAC address, such as the VLANs of one port."""
        macs = {link.mac for link in self.links if link.name == interface}
        return {interface, *(link.name for link in self.links if link.mac in macs)}

    def has_failed(self, vip: Vip, now: float, *, is_only_node: bool = False) -> bool:
        """Return whether the interfaces of this node for a VIP have failed.

        If the VIP's LAN is certain (`in_subnet`), this node's interface on that LAN must work.  `vip.subnets`
        lists the LAN's subnets, and the first that this node has selects the interface.  For other VIPs, and
        if no other node could do better, any interface that the L2Advertisements allow will do.

        An interface works if it has a carrier, and for IPv6 also a link-local address.  After a failure, it
        must have had them for a second.
        """
        address = ip_to_bytes(vip.address)
        names = None if vip.interfaces is None else frozenset(vip.interfaces)
        if vip.in_subnet and not is_only_node:
            return not self.subnets.has_working_interface(address, names, parse_subnets(vip.subnets))
        # A node reports a failure to its peers for all VIPs with the same `network_id`, a hash of their
        # interfaces and subnets.  VIPs that may use any interface have the ID 0, in both IP versions.  A
        # fault of IPv6 alone must not move the IPv4 VIPs, so the state of IPv4 decides for that ID.
        # The last argument gives the IP version as the length of an address: `IPV4` is 4 bytes.
        return self.carrier.have_all_failed(names, now, len(address) if vip.network_id else IPV4)
