"""Opens the TCP connection to a BGP peer, and reads the addresses of both its ends."""

from __future__ import annotations

import ipaddress
import socket

from bgp_lite.config import PeerConfig
from bgp_lite.driver.connection import Connection, connect
from bgp_lite.host import addresses
from bgp_lite.host import socket_options as options
from bgp_lite.prefix import Family


async def dial(config: PeerConfig, peer: str) -> Connection:
    """Connect to the peer's address with the socket options of the session.  Raises OSError."""
    address = peer.partition("%")[0]
    family = options.family_of(address)
    with options.open_socket(family, socket.SOCK_STREAM, device=config.device) as sock:
        options.tune(sock, config)
        if config.password is not None:
            options.set_key(sock, address, config.password)
        scope = 0
        if family is socket.AF_INET6 and config.scope and ipaddress.ip_address(address).is_link_local:
            scope = socket.if_nametoindex(config.scope)
        if config.source is not None:
            sock.bind((config.source, 0, 0, scope) if family is socket.AF_INET6 else (config.source, 0))
        await connect(
            sock, (address, config.port, 0, scope) if family is socket.AF_INET6 else (address, config.port)
        )
        return Connection(sock)


def canonical(address: str, interface: str | None) -> str:
    """Return the standard text of an address.  A link-local address gets `%` and its interface at the end."""
    text, _, scope = address.partition("%")
    ip = ipaddress.ip_address(text)
    if isinstance(ip, ipaddress.IPv6Address):
        if ip.ipv4_mapped:
            return str(ip.ipv4_mapped)
        if ip.is_link_local and (scope or interface):
            return f"{ip}%{scope or interface}"
    return str(ip)


def peer_address(stream: Connection) -> str:
    """Return the peer's address in a connection, in the form of `canonical`."""
    name = stream.socket.getpeername()
    interface = socket.if_indextoname(name[3]) if len(name) == 4 and name[3] else None
    return canonical(name[0], interface)


def local_address(stream: Connection) -> addresses.Ip:
    """Return this end's address in a connection."""
    text = stream.socket.getsockname()[0].partition("%")[0]
    return ipaddress.ip_address(canonical(text, None))


def local_addresses(stream: Connection) -> dict[Family, bytes]:
    """Return the local addresses that routes in this connection get as next hops."""
    return addresses.next_hops(local_address(stream), list_host_addresses())


def list_host_addresses() -> list[addresses.AddressSeen]:
    """Return this host's addresses, or [] if the kernel does not list them."""
    try:
        return addresses.addresses()
    except OSError:
        return []


def is_distant(stream: Connection, host_addresses: list[addresses.AddressSeen]) -> bool:
    """Return True if the router is not on one of this host's networks.  Only error texts use that."""
    router = ipaddress.ip_address(peer_address(stream).partition("%")[0])
    return bool(host_addresses) and not addresses.on_link(router, host_addresses)
