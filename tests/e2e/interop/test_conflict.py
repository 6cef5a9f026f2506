"""Tests two members with the same name: other members report the conflict and keep the first one.

`gather` starts and joins one process for each kind: `go` is each tested version of hashicorp/memberlist, and
"python" our library.  `mark` is a position in a peer's events; `departures` are the members that it has lost.
"""

from __future__ import annotations

import pytest

from tests.e2e.interop.cluster import MESSAGE_SECONDS, departures, open_cluster
from tests.e2e.interop.gobuild import MODULE_FILES
from tests.e2e.interop.peer import Peer
from tests.e2e.interop.stage import Programs, in_parallel
from tests.e2e.interop.story import gather


@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_name_conflict_is_reported(programs: Programs, go: str) -> None:
    async with open_cluster(programs, {}) as cluster:
        theirs, ours = await gather(cluster, [go, "python"])
        for original, kind in ((ours, go), (theirs, "python"), (ours, "python")):
            impostor = await cluster.start(
                kind, f"impostor of {original.name}, {kind}", as_name=original.name
            )
            since = {peer.name: peer.mark() for peer in (theirs, ours)}
            await impostor.call("join", addresses=[theirs.address, ours.address])
            for witness in (theirs, ours):
                await reported(witness, original, impostor, since[witness.name])
            impostor.kill()
        for peer in (theirs, ours):
            assert departures(peer) == []
            listed = {member["name"]: member["address"] for member in await peer.call("members")}
            assert listed == {theirs.name: theirs.host, ours.name: ours.host}


async def reported(witness: Peer, original: Peer, impostor: Peer, since: int) -> None:
    wanted = (original.name, original.host, impostor.host)

    def has_reported_conflict() -> bool:
        conflicts = witness.seen("conflict", since)
        return wanted in [
            (each["existing"]["name"], each["existing"]["address"], each["other"]["address"])
            for each in conflicts
        ]

    await witness.until(has_reported_conflict, within=MESSAGE_SECONDS, what=f"a conflict of {wanted}")
