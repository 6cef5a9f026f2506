"""Tests that a member which did not answer for a moment is suspected, and then refutes the suspicion.

`gather` starts and joins one process for each kind: `go` is a version of hashicorp/memberlist, and "python"
is our library.  `freeze` stops a process until `thaw`, and `expect` waits for an event.  `departures` lists
the members that a peer has seen die or leave.  `in_parallel` runs a test with each version.
"""

from __future__ import annotations

from functools import partial

import pytest

from tests.e2e.interop.cluster import CRASH_SECONDS, departures, open_cluster
from tests.e2e.interop.gobuild import MODULE_FILES
from tests.e2e.interop.peer import Peer
from tests.e2e.interop.stage import Programs, in_parallel
from tests.e2e.interop.story import gather

# Long enough for the suspect to refute before its death.
PATIENT = {"settings": {"SuspicionMult": 10}, "logs": True}


@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_go_member_refutes_our_suspicion(programs: Programs, go: str) -> None:
    async with open_cluster(programs, PATIENT) as cluster:
        theirs, ours, other = await gather(cluster, [go, "python", "python"])
        theirs.freeze()
        for peer in (ours, other):
            await peer.expect("suspect", about=theirs.name, within=CRASH_SECONDS)
        theirs.thaw()
        for peer in (ours, other):
            refuted = await peer.expect("refuted", about=theirs.name, within=CRASH_SECONDS)
            assert refuted["node"]["incarnation"] > 1
            assert departures(peer) == []


@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_our_member_refutes_a_go_suspicion(programs: Programs, go: str) -> None:
    async with open_cluster(programs, PATIENT) as cluster:
        ours, theirs, witness = await gather(cluster, ["python", go, "python"])
        ours.freeze()
        await theirs.until(
            partial(suspecting, theirs, ours), within=CRASH_SECONDS, what=f"suspecting {ours.name}"
        )
        await witness.expect("suspect", about=ours.name, within=CRASH_SECONDS)
        ours.thaw()
        refuted = await witness.expect("refuted", about=ours.name, within=CRASH_SECONDS)
        assert refuted["node"]["incarnation"] > 1
        # Look for a death only after our member has answered two more probes of the Go member.
        mark = theirs.mark()
        await theirs.expect("ping", about=ours.name, since=mark, count=2)
        for peer in (theirs, witness):
            assert departures(peer) == []


def suspecting(observer: Peer, subject: Peer) -> bool:
    return any(f"Suspect {subject.name} has failed" in event["line"] for event in observer.seen("log"))
