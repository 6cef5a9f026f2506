"""Tests that a running gossip cluster can change to encryption step by step, and can mix protocol versions.

Each cluster has real members of hashicorp/memberlist (`go` is its version) and of ours ("python").
`messages` asserts that each member receives the user messages of all others, and `departures` lists the
members that one has seen die or leave.  `in_parallel` runs a test for each value of its arguments, and gives
the cases the values of `in_turn` in rotation.  `MODULE_FILES` is keyed by the values of `go`.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from typing import Any, Final

import pytest

from tests.e2e.interop.cluster import KEY_256, PLAIN, all_alive, departures, open_cluster
from tests.e2e.interop.gobuild import MODULE_FILES
from tests.e2e.interop.stage import Programs, in_parallel
from tests.e2e.interop.story import gather, messages


@dataclass(frozen=True, slots=True)
class Step:
    """One step of the change, as the settings of a member."""

    name: str
    has_key: bool = True
    sends_encrypted: bool = False
    requires_encryption: bool = False

    @property
    def options(self) -> dict[str, Any]:
        if not self.has_key:
            return PLAIN.start
        verify = {
            "GossipVerifyOutgoing": self.sends_encrypted,
            "GossipVerifyIncoming": self.requires_encryption,
        }
        return {"secret_key": KEY_256, "settings": verify}


STEPS: Final = (
    Step("no key", has_key=False),
    Step("has the key"),
    Step("sends encrypted", sends_encrypted=True),
    Step("requires encryption", sends_encrypted=True, requires_encryption=True),
)


@in_parallel(next_step=STEPS[1:], in_turn={"go": MODULE_FILES})
async def test_members_of_two_consecutive_steps_work_together(programs: Programs, go: str, next_step: Step):
    steps = STEPS[STEPS.index(next_step) - 1], next_step
    async with open_cluster(programs, {}) as cluster:
        peers = [
            await cluster.start(kind, f"{kind}, {step.name}", **step.options)
            for kind, step in itertools.product((go, "python"), steps)
        ]
        for peer, other in itertools.permutations(peers, 2):
            assert await peer.call("join", addresses=[other.address]) == 1
        await messages(peers)
        assert not any(departures(peer) for peer in peers)


@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_all_members_read_the_older_encryption_of_protocol_version_1(programs: Programs, go: str):
    async with open_cluster(programs, {"secret_key": KEY_256}) as cluster:
        peers = await gather(cluster, [go, "python"])
        for kind, version in itertools.product((go, "python"), (1, 5)):
            settings = {"ProtocolVersion": version}
            peers.append(await cluster.start(kind, f"{kind}, protocol {version}", settings=settings))
            assert await peers[-1].call("join", addresses=[peers[0].address]) == 1
        await all_alive(peers)
        await messages(peers)
        assert not any(departures(peer) for peer in peers)
