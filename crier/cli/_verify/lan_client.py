"""Connects to a VIP like another host on the LAN, although this machine is a node.

A node's kernel forwards connections to a VIP itself (kube-proxy), so they never reach the LAN.  `LanClient`
sends its own frames instead: an ARP or ND query, and a TCP SYN to the hardware address that answered.
"""

from __future__ import annotations

import random
import socket
import struct
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

import trio

from crier.cli._address_query import AddressQuery, receive
from crier.ops.packets import ACK, SYN, Segment
from speaker.dataplane.l2 import bpf
from speaker.dataplane.l2.ethernet import ETH_P_IPV6, HEADER, render_mac
from speaker.dataplane.l2.sockets import open_packet_socket

TIMEOUT: Final = 0.2
"""Seconds to wait for each answer."""
ETH_P_IP: Final = 0x0800
_TCP: Final = 6
_SYN_ACK: Final = SYN | ACK


@dataclass(frozen=True, slots=True)
class LanAnswer:
    macs: tuple[str, ...]
    """Hardware addresses of the hosts that answered the ARP or ND query."""
    connected: bool
    """True if the first of them accepted a TCP connection."""
    served_by: str = ""
    """Hardware address of the host that accepted a connection like those of hosts that are no nodes; "" if
    none did.  With layer 2 balancing, it can be any node."""


class LanClient:
    """Sends queries for one VIP from one interface.  Needs the capability NET_RAW."""

    def __init__(self, interface: str, address: str, port: int) -> None:
        """Open the sockets.  Raises OSError."""
        self._address, self._port = ip_address(address), port
        self._query = AddressQuery(interface, self._address)
        self._ethertype = ETH_P_IP if self._address.version == 4 else ETH_P_IPV6
        answers = bpf.tcp_from(socket.if_nametoindex(interface), self._address.packed)
        self._segments = open_packet_socket(interface, self._ethertype, answers)

    @property
    def mac(self) -> str:
        """Hardware address of this node."""
        return render_mac(self._query.mac)

    async def ask(self) -> LanAnswer:
        """Send one query, and a SYN to the host that answers first.  Raises OSError."""
        self._query.discard()
        self._query.send()
        macs: dict[str, None] = {}
        connected, served_by = False, ""
        with trio.move_on_after(TIMEOUT):
            while True:
                mac = await self._query.receive()
                is_first = not macs
                macs[mac] = None
                if is_first:
                    own, owner = self._query.mac, bytes.fromhex(mac.replace(":", ""))
                    connected = bool(await self._connect(owner, own))
                    # no node has this address; the nodes serve each other's frames themselves
                    served_by = await self._connect(owner, bytes((own[0] ^ 0x02, *own[1:])))
        return LanAnswer(tuple(macs), connected, served_by)

    async def _connect(self, mac: bytes, own_mac: bytes) -> str:
        """Send a SYN to the host at `mac`.  Return the hardware address that accepts it, or "".

        This node's kernel resets the connection then.
        """
        port, number = random.randrange(20000, 60000), random.getrandbits(32)
        segment = Segment(
            self._query.source.packed, self._address.packed, port, self._port, SYN, number
        ).encode()
        self._segments.send(mac + own_mac + self._ethertype.to_bytes(2, "big") + segment)
        with trio.move_on_after(TIMEOUT):
            while True:
                frame = await receive(self._segments)
                if is_syn_ack(frame, (self._port, port), number):
                    return render_mac(frame[6:12])
        return ""


def is_syn_ack(frame: bytes, ports: tuple[int, int], number: int) -> bool:
    """Return True if a frame accepts the connection of the SYN with this sequence number."""
    start = HEADER + (40 if frame[HEADER] >> 4 == 6 else (frame[HEADER] & 0xF) * 4)
    if len(frame) < start + 14:
        return False
    *got, _, acknowledged, _, flags = struct.unpack_from("!HHIIBB", frame, start)
    return tuple(got) == ports and flags & _SYN_ACK == _SYN_ACK and acknowledged == (number + 1) % 2**32
