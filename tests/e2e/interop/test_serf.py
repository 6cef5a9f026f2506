"""Tests one of our members with a Serf agent, whose very old memberlist also checks the delegate's version.

`cluster.start("python", ...)` runs our library in a process.  `expect` waits for an event of it, or for a
line in the log of Serf; `since=mark` skips earlier events.  `departures` lists the members that a peer has
seen die or leave.  `in_parallel` runs the test without and with encryption.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final

import pytest

from tests.e2e.interop.cluster import (
    CRASH_SECONDS,
    KEY_256,
    MESSAGE_SECONDS,
    PLAIN,
    PORT,
    Wire,
    departures,
    open_cluster,
)
from tests.e2e.interop.peer import PeerError
from tests.e2e.interop.serf import Serf, open_serf
from tests.e2e.interop.stage import Programs, in_parallel
from tests.tools.waiting import until

STAY_SECONDS: Final = float(os.environ.get("CRIER_SERF_SECONDS", "15"))
"""Seconds for which the member must stay without trouble.  It pings Serf once a second."""

SERF_VERSIONS: Final = {"DelegateProtocolMin": 2, "DelegateProtocolMax": 5, "DelegateProtocolVersion": 4}
OTHER_VERSIONS: Final = dict.fromkeys(SERF_VERSIONS, 0)
LAN: Final = {"ProbeInterval": "1s", "ProbeTimeout": "500ms", "GossipInterval": "200ms", "SuspicionMult": 4}

TROUBLE: Final = ("has failed, no acks", "Failed to", "failed to", "[ERR]")
LATE: Final = ("Failed UDP ping", "UDP probes failed")
"""Serf's log lines about an answer that takes half a second, as on a busy machine."""


@in_parallel(wire=(PLAIN, Wire("aes256", secret_key=KEY_256)))
async def test_among_serf_agents(programs: Programs, wire: Wire) -> None:
    program = Path(programs["serf"][0])
    settings = {**LAN, **SERF_VERSIONS}
    async with open_cluster(programs, {"secret_key": wire.secret_key, "settings": settings}) as cluster:
        ours = await cluster.start("python", "ours")
        incompatible = await cluster.start("python", "speaks another language", settings=OTHER_VERSIONS)
        host = cluster.free_host()
        async with open_serf(program, "serf-agent", host, PORT, secret_key=wire.secret_key) as serf:
            with pytest.raises(PeerError, match=r"delegate|version"):
                await incompatible.call("join", addresses=[serf.address])
            await serf.expect("delegate protocol version (0) is incompatible", within=MESSAGE_SECONDS)
            assert incompatible.name not in await serf.members()
            incompatible.kill()  # it would go on trying
            refused = len(serf.log)

            assert await ours.call("join", addresses=[serf.address]) == 1
            await ours.expect("join", about=serf.name, within=MESSAGE_SECONDS)
            await serf.expect("EventMemberJoin: ours", within=MESSAGE_SECONDS)
            assert await serf.members() == {"serf-agent": "alive", "ours": "alive"}

            await serf.call("event", "deploy", "4711")
            await ours.until(
                lambda: received(ours.seen("user"), b"4711"), within=MESSAGE_SECONDS, what="serf's event"
            )

            await ours.expect("ping", count=int(STAY_SECONDS), within=2 * STAY_SECONDS + MESSAGE_SECONDS)
            assert departures(ours) == []
            assert ours.seen("suspect") == []
            assert await serf.members() == {"serf-agent": "alive", "ours": "alive"}
            lines = [line for line in serf.log[refused:] if not any(word in line for word in LATE)]
            assert [line for line in lines if any(word in line for word in TROUBLE)] == []
            assert sum(LATE[0] in line for line in serf.log[refused:]) < STAY_SECONDS / 3

            # Serf also expects its own leave message.  Without that, the member counts as failed.
            await ours.call("leave", timeout="5s")
            await serf.expect("EventMemberFailed: ours", within=MESSAGE_SECONDS)
            ours.kill()
            mark = ours.mark()
            await cluster.restart(ours)
            assert await ours.call("join", addresses=[serf.address]) == 1
            await ours.expect("join", about=serf.name, since=mark, within=MESSAGE_SECONDS)
            await until_listed(serf, "ours", "alive")

            mark = ours.mark()
            await serf.call("leave")
            await ours.expect("leave", about=serf.name, since=mark, within=CRASH_SECONDS)


def received(events: list[dict[str, Any]], text: bytes) -> bool:
    return any(text in bytes.fromhex(event["payload"]) for event in events)


async def until_listed(serf: Serf, name: str, status: str) -> None:
    await until(serf.members, lambda found: found.get(name) == status)
