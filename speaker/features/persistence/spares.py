"""Resends UDP datagrams that connection persistence has lost on their way between nodes.

Connection persistence is a BPF program that keeps a flow on its node when the VIP moves.  It *searches* for
an unknown flow by forwarding its packet to the other nodes in turn.  One may drop it, and nobody retransmits
a datagram.  A BPF program has no timer, so it also sends a copy, the *spare*, to this process over the
loopback interface.  This process returns each spare after `HOLD_TIME`.  The program drops it if the search
has ended, and otherwise continues the search with it (`kernel/bpf/spares.h`).
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Callable, Container
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from speaker.features.persistence.kernel.layout import Bound

HOLD_TIME: Final = 0.1
"""Seconds for which a node may take to reply."""
READ_INTERVAL: Final = 0.02
"""Seconds between two reads, so that many spares need one wake-up."""
MAX_AT_ONCE: Final = 256
MAX_HELD_BYTES: Final = 4 << 20
"""More spares stay in the socket's queue, until that is full, too."""
_MAX_FRAME: Final = 1 << 16
_SOL_PACKET, _PACKET_VNET_HDR, _SO_RCVBUFFORCE = 263, 15, 33
_HEAD: Final = struct.Struct("!10s6s2sI2x")
"""`struct virtio_net_hdr`, which says whether the checksum is still missing; the node's MAC address; and
`struct spare_label`."""


class Spare(NamedTuple):
    """The copy of one datagram."""

    hook: int
    """The index of the interface on which the datagram has come."""
    ether_type: int
    data: bytes
    """A frame from the node to itself, after a `struct virtio_net_hdr`."""


def decode(data: bytes) -> Spare | None:
    """Turn a frame from the loopback interface into the spare to return; None if it is too short."""
    if len(data) <= _HEAD.size:
        return None
    offloads, mac, ether_type, hook = _HEAD.unpack_from(data)
    # On the loopback interface, a label with the EtherType and the interface replaces the source MAC address.
    # Restore an Ethernet header, with this node's address as both destination and source.
    return Spare(hook, int.from_bytes(ether_type), offloads + mac + mac + ether_type + data[_HEAD.size :])


def open_socket() -> socket.socket:
    """Open a socket for the spares on the loopback interface.  Raises OSError."""
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
    try:
        sock.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
        with suppress(PermissionError):
            sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, MAX_HELD_BYTES // 2)  # the kernel doubles it
        sock.bind(("lo", Bound.SPARE_ETHER_TYPE))
    except OSError:
        sock.close()
        raise
    return sock


def receive(sock: socket.socket) -> list[Spare]:
    """Return the spares that have come, at most `MAX_AT_ONCE`."""
    found = []
    for _ in range(MAX_AT_ONCE):
        try:
            spare = decode(sock.recv(_MAX_FRAME))
        except OSError as problem:
            if problem.errno == errno.EINVAL:  # an old kernel cannot describe merged datagrams
                continue
            break
        if spare is not None:
            found.append(spare)
    return found


def give_back(sock: socket.socket, spares: list[Spare], hooks: Container[int]) -> None:
    """Send spares to the program at the egress of their interfaces, if these are in `hooks`."""
    for spare in spares:
        if spare.hook in hooks:
            with suppress(OSError):  # the interface is gone or down
                sock.sendto(spare.data, (socket.if_indextoname(spare.hook), spare.ether_type))


class SpareHolder:
    """The task that delays the copy of a datagram while the BPF program searches for the flow's node."""

    def __init__(self, find_hooks: Callable[[], Container[int]]) -> None:
        """Create an idle task.  `find_hooks` returns the interfaces that have the BPF program."""
        self._find_hooks = find_hooks
        self._held_bytes = 0

    async def run(self) -> None:
        """Run until cancelled."""
        with open_socket() as sock:
            async with trio.open_nursery() as nursery:
                while True:
                    await trio.lowlevel.wait_readable(sock)
                    spares = receive(sock) if self._held_bytes < MAX_HELD_BYTES else []
                    nursery.start_soon(self._hold, sock, spares)
                    await trio.sleep(0 if len(spares) == MAX_AT_ONCE else READ_INTERVAL)

    async def _hold(self, sock: socket.socket, spares: list[Spare]) -> None:
        size = sum(len(spare.data) for spare in spares)
        self._held_bytes += size
        await trio.sleep(HOLD_TIME)
        give_back(sock, spares, self._find_hooks())
        self._held_bytes -= size
