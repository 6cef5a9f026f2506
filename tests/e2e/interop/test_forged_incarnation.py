"""Tests a forged gossip message with the highest incarnation number, which hashicorp/memberlist accepts.

A member refutes a message about itself with a higher incarnation number, and here none is left.  Our member
must recover anyway.  `gather` starts and joins one process for each kind: `go` is a version of
hashicorp/memberlist, and "python" is our library.  `in_parallel` runs all combinations at the same time,
and `in_turn` gives each the next `go`.  With "logs", the processes report their log lines as events.
"""

from __future__ import annotations

import os
import socket

import pytest
import trio

from memberlist.wire import codec
from memberlist.wire.messages import Alive, Dead, Suspect
from memberlist.wire.packet import Wire
from tests.e2e.interop.cluster import ALIVE_SECONDS, MESSAGE_SECONDS, open_cluster
from tests.e2e.interop.gobuild import MODULE_FILES
from tests.e2e.interop.peer import Peer
from tests.e2e.interop.stage import Programs, in_parallel
from tests.e2e.interop.story import gather

HIGHEST = 2**32 - 1
FORGED = b"forged"


def forge(kind: str, about: Peer, to: list[Peer]) -> None:
    """Send a message about a member to others, in its name."""
    address = socket.inet_pton(socket.AF_INET6 if ":" in about.host else socket.AF_INET, about.host)
    message = {
        "alive": Alive(HIGHEST, about.name, address, about.port, FORGED),
        "suspect": Suspect(HIGHEST, about.name, "nobody"),
        "dead": Dead(HIGHEST, about.name, "nobody"),
    }[kind]
    packet = Wire(compress=False).seal([codec.encode(message)], crc=False, nonce=os.urandom(12))
    for peer in to:
        family = socket.AF_INET6 if ":" in peer.host else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.sendto(packet, (peer.host, peer.port))


# Runs for each kind and IP family.  These cases take turns with the versions of hashicorp/memberlist.
@pytest.mark.variants
@in_parallel(kind=("alive", "suspect", "dead"), ipv6=(False, True), in_turn={"go": MODULE_FILES})
async def test_the_cluster_heals(programs: Programs, go: str, kind: str, ipv6: bool) -> None:
    """Soon all members have the victim's own metadata again, and later changes of it."""
    async with open_cluster(programs, {"logs": True}, ipv6=ipv6) as cluster:
        peers = await gather(cluster, [go, "python", go, "python"])
        victim = peers[1]
        others = [peer for peer in peers if peer is not victim]
        go_peer = peers[0]
        before_forgery = go_peer.mark()
        forge(kind, victim, others)
        # Only a member that has believed the forgery sees the victim leave: as dead, or in its recovery.
        await go_peer.expect("leave", about=victim.name, since=before_forgery, within=ALIVE_SECONDS)
        for number in range(2):
            meta = f"own {number}".encode().hex()
            await victim.call("meta", meta=meta)
            for peer in others:
                await becomes(peer, victim, meta)
        mark = victim.mark()  # from here on, the victim must complete a probe of each other member
        for peer in others:
            await victim.expect("ping", about=peer.name, since=mark, within=MESSAGE_SECONDS)


async def becomes(observer: Peer, subject: Peer, meta: str) -> None:
    """Wait until a member has this metadata of another one, and the right port."""
    deadline = trio.current_time() + ALIVE_SECONDS
    while (seen := await seen_by(observer, subject)) != (meta, subject.port):
        assert trio.current_time() < deadline, f"{observer.name} has {seen}"
        await trio.sleep(0.05)


async def seen_by(observer: Peer, subject: Peer) -> tuple[str, int] | None:
    members = await observer.call("members")
    return next(((m["meta"], m["port"]) for m in members if m["name"] == subject.name), None)
