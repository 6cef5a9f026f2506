"""Connects to a VIP like another host on the LAN, although this machine is a node.

A node's kernel forwards connections to a VIP itself (kube-proxy), so they never reach the LAN.  `LanClient`
sends raw frames instead: an ARP request or neighbor solicitation, and a TCP SYN to the MAC address that
replied.  That is for `crier verify`.  All other tests know the MAC address, and use `count_replies`.
"""

from __future__ import annotations

import random
import re
import socket
import struct
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import chain, cycle, zip_longest
from pathlib import Path
from typing import Final, NamedTuple

import trio
from msgspec import Struct

from crier.net import bpf, packet_sockets
from crier.net.ethernet import ETH_P_IP, ETH_P_IPV6, HEADER, MAX_FRAME
from crier.net.packets import RST, SYN, Segment, ip_to_bytes
from crier.net.responders import decode_owner, open_query, own_address, read_mac

TIMEOUT: Final = 0.2
"""Seconds to wait for each reply."""
USUAL_TTL: Final = 64
SERVE_HERE_TTL: Final = 9
"""With `--balance`, nodes pass new connections on to each other, but not a SYN with this TTL."""
_SEQUENCE_NUMBERS: Final = 1 << 22
"""The size of the range from which one socket draws them.  Its filter passes only replies in that range."""
_MIN_TTL_OPTIONS: Final = {
    socket.AF_INET: (socket.IPPROTO_IP, 21),
    socket.AF_INET6: (socket.IPPROTO_IPV6, 73),
}
"""IP_MINTTL and IPV6_MINHOPCOUNT."""
_PORTS: Final = range(20000, 60000)
"""The range for the source port of the first SYN."""
_SYSCTLS: Final = Path("/proc/sys/net/ipv4")
"""Its settings for local ports apply to IPv6, too."""
_BURST, _BURST_INTERVAL = 16, 0.01
"""After so many SYNs, their replies are read for so many seconds.  The socket buffers only about 250."""
_MAX_SOURCE_PORTS: Final = 64
"""Each takes a socket.  No test sends more SYNs to one port through one node."""
_MAX_UNREAD: Final = 256
"""Limit for the frames that are read after a timeout."""


class LanAttempt(Struct, frozen=True):
    """The result of one attempt to reach a VIP over the LAN."""

    macs: tuple[str, ...]
    """MAC addresses of the hosts that replied to the ARP request or neighbor solicitation."""
    connected: bool
    """True if the first of them accepted a TCP connection."""
    served_by: str = ""
    """MAC address of the host that accepted a SYN from a made-up client MAC address; "" if none did.  With
    layer 2 balancing, it can be any node.
    """


class LanClient:
    """Tests one port of one VIP from one interface.  Needs the capability NET_RAW."""

    def __init__(self, interface: str, address: str, port: int) -> None:
        """Open the sockets.  Raises OSError."""
        self._address, self._port = ip_address(address), port
        self._query = AddressQuery(interface, self._address)
        self._syns = SynSender(interface, own_address(interface, self._address))

    @property
    def mac(self) -> str:
        """MAC address of this node."""
        return self._query.mac.hex(":")

    async def attempt(self) -> LanAttempt:
        """Resolve the VIP once, and send SYNs to the host that replies first.  Raises OSError."""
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
                    own = self._query.mac
                    connected = bool(await self._connect(mac, own))
                    # With `--balance`, nodes spread only the connections of clients, and not those of other
                    # nodes.  Flipping the locally administered bit gives a MAC address that no node has.
                    served_by = await self._connect(mac, bytes((own[0] ^ 0x02, *own[1:])))
        return LanAttempt(tuple(macs), connected, served_by)

    async def _connect(self, mac: str, own_mac: bytes) -> str:
        """Send a SYN to the host at `mac`.  Return the MAC address that accepts it, or ""."""
        syn = Syn(bytes.fromhex(mac.replace(":", "")), self._address.packed, self._port)
        replies = await self._syns.send([syn], own_mac, TIMEOUT)
        return next((reply.mac for reply in replies if reply.accepted), "")


class Syn(NamedTuple):
    """The destination of a SYN."""

    mac: bytes
    address: bytes
    port: int
    source_port: int = 0
    """0: a random one."""


class Reply(NamedTuple):
    """The reply to a SYN: a SYN-ACK or a reset."""

    place: int
    """The index of the SYN among the targets."""
    accepted: bool
    """False for a reset."""
    mac: str


class SynSender:
    """Sends SYNs from one address to MAC addresses.  No connection is completed, so no program sees one."""

    def __init__(self, interface: str, source: IPv4Address | IPv6Address) -> None:
        """Open the socket.  Raises OSError."""
        self._source, self._first_sequence = source.packed, random.getrandbits(31)
        self._ethertype = ETH_P_IP if source.version == 4 else ETH_P_IPV6
        acknowledged = self._first_sequence + 1, self._first_sequence + _SEQUENCE_NUMBERS
        reply_filter = bpf.replies_to_syns(socket.if_nametoindex(interface), source.version, (acknowledged,))
        self._socket = packet_sockets.borrow(interface, self._ethertype, reply_filter)
        self.mac = read_mac(self._socket)
        """MAC address of this machine."""

    async def send(
        self, targets: Iterable[Syn], own_mac: bytes, timeout: float, ttl: int = USUAL_TTL
    ) -> list[Reply]:
        """Send a SYN from `own_mac` to each MAC address and port.  Return the replies that arrive up to
        `timeout` seconds after the last SYN.

        Raises OSError.
        """

        def send_frame(mac: bytes, segment: Segment) -> None:
            self._socket.send(mac + own_mac + self._ethertype.to_bytes(2) + segment.encode(ttl))

        # The SYNs without a reply, by what their reply will have: source port, destination port and
        # acknowledged number.  Each comes with its index among the targets, and its MAC address.
        waiting: dict[tuple[int, int, int], tuple[int, bytes, Segment]] = {}
        replies = []

        def read_reply(frame: bytes) -> None:
            syn_key, flags = _decode_tcp(frame)
            if syn_key in waiting:
                place, mac, syn = waiting.pop(syn_key)
                replies.append(Reply(place, not flags & RST, frame[6:12].hex(":")))
                if not flags & RST:  # this kernel's own reset would not go to that MAC address
                    send_frame(mac, syn._replace(flags=RST, sequence=syn.sequence + 1))

        first_port = random.choice(_PORTS)
        for place, (mac, address, port, source_port) in enumerate(targets):
            if place and not place % _BURST:
                with trio.move_on_after(_BURST_INTERVAL):
                    while True:
                        read_reply(await receive(self._socket))
            sequence = self._first_sequence + random.randrange(_SEQUENCE_NUMBERS)
            syn = Segment(self._source, address, source_port or first_port + place, port, SYN, sequence)
            waiting[port, syn.source_port, syn.sequence + 1] = place, mac, syn
            send_frame(mac, syn)
        with trio.move_on_after(timeout):
            while waiting:
                read_reply(await receive(self._socket))
        # On a busy node, the timeout can pass before this task has read the replies that came in time.
        with suppress(BlockingIOError):
            for _ in range(_MAX_UNREAD if waiting else 0):
                read_reply(self._socket.recv(MAX_FRAME))
        for _, mac, syn in waiting.values():  # or conntrack would list an open connection for two minutes
            send_frame(mac, syn._replace(flags=RST, sequence=syn.sequence + 1))
        return replies

    def close(self) -> None:
        packet_sockets.give_back(self._socket)


class Destination(NamedTuple):
    """A port of an address, and the MAC address of the host that gets the SYNs."""

    address: str
    port: int
    mac: bytes


class Replies(NamedTuple):
    """The numbers of SYN-ACKs and resets."""

    accepted: int
    refused: int


async def count_replies(
    interface: str, source: str, syns: Mapping[Destination, int], timeout: float, ttl: int = USUAL_TTL
) -> dict[Destination, Replies]:
    """Send so many SYNs to each destination, from silent ports, and count the replies.  Raises OSError."""
    with (
        closing(SynSender(interface, ip_address(source))) as sender,
        reserve_silent_ports(source, min(sum(syns.values()), _MAX_SOURCE_PORTS)) as reserved,
    ):
        source_ports = cycle(reserved)
        series = ([(each, next(source_ports)) for _ in range(syns[each])] for each in sorted(syns))
        sent = list(filter(None, chain(*zip_longest(*series))))  # in turns, so a rate limit favors no node
        frames = (Syn(each.mac, ip_to_bytes(each.address), each.port, own_port) for each, own_port in sent)
        replies = await sender.send(frames, sender.mac, timeout, ttl)
    outcomes = Counter((sent[reply.place][0], reply.accepted) for reply in replies)
    return {each: Replies(outcomes[each, True], outcomes[each, False]) for each in syns}


@contextmanager
def reserve_silent_ports(address: str, count: int) -> Iterator[list[int]]:
    """Yield TCP ports of a local address at which the kernel drops SYN-ACKs.  Raises OSError.

    At a closed port it would send a reset, and first an ARP request for the sender.  A socket that demands
    the highest TTL (RFC 5082) prevents that without any capability.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket(family)) for _ in range(count)]
        for sock, port in zip(sockets, _draw_ephemeral_ports(count), strict=True):
            sock.setsockopt(*_MIN_TTL_OPTIONS[family], 255)
            try:
                sock.bind((address, port))
            except OSError:  # the port is in use
                sock.bind((address, 0))
            sock.listen(0)
        yield [sock.getsockname()[1] for sock in sockets]


def _draw_ephemeral_ports(count: int) -> list[int]:
    """Return random ports that the kernel may hand out.  Some may be 0, which leaves the choice to it.

    The kernel itself would bind only odd ports, which a bond's hash may send over only one of two links.
    """
    try:
        lowest, highest = map(int, (_SYSCTLS / "ip_local_port_range").read_bytes().split())
        listed = re.findall(rb"(\d+)(?:-(\d+))?", (_SYSCTLS / "ip_local_reserved_ports").read_bytes())
    except OSError:
        return [0] * count
    reserved = [range(int(first), int(last or first) + 1) for first, last in listed]
    ports = random.choices(range(lowest, highest + 1), k=count)
    return [0 if any(port in each for each in reserved) else port for port in ports]


def _decode_tcp(frame: bytes) -> tuple[tuple[int, int, int], int]:
    """Return the ports and the acknowledged number of a segment, and its flags; zeros if it is too short."""
    # An IPv6 header has 40 bytes.  An IPv4 header has its length in its first byte, in words.
    start = HEADER + (40 if frame[HEADER] >> 4 == 6 else (frame[HEADER] & 0xF) * 4)
    if len(frame) < start + 14:
        return (0, 0, 0), 0
    source, target, _, acknowledged, _, flags = struct.unpack_from("!HHIIBB", frame, start)
    return (source, target, acknowledged), flags


class AddressQuery:
    """Resolves one address on one interface, by ARP or NDP."""

    def __init__(self, interface: str, address: IPv4Address | IPv6Address) -> None:
        """Open the socket.  Raises OSError."""
        self._address = address
        self._socket, self._query = open_query(interface, address)
        self.mac = read_mac(self._socket)
        """MAC address of this machine."""

    def send(self) -> None:
        self._socket.send(self._query)

    def discard(self) -> None:
        """Discard late replies to earlier requests."""
        with suppress(BlockingIOError):
            while True:
                self._socket.recv(MAX_FRAME)

    async def receive(self) -> str:
        """Return the MAC address of the next host that replies."""
        while True:
            if mac := decode_owner(await receive(self._socket), self._address):
                return mac

    def close(self) -> None:
        packet_sockets.give_back(self._socket)


async def receive(sock: socket.socket) -> bytes:
    """Return the next frame from a packet socket."""
    while True:
        await trio.lowlevel.wait_readable(sock)  # even if a frame waits, so a flood cannot block timeouts
        with suppress(BlockingIOError):
            return sock.recv(MAX_FRAME)


def hardware_address(interface: str) -> bytes:
    """Return the MAC address of an interface.  Raises OSError, also without the right to send frames."""
    sock = bpf.open_unbound_socket()
    try:
        sock.bind((interface, 0))
        return read_mac(sock)
    finally:
        packet_sockets.give_back(sock)
