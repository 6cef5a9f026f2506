"""Joins multicast groups on an interface, so that this node receives neighbor solicitations for VIPs.

Each group is joined twice.  With the membership of an IPv6 socket, switches with MLD snooping forward the
group to this node.  The membership of the packet socket only lets the network card accept the frames, but it
also works where the first one fails.  All methods wait for the kernel's RTNL lock, so call them in a thread.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import Final

from crier.net.ethernet import multicast_mac
from crier.ops import logs
from speaker.dataplane.l2.sockets import PacketSockets

log = logs.get(__name__)

PER_SOCKET: Final = 200
"""Largest number of memberships of one socket.  `net.core.optmem_max` limits their memory to 20 KiB."""

_SOL_PACKET: Final = 263
_ADD_MEMBERSHIP, _DROP_MEMBERSHIP = 1, 2
_MR_MULTICAST: Final = 0


class Memberships:
    """The multicast groups of all interfaces.  An interface that was opened again joins them again."""

    def __init__(self) -> None:
        self.groups: dict[PacketSockets, MulticastGroups] = {}
        self._has_failed = False

    def set(self, wanted: Mapping[PacketSockets, AbstractSet[bytes]]) -> bool:
        """Be a member of these groups, and of no others.  Return False if that has failed for some."""
        for unused in self.groups.keys() - wanted.keys():
            self.groups.pop(unused).close()
        has_failed_before, self._has_failed = self._has_failed, False
        for sockets, groups in wanted.items():
            try:
                if sockets not in self.groups:
                    self.groups[sockets] = MulticastGroups(sockets.link.index)
                self.groups[sockets].set(groups)
            except OSError as problem:
                self._has_failed = True
                if not has_failed_before:
                    log.warning("group_not_joined", interface=sockets.link.name, error=problem)
        return not self._has_failed

    def close(self) -> None:
        self.set({})


class MulticastGroups:
    """The multicast groups of one interface."""

    def __init__(self, index: int) -> None:
        self._index = index
        self._packet_socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)  # it receives nothing
        self._joined: dict[bytes, socket.socket | None] = {}
        """For each group, the IPv6 socket that holds its membership; None if that membership has failed."""
        self._room: dict[socket.socket, int] = {}
        """For each IPv6 socket, the number of groups that it can still join."""

    def set(self, groups: AbstractSet[bytes]) -> None:
        """Leave all other groups, and try to join each of these.  Raises the last OSError."""
        for group in self._joined.keys() - groups:
            self.leave(group)
        failure = None
        for group in groups:
            try:
                self.join(group)
            except OSError as problem:
                failure = problem
        if failure is not None:
            raise failure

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
        for sock in (*self._room, self._packet_socket):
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
