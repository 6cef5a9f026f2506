"""Tests that the encryption key of a cluster can be changed while its members send messages.

`gather` starts and joins one process for each kind: `go` is a version of hashicorp/memberlist, and "python"
is our library.  `in_parallel` runs the test with each version.  `departures` lists the members that a peer
has seen die or leave.  `peer.expect` waits for events, such as "ping" for a finished probe.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

import pytest
import trio

from tests.e2e.interop.cluster import KEY_128, KEY_256, MESSAGE_SECONDS, departures, open_cluster
from tests.e2e.interop.gobuild import MODULE_FILES
from tests.e2e.interop.peer import Peer, PeerError
from tests.e2e.interop.stage import Programs, in_parallel
from tests.e2e.interop.story import gather

TALK_INTERVAL: Final = 0.02
ROUND_OF_PROBES: Final = 3
"""Number of probes that each member finishes before the next change of the key."""


@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_key_rotation_under_load(programs: Programs, go: str) -> None:
    async with open_cluster(programs, {"secret_key": KEY_128, "logs": True}) as cluster:
        peers = await gather(cluster, [go, "python", go, "python"])
        talk = Talk(peers)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(talk.run)
            await some_probes(peers)
            for action, key in (("add", KEY_256), ("use", KEY_256), ("remove", KEY_128)):
                for peer in peers:
                    # One member at a time, so that the cluster uses two keys for a while.
                    await peer.call("key", action=action, key=key)
                await some_probes(peers)
            nursery.cancel_scope.cancel()
        await talk.check_all_received()
        for peer in peers:
            assert departures(peer) == []
            assert not [event for event in peer.seen("log") if "decrypt" in event["line"]]
            assert (await peer.call("stats")).get("packets_dropped", 0) == 0
        outsider = await cluster.start(go, "holds the old key only")  # the text is its name
        for peer in peers:
            with pytest.raises(PeerError, match=r"decrypt|EOF|closed"):
                await outsider.call("join", addresses=[peer.address])


class Talk:
    """Sends messages between all members continuously.  Only those sent over TCP must arrive."""

    def __init__(self, peers: Sequence[Peer]) -> None:
        self.peers = peers
        self.sent: list[tuple[Peer, str]] = []

    async def run(self) -> None:
        for number in itertools.count():
            for sender, receiver in itertools.permutations(self.peers, 2):
                text = f"{number} {sender.name} {receiver.name}".encode().hex()
                reliable = number % 2 == 1
                await sender.call("send", to=receiver.name, payload=text, reliable=reliable)
                if reliable:
                    self.sent.append((receiver, text))
                await trio.sleep(TALK_INTERVAL)

    async def check_all_received(self) -> None:
        assert len(self.sent) > 0
        for receiver, text in self.sent:
            await receiver.expect("user", within=MESSAGE_SECONDS, payload=text)


async def some_probes(peers: Sequence[Peer]) -> None:
    before = {peer.name: peer.mark() for peer in peers}
    for peer in peers:
        await peer.expect("ping", since=before[peer.name], count=ROUND_OF_PROBES)
