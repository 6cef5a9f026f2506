"""Finds out which IP addresses belong to the host with a given MAC address, by unicast ARP probes or NDP.

Crier uses this to name the node behind an unknown MAC address that has replied for a Service's address.
"""

from __future__ import annotations

import socket
from collections.abc import Collection
from contextlib import closing
from ipaddress import IPv4Address, IPv6Address

import trio

from crier.net import arp, bpf, ndp
from crier.net.ethernet import ETH_P_ARP, ETH_P_IPV6
from crier.net.lan_client import TIMEOUT, decode_owner, hardware_address, own_address, receive


async def probe_host(
    interface: str, mac: str, addresses: Collection[IPv4Address | IPv6Address]
) -> set[IPv4Address | IPv6Address]:
    """Return those of the addresses, all of one family, for which the host with this MAC address replies.

    Only that host gets the frames.  Linux replies to an ARP probe for an address of any of its interfaces,
    unless `arp_ignore` is set, and never as a proxy.  Waits `TIMEOUT` seconds, and raises OSError.
    `mac` must be in lower case, and `addresses` not empty.
    """
    own_mac, receiver = hardware_address(interface), bytes.fromhex(mac.replace(":", ""))
    index, first = socket.if_nametoindex(interface), next(iter(addresses))
    # The socket's filter compares only the last 32 bits of an address, here with one range for all.
    endings = [int.from_bytes(each.packed[-4:]) for each in addresses]
    wanted = ((min(endings), max(endings)),)
    if first.version == 4:
        requests = [arp.probe(own_mac, each.packed, receiver) for each in addresses]
        sock = bpf.open_socket(interface, ETH_P_ARP, bpf.arp(index, wanted))
    else:
        # A solicitation normally goes to a multicast group.  Replace its destination MAC address.
        source = own_address(interface, first).packed
        requests = [
            receiver + ndp.solicit(own_mac, source, each.packed)[len(receiver) :] for each in addresses
        ]
        sock = bpf.open_socket(interface, ETH_P_IPV6, bpf.neighbour_discovery(index, wanted))
    replying: set[IPv4Address | IPv6Address] = set()
    with closing(sock):
        for request in requests:
            sock.send(request)
        with trio.move_on_after(TIMEOUT):
            while True:
                frame = await receive(sock)
                # `decode_owner` returns the MAC address that an ARP reply or an advertisement gives for it.
                replying.update(each for each in addresses if decode_owner(frame, each) == mac)
    return replying
