"""Steps for tests with clusters of Go and Python members: join, messages, leave, crash and return."""

from __future__ import annotations

import itertools
import re
from collections.abc import Sequence
from typing import Final

from tests.e2e.interop.cluster import (
    ALIVE_SECONDS,
    CRASH_SECONDS,
    MESSAGE_SECONDS,
    Cluster,
    all_alive,
    all_see,
    departures,
    marks,
)
from tests.e2e.interop.peer import Peer

COMPLAINT: Final = re.compile(
    r"decode|[Dd]ecrypt|checksum|not supported|truncated|packet (label|with unaccept)|too short|queue full"
)
"""Matches log lines in which the Go library reports that it could not read a packet.

Streams are left out: a member that is killed after connecting leaves one without data.
"""


async def gather(cluster: Cluster, kinds: Sequence[str]) -> list[Peer]:
    """Start a member of each kind, join all of them, and wait until all have reported each other."""
    peers = [
        await cluster.start(kind, f"{kind}-{number}", state=f"state of {number}".encode().hex())
        for number, kind in enumerate(kinds, 1)
    ]
    for peer in peers[1:]:
        assert await peer.call("join", addresses=[peers[0].address]) == 1
    await all_alive(peers)
    return peers


async def messages(peers: Sequence[Peer]) -> None:
    """Send short and long messages from each member to each other, by datagram and by stream."""
    for (sender, receiver), reliable in itertools.product(itertools.permutations(peers, 2), (False, True)):
        size = 40_000 if reliable else 900
        text = f"{sender.name} to {receiver.name}, reliable={reliable} ".encode().ljust(size, b".").hex()
        mark = receiver.mark()
        await sender.call("send", to=receiver.name, payload=text, reliable=reliable)
        await receiver.expect("user", since=mark, within=MESSAGE_SECONDS, payload=text)


async def metadata(peers: Sequence[Peer]) -> None:
    """Change the metadata of each member, and wait until all others have it."""
    for peer in peers:
        before = marks(peers)
        meta = f"new metadata of {peer.name}".encode().hex()
        await peer.call("meta", meta=meta)
        for other in peers:
            if other is peer:
                continue
            event = await other.expect(
                "update", about=peer.name, since=before[other.name], within=MESSAGE_SECONDS
            )
            assert event["node"]["meta"] == meta


async def periodic_push_pull(peers: Sequence[Peer]) -> None:
    """Wait until the user state of each member reaches all others by the periodic push/pull."""
    before = marks(peers)
    for receiver, sender in itertools.permutations(peers, 2):
        state = f"state of {sender.name.rsplit('-', 1)[1]}".encode().hex()
        await receiver.expect(
            "state",
            since=before[receiver.name],
            # Partners are chosen at random every two seconds, so this may take long.
            within=60,
            state=state,
            join=False,
        )


async def leave_and_return(cluster: Cluster, leaver: Peer) -> None:
    """Let a member leave, and start it again."""
    others = cluster.others(leaver)
    before = marks(cluster.peers.values())
    await leaver.call("leave", timeout="5s")
    await all_see("leave", leaver, others, before, MESSAGE_SECONDS)
    leaver.kill()
    await come_back(cluster, leaver, before)


async def crash_and_return(cluster: Cluster, victim: Peer) -> None:
    """Kill a member, and start it again."""
    others = cluster.others(victim)
    before = marks(cluster.peers.values())
    victim.kill()
    await all_see("leave", victim, others, before, CRASH_SECONDS)
    await come_back(cluster, victim, before)


async def come_back(cluster: Cluster, peer: Peer, before: dict[str, int]) -> None:
    others = cluster.others(peer)
    mark = peer.mark()
    await cluster.restart(peer)
    # The restarted member does not know that the others have declared it dead.
    assert await peer.call("join", addresses=[other.address for other in others]) == len(others)
    await all_see("join", peer, others, before, ALIVE_SECONDS)
    for other in others:
        await peer.expect("join", about=other.name, since=mark, within=ALIVE_SECONDS)
        assert set(departures(other, before[other.name])) == {peer.name}, "only one member was gone"


async def everything(cluster: Cluster, kinds: Sequence[str]) -> None:
    """Run all steps."""
    peers = await gather(cluster, kinds)
    await messages(peers)
    await metadata(peers)
    await periodic_push_pull(peers)
    for peer in peers:
        assert departures(peer) == [], "no member has left yet"
    # One member of each side leaves, one of each side crashes.
    first, second, third, fourth = peers
    await leave_and_return(cluster, second)
    await leave_and_return(cluster, fourth)
    await crash_and_return(cluster, first)
    await crash_and_return(cluster, third)
    await check_no_complaints(peers)


async def check_no_complaints(peers: Sequence[Peer]) -> None:
    """Check that no member has received a packet that it could not use."""
    for peer in peers:
        complaints = [event["line"] for event in peer.seen("log") if COMPLAINT.search(event["line"])]
        assert complaints == [], f"{peer.name}: {complaints}"
        assert (await peer.call("stats")).get("packets_dropped", 0) == 0
