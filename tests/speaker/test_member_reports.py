"""The data plane reports its members again when a node stops yielding."""

from __future__ import annotations

from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.l2.links import Excluded
from speaker.dataplane.vip_record import Record
from speaker.ipc.messages import Members
from speaker.settings import ConflictPolicy
from tests.speaker.announcers import VIP, apply, desired


async def test_members_are_reported_when_the_api_names_the_new_owner() -> None:
    """Otherwise `crier rebalance` would wait until its timeout."""
    plane = DataPlane("a", None, Excluded(()), ConflictPolicy.DEFEND)

    async def are_members_reported() -> bool:
        outbox, messages = plane.reports.outbox, []
        while outbox.has_messages:
            messages.append(await outbox.next())
        return any(isinstance(message, Members) for message in messages)

    plane.announcer.learn([(VIP, Record(5, "b", "b"))], 0.0)
    apply(plane.announcer, desired("a", "b", tiers=(2,)), 0.0)
    assert plane.announcer.yielding == {"a"}
    plane.reports.outbox.mark("members")
    assert await are_members_reported()
    for order, is_reported in (("bac", True), ("bca", False)):
        plane._perform(apply(plane.announcer, desired(*order, tiers=(3,)), 0.0))
        assert await are_members_reported() is is_reported
