"""Opens the UDP sockets of BFD sessions, so that other programs on this host keep their BFD packets.

FRR's bfdd, BIRD and others receive at the same UDP ports.  The kernel gives each packet to only one socket:
the one whose addresses fit best.  So each session here has a socket that receives from its own router only.

If another program has a session between the same two addresses, the sessions would end each other, because a
router has only one for them.  `Guard` notices this without taking a packet.

`open_socket` closes its socket only if the `with` block fails.
"""

from __future__ import annotations

import errno
import ipaddress
import os
import random
import socket
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from bgp_lite.arguments import AddressLike, Field, default, store_as_text
from bgp_lite.bfd.packet import BadPacket, ControlPacket, State
from bgp_lite.errors import UsageError
from bgp_lite.host.socket_options import open_socket, set_high_priority, set_ttl

SINGLE_HOP: Final = 3784
"""UDP port for sessions with a peer on the same network (RFC 5881)."""
ECHO: Final = 3785
"""UDP port for echo packets (RFC 5881)."""
MULTIHOP: Final = 4784
"""UDP port for sessions with a peer that is more than one hop away (RFC 5883)."""
SOURCE_PORTS: Final = range(49152, 65536)
"""Allowed source ports (RFC 5881 §4)."""
RETURNED_TTL: Final = 254
"""TTL of an echo packet on its way back, as in FRR."""
MAX_DATAGRAM: Final = 256
MAX_PACKET: Final = 2048
MAX_READ: Final = 1024
"""Limit for the packets that are read at once."""

# Linux numbers that Python's socket module does not name (linux/in.h, asm-generic/socket.h).
IP_RECVTTL: Final = 12
SO_TIMESTAMPNS: Final = 35
_UDP_HEADER: Final = 8


@dataclass(frozen=True, slots=True)
class Peer:
    """The peer of a session, and the way to reach it."""

    address: Field[AddressLike, str] = default(field())
    """Required.  Like `local`, it may be given as an `ipaddress` object, and is stored as text."""
    local: Field[AddressLike | None, str | None] = default(None)
    """Local address of the session.  If None, the kernel chooses it."""
    device: str | None = None
    """Interface or VRF device to which the sockets are bound."""
    multihop: bool = False

    def __post_init__(self) -> None:
        """Raises UsageError for an invalid address."""
        store_as_text(self, "address", "local")
        for name, text in (("address", self.address), ("local", self.local)):
            if text is None and name == "local":
                continue
            try:
                ipaddress.ip_address(text.partition("%")[0])  # type: ignore[union-attr]
            except AttributeError, ValueError:
                raise UsageError(f"{name}: {text!r} is not the text of an IP address") from None
        if self.device is not None and not isinstance(self.device, str):
            raise UsageError(f"device: {self.device!r} is not the name of an interface")

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
        return ipaddress.ip_address(self.address.partition("%")[0])

    @property
    def scope(self) -> int:
        """Index of the interface if the address is link-local, else 0.  Raises OSError.

        A router may have the same link-local address on several interfaces.
        """
        ip = self.ip
        if ip.version == 4 or not ip.is_link_local:
            return 0
        return socket.if_nametoindex(self.address.partition("%")[2] or self.device or "")

    @property
    def interface_index(self) -> int:
        """Index of the interface to which the sockets are bound, or 0.  Raises OSError."""
        return self.scope or (socket.if_nametoindex(self.device) if self.device else 0)

    @property
    def port(self) -> int:
        return MULTIHOP if self.multihop else SINGLE_HOP

    @property
    def family(self) -> socket.AddressFamily:
        return socket.AF_INET if self.ip.version == 4 else socket.AF_INET6

    def endpoint(self, port: int) -> tuple[Any, ...]:
        return self._with_scope(str(self.ip), port)

    def own_endpoint(self, local: str, port: int) -> tuple[Any, ...]:
        return self._with_scope(local.partition("%")[0], port)

    def _with_scope(self, address: str, port: int) -> tuple[Any, ...]:
        return (address, port) if self.ip.version == 4 else (address, port, 0, self.scope)


@dataclass(slots=True, eq=False)
class Sockets:
    """The sockets of one session."""

    sender: socket.socket
    """Each session has its own, because its source port must not change (RFC 5881 §4)."""
    receiver: socket.socket
    """Gets the packets from the peer's address to `local`, and no others."""
    echo: socket.socket | None
    """Gets the peer's echo packets.  None if the peer must send none."""
    local: str
    """This end's address."""
    interface_index: int
    """The interface to which the sockets are bound, or 0."""

    @classmethod
    def open(cls, peer: Peer, *, echo: bool, rng: random.Random) -> Sockets:
        """Open the sockets.  Raises OSError."""
        with ExitStack() as opened:
            sender = opened.enter_context(_open_sender(peer, rng))
            local = str(sender.getsockname()[0])
            receiver = opened.enter_context(_open_receiver(peer, local, peer.port))
            returning = None
            if echo and not peer.multihop:
                returning = opened.enter_context(_open_receiver(peer, local, ECHO))
                set_ttl(returning, RETURNED_TTL)
            sockets = cls(sender, receiver, returning, local, peer.interface_index)
            opened.pop_all()  # they stay open
            return sockets

    @property
    def all(self) -> tuple[socket.socket, ...]:
        return tuple(sock for sock in (self.sender, self.receiver, self.echo) if sock is not None)


def _open_sender(peer: Peer, rng: random.Random) -> socket.socket:
    with open_socket(peer.family, socket.SOCK_DGRAM, device=peer.device) as sock:
        set_ttl(sock)  # 255 (RFC 5881 §5)
        set_high_priority(sock)
        # 6 is the highest priority in this host's queues that needs no capability.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, 6)
        _bind_source_port(sock, peer, rng)
        sock.connect(peer.endpoint(peer.port))
        return sock


def _bind_source_port(sock: socket.socket, peer: Peer, rng: random.Random) -> None:
    for _ in range(64):
        try:
            return sock.bind(peer.own_endpoint(peer.local or "", rng.choice(SOURCE_PORTS)))
        except OSError as problem:
            if problem.errno != errno.EADDRINUSE:
                raise
    raise OSError(errno.EADDRINUSE, "no free source port in 49152..65535")


def _open_receiver(peer: Peer, local: str, port: int) -> socket.socket:
    with open_socket(peer.family, socket.SOCK_DGRAM, device=peer.device) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # other programs may use the port
        sock.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVHOPLIMIT, 1)
        else:
            sock.setsockopt(socket.IPPROTO_IP, IP_RECVTTL, 1)
        try:
            sock.bind(peer.own_endpoint(local, port))
        except OSError as problem:
            if problem.errno != errno.EADDRINUSE:
                raise
            why = f"another program on this host uses UDP port {port} and does not share it"
            raise OSError(errno.EADDRINUSE, why) from None
        sock.connect(peer.endpoint(0))  # port 0: packets from all ports of the peer
        return sock


class Guard:
    """Watches for BFD packets from the peer that belong to another program on this host.

    A raw socket gets copies, so every other program keeps its packets.
    """

    def __init__(self, peer: Peer) -> None:
        """Raises OSError, for example without CAP_NET_RAW."""
        self._port = peer.port
        protocol = socket.IPPROTO_UDP
        with open_socket(peer.family, socket.SOCK_RAW, protocol, device=peer.device) as self.sock:
            if peer.local is not None:
                self.sock.bind(peer.own_endpoint(peer.local, 0))
            self.sock.connect(peer.endpoint(0))

    def sees_session(self) -> bool:
        """Read the packets that have arrived.  Return True if one of them belongs to a session."""
        # A peer sends a discriminator other than 0 only after it has heard a session on this host.
        return any(packet.your_discriminator for packet in self._packets())

    def sees_waiting_peer(self) -> bool:
        """Read the packets that have arrived.  Return True if the peer sends some and its session is down."""
        return any(packet.state is State.DOWN for packet in self._packets())

    def _packets(self) -> list[ControlPacket]:
        packets: list[ControlPacket] = []
        for _ in range(MAX_READ):
            try:
                data = self.sock.recv(MAX_PACKET)
            except OSError:
                break
            if data and self.sock.family == socket.AF_INET:
                data = data[(data[0] & 0xF) * 4 :]  # IPv4 raw sockets also return the IP header
            if int.from_bytes(data[2:4], "big") == self._port:
                with suppress(BadPacket):
                    packets.append(ControlPacket.decode(data[_UDP_HEADER:]))
        return packets


def is_shared(port: int, own: Iterable[socket.socket]) -> bool:
    """Return True if a socket that is not in `own` receives at this UDP port."""
    inodes = {str(os.fstat(sock.fileno()).st_ino) for sock in own}
    wanted = f":{port:04X}"
    for name in ("udp", "udp6"):
        try:
            lines = Path("/proc/net", name).read_text("ascii").splitlines()[1:]
        except OSError:
            continue
        for line in lines:
            words = line.split()
            # The second column is the local address with its port, and the tenth the socket's inode.
            if words[1].endswith(wanted) and words[9] not in inodes:
                return True
    return False
