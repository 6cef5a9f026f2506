"""Checks whether the gossip port of another speaker answers over TCP and UDP, and has the same key.

The checks send a ping of the memberlist protocol.  Every gossip member answers it, also a MetalLB speaker.
The ping does not change any membership state.
"""

from __future__ import annotations

import os
import random
from pathlib import Path
from typing import Final

import trio

from speaker.controlplane.tcp_check import connect, explain, find_family
from speaker.ipc.messages import MemberStatus
from speaker.settings import Settings

TIMEOUT: Final = 1.2
"""Longest time in seconds for one attempt."""
PINGS: Final = 3
"""Number of pings over UDP, because packets may be lost.  The client of `/host` waits for all of them."""
PING_TIMEOUT: Final = 0.8
"""Seconds to wait for the answer to each of them."""
MAX_SECRET: Final = 65536
MAX_DATAGRAM: Final = 65536


async def check_tcp(member: MemberStatus) -> str:
    """Return "" if the port accepts a connection, or the reason why not."""
    return explain(await connect(member.address, member.port, TIMEOUT))


async def has_other_key(member: MemberStatus, settings: Settings) -> bool:
    """Return True if the member answers, but has another gossip key than this node's key file.

    The two sides refuse each other's messages then.  Over UDP they would only be silent.
    """
    # imported here, because the control plane needs no gossip code for anything else
    from memberlist.errors import MemberlistError
    from memberlist.tcp import exchange
    from memberlist.wire.keyring import Keyring
    from memberlist.wire.messages import Error, Ping
    from memberlist.wire.packet import Wire
    from memberlist.wire.stream import Refused

    try:
        keyring = Keyring.metallb(_read_secret(file)) if (file := settings.gossip_key_file) else None
        answer = await exchange(
            (member.address, member.port), Ping(0, ""), Wire(keyring), timeout=TIMEOUT / 2
        )
    except Refused:
        return True
    except (OSError, ValueError, MemberlistError):
        return False
    return isinstance(answer, Error) and "crypt" in answer.error


async def check_udp(member: MemberStatus, settings: Settings) -> str:
    """Return "" if the member answers a ping, or the reason why not."""
    # imported here, because the control plane needs no gossip code for anything else
    from memberlist.errors import MemberlistError
    from memberlist.wire import codec
    from memberlist.wire.keyring import NONCE_SIZE, Keyring
    from memberlist.wire.messages import Ack, Ping
    from memberlist.wire.packet import Wire

    try:
        keyring = Keyring.metallb(_read_secret(file)) if (file := settings.gossip_key_file) else None
        wire = Wire(keyring)
    except (OSError, ValueError, MemberlistError) as problem:
        return str(problem)
    number = random.getrandbits(31)
    ping = codec.encode(Ping(number, member.name))

    async def receive_ack(sock: trio.socket.SocketType) -> None:
        while True:
            answer, _ = await sock.recvfrom(MAX_DATAGRAM)
            try:
                messages = wire.open(answer)
            except MemberlistError:
                continue  # encrypted with another key, or not memberlist
            if any(isinstance(message, Ack) and message.seq_no == number for message in messages):
                return

    with trio.socket.socket(find_family(member.address), trio.socket.SOCK_DGRAM) as sock:
        for _ in range(PINGS):
            try:
                for form in wire.choose_forms((member.address, member.port), trio.current_time()):
                    datagram = wire.seal([ping], crc=False, nonce=os.urandom(NONCE_SIZE), form=form)
                    await sock.sendto(datagram, (member.address, member.port))
                with trio.move_on_after(PING_TIMEOUT):
                    await receive_ack(sock)
                    return ""
            except OSError as problem:
                return explain(problem)
    return f"no answer within {PINGS * PING_TIMEOUT:.1f} s"


def _read_secret(file: Path) -> bytes:
    with file.open("rb") as opened:
        return opened.read(MAX_SECRET)
