"""Opens the packet sockets of one interface, and joins its multicast groups."""

from __future__ import annotations

import errno
import socket
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final

import trio
from msgspec import Struct

from crier.net import bpf
from crier.net.ethernet import ETH_P_ARP, ETH_P_IPV6
from speaker.dataplane.l2.links import Link

_ETHERTYPE: Final = slice(12, 14)
_TRY_AGAIN: Final = (errno.EAGAIN, errno.ENOBUFS)


class AddressFilter(Struct, frozen=True):
    """Ranges of addresses that contain all VIPs.  The kernel drops frames about all other addresses."""

    ipv4: bpf.Ranges = ()
    ipv6: bpf.Ranges = ()

    @classmethod
    def of(cls, blocks: Mapping[int, AbstractSet[int]]) -> AddressFilter:
        """Create the filter from blocks of addresses (`bpf.block`), by the addresses' length in bytes.

        A *block* is a small, aligned range of addresses, given by its number.
        """
        return cls(bpf.ranges(blocks.get(4, ())), bpf.ranges(blocks.get(16, ())))


class Full(Exception):
    """Raised if the interface's queue is full.  The frame was not sent."""


class PacketSockets:
    """One packet socket for ARP and one for IPv6.

    One socket for all protocols would also get all IPv4 traffic of the node.
    """

    def __init__(self, link: Link, addresses: AddressFilter) -> None:
        """Open the sockets.  If one fails, close all and raise OSError."""
        self.link = link
        self._addresses = addresses
        self.arp: socket.socket | None = None
        self.ndp: socket.socket | None = None
        try:
            if link.arp:
                self.arp = bpf.open_socket(link.name, ETH_P_ARP, self._arp_program)
            if link.ndp:
                self.ndp = bpf.open_socket(link.name, ETH_P_IPV6, self._ndp_program)
        except OSError:
            self.close()
            raise

    def set_filter(self, addresses: AddressFilter) -> None:
        """Replace the filter.  Raises OSError if the kernel refuses it."""
        before, self._addresses = self._addresses, addresses
        if self.arp is not None and addresses.ipv4 != before.ipv4:
            bpf.attach(self.arp, self._arp_program)
        if self.ndp is not None and addresses.ipv6 != before.ipv6:
            bpf.attach(self.ndp, self._ndp_program)

    @property
    def _arp_program(self) -> bytes:
        return bpf.arp(self.link.index, self._addresses.ipv4)

    @property
    def _ndp_program(self) -> bytes:
        return bpf.neighbour_discovery(self.link.index, self._addresses.ipv6)

    def send(self, frame: bytes) -> None:
        """Send one whole frame.  Raises Full, or OSError if the interface is down or gone."""
        # The kernel labels a frame with its socket's protocol, which `tcpdump -i any` and tc filters read.
        sock = self.arp if int.from_bytes(frame[_ETHERTYPE]) == ETH_P_ARP else self.ndp
        assert sock is not None
        try:
            sock.send(frame)
        except OSError as problem:
            if problem.errno in _TRY_AGAIN:
                raise Full from None
            raise

    def close(self) -> None:
        """Close all sockets.  A task that waits for a frame gets trio.ClosedResourceError."""
        for sock in (self.arp, self.ndp):
            if sock is not None:
                trio.lowlevel.notify_closing(sock)
                sock.close()
