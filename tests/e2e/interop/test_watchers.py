"""Tests that our fast failure detector (`watch`) reports a crash ("unreachable") before SWIM does ("leave").

`gather` starts and joins a member of hashicorp/memberlist in version `go`, and ours on trio ("python"), on
asyncio and with the blocking API.  `marks` returns each member's position in its event log.  `come_back`
restarts the victim.
"""

from __future__ import annotations

import pytest

from tests.e2e.interop.cluster import CRASH_SECONDS, Cluster, marks, open_cluster
from tests.e2e.interop.gobuild import MODULE_FILES
from tests.e2e.interop.peer import Peer
from tests.e2e.interop.stage import Programs, in_parallel
from tests.e2e.interop.story import come_back, gather


@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_our_members_report_a_crash_as_unreachable_before_swim_declares_it_dead(
    programs: Programs, go: str
) -> None:
    async with open_cluster(programs, {"watch": True, "logs": True}) as cluster:
        theirs, *ours = await gather(cluster, [go, "python", "asyncio", "blocking"])
        for victim in (*ours, theirs):
            await crash(cluster, victim, [peer for peer in ours if peer is not victim])


async def crash(cluster: Cluster, victim: Peer, watchers: list[Peer]) -> None:
    before = marks(cluster.peers.values())
    victim.kill()
    for peer in cluster.others(victim):
        dead = await peer.expect("leave", about=victim.name, since=before[peer.name], within=CRASH_SECONDS)
        if peer in watchers:
            lost = peer.seen("unreachable", before[peer.name], about=victim.name)
            assert lost
            assert lost[0]["at"] < dead["at"]
    await come_back(cluster, victim, before)
