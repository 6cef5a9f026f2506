"""Tests the gossip port of another speaker: whether it replies over UDP, and whether it has the same key.

The control plane requests this for its diagnostic page `/host`.  The test is a ping of the memberlist
protocol, to which every member replies, also a MetalLB speaker.  It does not change any membership state.
The data plane sends it, because the gossip library and its ciphers would take 4 MiB in the control plane.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Container
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, NamedTuple

import trio

from crier.net.tcp_check import explain, find_family
from memberlist.driver.tcp import exchange
from memberlist.errors import MemberlistError
from memberlist.wire import codec
from memberlist.wire.keyring import NONCE_SIZE, Keyring
from memberlist.wire.messages import Ack, Error, Ping
from memberlist.wire.packet import Wire
from memberlist.wire.stream import Refused
from speaker.dataplane.peers.gossip_config import read_small_file
from speaker.ipc.messages import MemberPinged, PingMember
from speaker.settings import Settings

TIMEOUT: Final = 1.2
"""Each step of the key test over TCP (connect, send, receive) may take half of this many seconds."""
PING_ATTEMPTS: Final = 3
"""Number of pings over UDP, because packets may be lost.  The client of `/host` waits for all of them."""
PING_TIMEOUT: Final = 0.8
"""Seconds to wait for the reply to each ping."""
SERIES_LENGTH: Final = 20
"""Number of further pings that measure the loss."""
SERIES_TIMEOUT: Final = 0.03
"""Seconds after which the next ping of the series is sent.  A later reply still counts."""
MAX_AT_ONCE: Final = 32
"""Largest number of members that are being pinged.  One request for `/host` names at most 16."""
MAX_DATAGRAM: Final = 65536


class UdpResult(NamedTuple):
    """The result of the pings over UDP."""

    problem: str = ""
    """Why no ping got a reply; "" if one did."""
    pings: int = 0
    """Number of pings up to the last one that got a reply.  A member that is only slow loses none."""
    lost: int = 0


class GossipPings:
    """Serves the control plane's `PingMember` requests, each with a `MemberPinged` message."""

    def __init__(self, settings: Settings, send: Callable[[MemberPinged], None]) -> None:
        self._settings, self._send = settings, send
        self._requests, self._waiting = trio.open_memory_channel[PingMember](MAX_AT_ONCE)
        self._in_progress: set[PingMember] = set()

    def add(self, member: PingMember) -> None:
        """Ping a member, unless that is being done, or too many are being pinged."""
        if member not in self._in_progress and len(self._in_progress) < MAX_AT_ONCE:
            self._in_progress.add(member)
            self._requests.send_nowait(member)

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            async for member in self._waiting:
                nursery.start_soon(self._ping_and_report, member)

    async def _ping_and_report(self, member: PingMember) -> None:
        result = await ping_member(member, self._settings)
        self._in_progress.remove(member)
        self._send(result)


async def ping_member(member: PingMember, settings: Settings) -> MemberPinged:
    """Ping a member over UDP, and meanwhile find out over TCP whether it has another key."""
    is_other_key = False

    async def over_tcp() -> None:
        nonlocal is_other_key
        is_other_key = await has_other_key(member, settings)

    async with trio.open_nursery() as nursery:
        try:
            ip_address(member.address)  # a name would need a thread
            nursery.start_soon(over_tcp)
            result = await check_udp(member, settings)
        except (OSError, ValueError, OverflowError) as problem:  # such as a kernel without IPv6
            result = UdpResult(str(problem))
    return MemberPinged(member, *result, is_other_key)


async def has_other_key(member: PingMember, settings: Settings) -> bool:
    """Return True if the member replies, but has another gossip key than this node's key file.

    The two sides refuse each other's messages then.  Over UDP they would only be silent.
    """
    try:
        keyring = Keyring.metallb(read_small_file(file)) if (file := settings.gossip_key_file) else None
        reply = await exchange((member.address, member.port), Ping(0, ""), Wire(keyring), timeout=TIMEOUT / 2)
    except Refused:  # the reply cannot be decrypted
        return True
    except OSError, ValueError, OverflowError, MemberlistError:
        return False
    # memberlist replies with an error text about encryption or decryption if the keys differ.
    return isinstance(reply, Error) and "crypt" in reply.error


async def check_udp(member: PingMember, settings: Settings) -> UdpResult:
    """Ping the member over UDP, and if it replies, count how many of some more pings get lost.

    MetalLB's versions derive different *forms* of the key from one Secret, so the first pings try each form.
    The series that measures the loss then uses the form that got an ack.  An ack repeats the `number` of its
    ping: 0 to 19 in the series, and 20 plus the form in the first pings.  On the wire, `first` is added.
    """
    try:
        keyring = Keyring.metallb(read_small_file(file)) if (file := settings.gossip_key_file) else None
        wire = Wire(keyring)
    except (OSError, ValueError, MemberlistError) as problem:
        return UdpResult(str(problem))
    target, first = (member.address, member.port), random.getrandbits(30)
    acked: set[int] = set()

    async def ping(sock: trio.socket.SocketType, number: int, form: int) -> None:
        message = codec.encode(Ping(first + number, member.name))
        await sock.sendto(wire.seal([message], crc=False, nonce=os.urandom(NONCE_SIZE), form=form), target)

    async def receive(sock: trio.socket.SocketType, numbers: Container[int], timeout: float) -> int | None:
        """Note all replies until one has one of these numbers, and return it."""
        with trio.move_on_after(timeout):
            while True:
                datagram, _ = await sock.recvfrom(MAX_DATAGRAM)
                with suppress(MemberlistError):  # encrypted with another key, or not memberlist
                    for number in (m.seq_no - first for m in wire.open(datagram) if isinstance(m, Ack)):
                        acked.add(number)
                        if number in numbers:
                            return number
        return None

    with trio.socket.socket(find_family(member.address), trio.socket.SOCK_DGRAM) as sock:
        try:
            for _ in range(PING_ATTEMPTS):
                for form in wire.choose_forms(target, trio.current_time()):
                    await ping(sock, SERIES_LENGTH + form, form)
                # The numbers of the first pings are at least 20, so an ack is never 0.
                if acked_number := await receive(sock, range(SERIES_LENGTH, 2 * SERIES_LENGTH), PING_TIMEOUT):
                    break
            else:
                return UdpResult(f"no answer within {PING_ATTEMPTS * PING_TIMEOUT:.1f} s")
            for number in range(SERIES_LENGTH):
                await ping(sock, number, acked_number - SERIES_LENGTH)
                await receive(sock, (number,), SERIES_TIMEOUT)
        except OSError as problem:
            return UdpResult(explain(problem))
    series = acked.intersection(range(SERIES_LENGTH))
    # Pings after the last ack do not count, because their acks may only be late.
    pings = max(series, default=-1) + 1
    return UdpResult("", pings, pings - len(series))
