"""Tests members that cannot reach each other directly.  Indirect pings and TCP pings must keep them alive.

`gather` starts and joins one process for each kind: `go` is each version of hashicorp/memberlist, and
"python" is our library.  `mute` lets a Go member drop its UDP packets, to and from `peers` or all.  `seen`
lists a process's events: with "logs" its log lines, with "capture" its packets.  `departures` lists the
members that it has seen die or leave.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any, Final

import pytest

from memberlist.wire.messages import Ping
from memberlist.wire.packet import Wire as Packets
from tests.e2e.interop.cluster import departures, open_cluster
from tests.e2e.interop.gobuild import MODULE_FILES
from tests.e2e.interop.peer import Peer
from tests.e2e.interop.stage import Programs, in_parallel
from tests.e2e.interop.story import gather

ROUNDS: Final = 4
"""Number of failed direct probes.  Without indirect or TCP pings, each would cause a suspicion."""
WITHIN: Final = 90.0

LONG_WAY: Final[dict[str, Any]] = {"ProbeInterval": "1500ms", "ProbeTimeout": "300ms"}
"""Settings with more time for indirect pings, because a busy machine may be slow."""
ONLY_RELAYS: Final[dict[str, Any]] = {
    "settings": {**LONG_WAY, "DisableTcpPings": True}, "logs": True, "capture": True
}  # fmt: skip


@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_our_members_relay_pings(programs: Programs, go: str) -> None:
    """Check that two Go members without a direct connection stay alive through our members."""
    async with open_cluster(programs, ONLY_RELAYS) as cluster:
        first, second, third, fourth = await gather(cluster, [go, go, "python", "python"])
        await first.call("mute", udp=True, peers=[second.host])
        await lost_pings(first, second)
        await lost_pings(first, first, sender=second)
        check_few_suspicions((first, second, third, fourth))


@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_go_members_relay_our_pings(programs: Programs, go: str) -> None:
    """Check that one of our members and a Go member stay alive through another Go member."""
    async with open_cluster(programs, ONLY_RELAYS) as cluster:
        deaf, relay, ours = await gather(cluster, [go, go, "python"])
        await deaf.call("mute", udp=True, peers=[ours.host])
        await lost_pings(deaf, ours)
        await lost_pings(deaf, deaf, sender=ours)
        check_few_suspicions((deaf, relay, ours))


@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_tcp_pings_keep_a_member_without_udp_alive(programs: Programs, go: str) -> None:
    async with open_cluster(programs, {"settings": LONG_WAY, "logs": True, "capture": True}) as cluster:
        deaf, ours, other = await gather(cluster, [go, "python", "python"])
        await deaf.call("mute", udp=True)
        for peer in (ours, other):
            await lost_pings(deaf, deaf, sender=peer)
            await deaf.until(
                partial(fields, deaf, f"Was able to connect to {peer.name} over TCP"),
                within=WITHIN,
                what=f"reaching {peer.name} over TCP",
            )
        check_few_suspicions((deaf, ours, other))


async def lost_pings(muted: Peer, target: Peer, *, sender: Peer | None = None) -> None:
    """Wait until the muted member has dropped `ROUNDS` pings to `target`: its own, or those of `sender`."""
    host = target.host if sender is None else sender.host
    direction = "out" if sender is None else "in"
    packets = Packets()

    def enough() -> bool:
        lost = (
            bytes.fromhex(event["data"])
            for event in muted.seen("packet", direction=direction, lost=True)
            if event["address"].startswith(f"{host}:")
        )
        pings = [
            m for data in lost for m in packets.open(data) if isinstance(m, Ping) and m.node == target.name
        ]
        return len(pings) >= ROUNDS

    await muted.until(enough, within=WITHIN, what=f"{ROUNDS} lost pings to {target.name}")


def fields(peer: Peer, text: str) -> int:
    """Return the number of lines in a member's log that contain this text."""
    return sum(text in event["line"] for event in peer.seen("log"))


def check_few_suspicions(peers: Iterable[Peer]) -> None:
    """Check that there were few suspicions.  A busy machine may cause some."""
    for peer in peers:
        assert departures(peer) == []
        assert len(peer.seen("suspect")) <= ROUNDS // 2
        assert fields(peer, "has failed, no acks received") <= ROUNDS // 2
