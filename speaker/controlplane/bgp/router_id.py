"""Chooses the BGP router ID of a session.

The rule is MetalLB's, so that the router ID stays the same after a migration from MetalLB.
"""

from __future__ import annotations

import ipaddress
import socket
import zlib
from collections.abc import Iterable

from bgp_lite.host.addresses import AddressSeen, addresses, source_address
from crier.kube.model.bgppeer import BgpPeer


def router_id(peer: BgpPeer, node: str) -> str:
    """Return the router ID of a session: the first of these that exists.

    1. The configured router ID.
    2. The local address of the session, if it is an IPv4 address.
    3. The first IPv4 address of the session's interface.
    4. A hash of the node's name.

    Raises OSError if there is no route to the peer.
    """
    if peer.router_id is not None:
        return str(peer.router_id)
    if peer.address is None:  # an unnumbered peer, which is configured by its interface
        try:
            index = socket.if_nametoindex(peer.interface)
        except OSError:
            raise OSError(f"there is no interface {peer.interface!r}") from None
        return _first_ipv4_on(addresses(), {index}) or router_id_from_name(node)
    # Without a configured source, ask the kernel which address it would use.
    local = str(peer.source) if peer.source else source_address(str(peer.address), peer.port, peer.vrf)
    ip = ipaddress.ip_address(local.partition("%")[0])
    if ip.version == 4:
        return str(ip)
    node_addresses = addresses()
    indexes = {own.index for own in node_addresses if own.ip == ip}
    return _first_ipv4_on(node_addresses, indexes) or router_id_from_name(node)


def router_id_from_name(node: str) -> str:
    """Return a router ID made from the node's name: its CRC-32 in little-endian order."""
    checksum = zlib.crc32(node.encode()) or 1  # 0.0.0.0 is no valid router ID
    return str(ipaddress.IPv4Address(checksum.to_bytes(4, "little")))


def _first_ipv4_on(node_addresses: Iterable[AddressSeen], indices: set[int]) -> str:
    """Return the first IPv4 address on the interfaces with these indexes; "" if they have none."""
    return next((str(own.ip) for own in node_addresses if own.index in indices and own.ip.version == 4), "")
