"""Builds the ARP and NDP requests that ask the LAN who has an address, and decodes the replies."""

from __future__ import annotations

import errno
import socket
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_network

from bgp_lite.host.addresses import addresses
from crier.net import arp, bpf, ndp, packet_sockets
from crier.net.ethernet import BROADCAST, ETH_P_ARP, ETH_P_IPV6, BadFrame


def open_query(interface: str, address: IPv4Address | IPv6Address) -> tuple[socket.socket, bytes]:
    """Return a packet socket for the replies about an address, and the request to send.  Raises OSError."""
    source, target = own_address(interface, address).packed, address.packed
    index = socket.if_nametoindex(interface)
    last = int.from_bytes(target[-4:], "big")  # the socket filters take ranges of the last 32 bits
    if isinstance(address, IPv4Address):
        sock = packet_sockets.borrow(interface, ETH_P_ARP, bpf.arp(index, ((last, last),)))
        return sock, arp.unicast_request(read_mac(sock), source, target, BROADCAST)
    sock = packet_sockets.borrow(interface, ETH_P_IPV6, bpf.neighbour_discovery(index, ((last, last),)))
    return sock, ndp.solicit(read_mac(sock), source, target)


def read_mac(sock: socket.socket) -> bytes:
    """Return the MAC address of the interface to which a packet socket is bound."""
    return bytes(sock.getsockname()[4])


def own_address(interface: str, target: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """Return the address of an interface for packets to `target`.  Raises OSError if it has none.

    It prefers an address in the target's subnet, then one with global scope, then one that is not deprecated.
    The routing table is no help: kube-proxy can give `target` itself to another interface of this machine.
    """
    index = socket.if_nametoindex(interface)
    own = [each for each in addresses() if (each.index, each.ip.version) == (index, target.version)]
    if not own:
        raise OSError(errno.EADDRNOTAVAIL, f"{interface} has no IPv{target.version} address")
    best = max(
        own,
        # `universal`: the scope is global.  `preferred`: not deprecated, temporary or tentative.
        key=lambda each: (
            target in ip_network((each.ip, each.prefix), strict=False), each.universal, each.preferred,
        ),
    )  # fmt: skip
    return best.ip


def decode_owner(frame: bytes, address: IPv4Address | IPv6Address) -> str:
    """Return the MAC address that an ARP reply or neighbor advertisement gives for `address`; else ""."""
    with suppress(BadFrame):
        if isinstance(address, IPv4Address):
            reply = arp.decode(frame)
            if reply.sender_ip == address.packed and reply.operation == arp.Operation.REPLY:
                return reply.sender_mac.hex(":")
        else:
            message = ndp.decode(frame)
            if isinstance(message, ndp.NeighbourAdvertisement) and message.target == address.packed:
                return (message.target_link_layer or message.ether_source).hex(":")
    return ""
