"""Joins multicast groups on an interface, so that this node receives neighbor solicitations for VIPs.

Each group is joined twice.  With the membership of an IPv6 socket, switches with MLD snooping forward the
group to this node.  The membership of the packet socket only lets the network card accept the frames, but it
also works where the first one fails.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Final

from crier.net.ethernet import multicast_mac

PER_SOCKET: Final = 200
"""Largest number of memberships of one socket.  `net.core.optmem_max` limits their memory to 20 KiB."""

_SOL_PACKET: Final = 263
_ADD_MEMBERSHIP, _DROP_MEMBERSHIP = 1, 2
_MR_MULTICAST: Final = 0


class MulticastGroups:
    """The multicast groups of one interface.  `close` does not close the packet socket."""

    def __init__(self, index: int, packet_socket: socket.socket) -> None:
        self._index = index
        self._packet_socket = packet_socket
        self._joined: dict[bytes, socket.socket | None] = {}
        """For each group, the IPv6 socket that holds its membership; None if that membership has failed."""
        self._room: dict[socket.socket, int] = {}
        """For each IPv6 socket, the number of groups that it can still join."""

    def join(self, group: bytes) -> None:
        """Join a group if it is not joined yet.

        Raises OSError if a membership fails.  That of the packet socket stays if only the other one fails.
        A further call tries the missing ones again.
        """
        if group not in self._joined:
            self._packet_membership(_ADD_MEMBERSHIP, group)
            self._joined[group] = None
        if self._joined[group] is not None:
            return
        sock = self._socket_with_room()
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, self._request(group))
        self._joined[group] = sock
        self._room[sock] -= 1

    def leave(self, group: bytes) -> None:
        """Leave a group.  The interface may no longer exist."""
        if group not in self._joined:
            return
        sock = self._joined.pop(group)
        with suppress(OSError):
            self._packet_membership(_DROP_MEMBERSHIP, group)
        if sock is not None:
            self._room[sock] += 1
            with suppress(OSError):
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_LEAVE_GROUP, self._request(group))

    def close(self) -> None:
        for sock in self._room:
            sock.close()

    def _socket_with_room(self) -> socket.socket:
        for sock, room in self._room.items():
            if room:
                return sock
        sock = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
        self._room[sock] = PER_SOCKET
        return sock

    def _request(self, group: bytes) -> bytes:
        # struct ipv6_mreq
        return struct.pack("@16sI", group, self._index)

    def _packet_membership(self, action: int, group: bytes) -> None:
        # struct packet_mreq
        request = struct.pack("@IHH8s", self._index, _MR_MULTICAST, 6, multicast_mac(group))
        self._packet_socket.setsockopt(_SOL_PACKET, action, request)
