"""Tests when a running speaker publishes its profile.  `tests/crier/inspect/` tests its content.

The test plays the data plane: `report` sends the members of a large cluster, with the profile in gossip.
"""

from __future__ import annotations

import trio

from crier.documents.profiles import MAX_CHANGING, SMALL_CLUSTER
from crier.documents.speaker_documents import SpeakerDocument, decode
from speaker.controlplane.pages.profile import REVIEW_INTERVAL, START_TIME
from speaker.ipc.messages import Members, MemberStatus, NodeAddresses, PublishProfile
from tests.speaker.controlplane.lab import announcing, open_cluster


async def report(speaker, published, *, others=SMALL_CLUSTER, changing=0, seconds=REVIEW_INTERVAL):
    """Return the profiles that the speaker publishes in the next `seconds`."""
    profiles = {speaker.dataplane.node: published} | {f"n{n}": int(n >= changing) for n in range(others)}
    members = (
        MemberStatus(name, "192.0.2.9", 7946, "alive", True, profile=each) for name, each in profiles.items()
    )
    speaker.dataplane.received[:] = (
        each for each in speaker.dataplane.received if not isinstance(each, PublishProfile)
    )
    await speaker.dataplane.send(NodeAddresses(()))
    await speaker.dataplane.send(Members(tuple(members), joined=True))
    await trio.sleep(seconds)
    return [each.profile for each in speaker.dataplane.received if isinstance(each, PublishProfile)]


async def test_a_profile_changes_in_two_steps_and_not_on_all_speakers_at_once(virtual_clock):
    async with open_cluster() as cluster, announcing(cluster) as speaker:
        assert await report(speaker, 0) == []  # it has just started
        assert await report(speaker, 0, others=SMALL_CLUSTER - 1, seconds=START_TIME + REVIEW_INTERVAL) == []
        (profile,) = await report(speaker, 0)
        assert await report(speaker, profile, seconds=3 * REVIEW_INTERVAL) == []
        response = speaker.program.documents._status("own")
        assert decode(b"".join(response.rest), SpeakerDocument).profile == profile != 0
        assert await report(speaker, profile + 1, changing=MAX_CHANGING) == []
        assert await report(speaker, profile + 1, changing=MAX_CHANGING - 1) == [0]
