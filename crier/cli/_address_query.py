"""Asks the LAN which hosts have an address, by ARP and neighbour discovery from this machine's interface."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

import trio

from bgp_lite.addresses import addresses
from crier.cli._command import CliError, Exit
from speaker.dataplane.l2 import arp, bpf, ndp
from speaker.dataplane.l2.ethernet import BROADCAST, ETH_P_ARP, ETH_P_IPV6, MAX_FRAME, BadFrame
from speaker.dataplane.l2.sockets import open_packet_socket

TIMEOUT: Final = 0.6
"""Seconds to wait for answers about one address.  Two queries are sent in this time."""


@dataclass(frozen=True, slots=True)
class Answer:
    """The hosts that answered for one address."""

    address: str
    macs: tuple[str, ...]
    problem: str = ""
    """Why the query could not be sent; "" if it was."""


def check_interface(interface: str | None) -> None:
    """Check that `interface` can send queries, unless it is None.  Raises CliError if it cannot."""
    if interface:
        try:
            hardware_address(interface)
        except PermissionError:
            raise CliError(Exit.FORBIDDEN, "--lan: raw sockets need root or CAP_NET_RAW") from None
        except OSError:
            raise CliError(Exit.NOT_FOUND, f"--lan: this machine has no interface {interface}") from None


async def query_all(interface: str, addresses: Iterable[str]) -> tuple[Answer, ...]:
    """Ask the LAN for each address in turn.  Raises CliError if the interface cannot send queries."""
    check_interface(interface)
    return tuple([await _query(interface, address) for address in addresses])


async def _query(interface: str, address: str) -> Answer:
    macs: set[str] = set()
    problem = ""
    try:
        with closing(AddressQuery(interface, ip_address(address))) as query:
            for _ in range(2):
                query.send()
                with trio.move_on_after(TIMEOUT / 2):
                    while True:
                        macs.add(await query.receive())
    except OSError as error:
        problem = error.strerror or str(error)
    return Answer(address, tuple(sorted(macs)), problem)


class AddressQuery:
    """Asks the LAN of one interface for one address.

    The kernel's own ARP would report only one answer, even if several hosts answer.
    """

    def __init__(self, interface: str, address: IPv4Address | IPv6Address) -> None:
        """Open the socket.  Raises OSError, for example if the interface has no address of this family."""
        self._address = address
        self.mac = hardware_address(interface)
        """Hardware address of this machine."""
        self.source = own_address(interface, address)
        index, target = socket.if_nametoindex(interface), address.packed
        last = int.from_bytes(target[-4:], "big")
        if isinstance(address, IPv4Address):
            self._query = arp.unicast_request(self.mac, self.source.packed, target, BROADCAST)
            self._socket = open_packet_socket(interface, ETH_P_ARP, bpf.arp(index, ((last, last),)))
        else:
            self._query = ndp.solicit(self.mac, self.source.packed, target)
            answers = bpf.neighbour_discovery(index, ((last, last),))
            self._socket = open_packet_socket(interface, ETH_P_IPV6, answers)

    def send(self) -> None:
        self._socket.send(self._query)

    def discard(self) -> None:
        """Discard late answers to earlier queries."""
        with suppress(BlockingIOError):
            while True:
                self._socket.recv(MAX_FRAME)

    async def receive(self) -> str:
        """Return the hardware address of the next host that answers."""
        while True:
            if mac := decode_owner(await receive(self._socket), self._address):
                return mac

    def close(self) -> None:
        self._socket.close()


async def receive(sock: socket.socket) -> bytes:
    """Return the next frame from a packet socket."""
    while True:
        await trio.lowlevel.wait_readable(sock)  # also if a frame waits, or a flood would prevent timeouts
        with suppress(BlockingIOError):
            return sock.recv(MAX_FRAME)


def hardware_address(interface: str) -> bytes:
    """Return the hardware address of an interface of this network namespace.  Raises OSError."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0) as sock:
        sock.bind((interface, 0))
        return bytes(sock.getsockname()[4])


def own_address(interface: str, target: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """Return the address of an interface for packets to `target`.  Raises OSError if it has none.

    The routing table is no help: kube-proxy can give `target` itself to another interface of this machine.
    """
    index = socket.if_nametoindex(interface)
    found = [each for each in addresses() if (each.index, each.ip.version) == (index, target.version)]
    if not found:
        raise OSError(errno.EADDRNOTAVAIL, f"{interface} has no IPv{target.version} address")
    best = max(
        found,
        key=lambda each: (
            target in ip_network((each.ip, each.prefix_length), strict=False), each.universal, each.preferred,
        ),
    )  # fmt: skip
    return best.ip


def decode_owner(frame: bytes, address: IPv4Address | IPv6Address) -> str:
    """Return the hardware address of the host that answers for `address`, or "" if the frame is no answer."""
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
