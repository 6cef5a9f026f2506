"""Finds out which IP addresses belong to the host with a given MAC address, by unicast ARP or NDP.

Crier uses this to name the node behind an unknown MAC address that has replied for a Service's address.
It sends no ARP probes, because these can make a booting node give up its address (RFC 5227 section 2.1.1).
"""

from __future__ import annotations

import socket
from collections.abc import Collection
from contextlib import closing
from ipaddress import IPv4Address, IPv6Address

import trio

from crier.net import arp, bpf, ndp
from crier.net.ethernet import ETH_P_ARP, ETH_P_IPV6
from crier.net.lan_client import TIMEOUT, hardware_address, receive
from crier.net.responders import decode_owner, own_address


async def query_host(
    interface: str, mac: str, addresses: Collection[IPv4Address | IPv6Address]
) -> set[IPv4Address | IPv6Address]:
    """Return those of the addresses, all of one family, for which the host with this MAC address replies.

    Only that host gets the frames.  Linux replies to ARP for an address of any of its interfaces, unless
    `arp_ignore` is set.  A router that does proxy ARP has none of the addresses, although it replies.
    Takes up to twice `TIMEOUT` seconds, and raises OSError.  `mac` must be in lower case, and `addresses` not
    empty.
    """
    replying = await _find_replying(interface, mac, addresses)
    if not replying:
        return replying
    # A proxy replies for a whole subnet.
    first = min(replying, key=int)
    adjacent = {type(first)(int(first) ^ last_bits) for last_bits in (1, 2, 3)}
    is_proxy = len(await _find_replying(interface, mac, adjacent)) > 1
    return set() if is_proxy else replying


async def _find_replying(
    interface: str, mac: str, addresses: Collection[IPv4Address | IPv6Address]
) -> set[IPv4Address | IPv6Address]:
    own_mac, receiver = hardware_address(interface), bytes.fromhex(mac.replace(":", ""))
    index, first = socket.if_nametoindex(interface), next(iter(addresses))
    # The socket's filter compares only the last 32 bits of an address, here with one range for all.
    endings = [int.from_bytes(each.packed[-4:]) for each in addresses]
    wanted = ((min(endings), max(endings)),)
    source = (await trio.to_thread.run_sync(own_address, interface, first)).packed
    if first.version == 4:
        requests = [arp.unicast_request(own_mac, source, each.packed, receiver) for each in addresses]
        sock = bpf.open_socket(interface, ETH_P_ARP, bpf.arp(index, wanted))
    else:
        requests = [ndp.solicit(own_mac, source, each.packed, receiver) for each in addresses]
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
