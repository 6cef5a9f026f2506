"""Tests which speaker reports a doubt about a node in its Lease.  Each node's name is one letter.

`running` runs the control plane of iris1 with a fake data plane, whose `send` reports to it.
"""

from __future__ import annotations

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from crier.election.ranking import Doubt, Reason
from crier.kube import resources
from crier.kube.model.node_doubts import (
    DOUBTS_ANNOTATION,
    MAX_DOUBTS,
    ReportedDoubt,
    format_doubts,
    parse_doubts,
)
from crier.kube.model.node_facts import facts_document
from speaker.controlplane.node_facts.doubts import LIFETIME, list_doubts_to_report
from speaker.ipc.availability import Availability
from speaker.ipc.messages import Members, MemberStatus, NodeAddresses
from tests.speaker.controlplane.lab import NODES, SPACE, Cluster, embedded_api_only, running
from tests.tools.waiting import until

NOW = 1_800_000_000.0
ALL = "abcd"


def find_reporters(ill: str, reachable: str = ALL, known: str = ALL) -> str:
    availability = Availability(frozenset(reachable), doubts=(Doubt(ill, Reason.FLAPPING),))
    return "".join(me for me in reachable if list_doubts_to_report(me, availability, known, (), NOW))


def test_only_the_next_running_speaker_reports_a_node() -> None:
    assert [find_reporters(ill) for ill in ALL] == list("bcda")
    assert [find_reporters(ill, reachable="ac") for ill in ALL] == list("ccaa")
    assert find_reporters("a", known="acd") == "bc", "the controller does not believe b yet"


def test_failed_checks_are_reported_but_not_what_the_controller_sees_itself() -> None:
    availability = Availability(
        frozenset("z"),
        away=frozenset(ALL),
        without_kube_proxy={"a"},
        kube_proxy_failed={"a"},
        unheard={("b", 7)},
        missing={("c", 7)},
        doubts=(Doubt("d", Reason.CORDONED),),
    )
    doubts = list_doubts_to_report("z", availability, "z", (), NOW)
    assert doubts == (("a", "unhealthy", NOW + LIFETIME, None), ("b", "unhealthy", NOW + LIFETIME, 7))
    assert parse_doubts(format_doubts(doubts)) == doubts
    assert list_doubts_to_report("z", availability, "z", doubts, NOW + LIFETIME / 2 - 1) == doubts
    renewed = list_doubts_to_report("z", availability, "z", doubts, NOW + LIFETIME / 2)
    assert renewed[0].expires_at == NOW + 1.5 * LIFETIME


@given(st.lists(st.sampled_from(["a", "=", ",", "7", "\ud800", "2026-05-04T03:12:09Z", "9" * 5000])))
def test_any_text_can_be_parsed(parts: list[str]) -> None:
    valid = "a=flapping=2026-05-04T03:12:09Z,"
    assert 1 <= len(parse_doubts(valid + "".join(parts))) <= len(parse_doubts(valid * 99)) == MAX_DOUBTS


async def test_the_lease_has_a_doubt_until_a_speaker_that_has_joined_sees_none(cluster: Cluster) -> None:
    async def read() -> str | None:
        lease = await cluster.get_object(resources.LEASES, "speaker-iris1", SPACE)
        return lease["metadata"]["annotations"].get(DOUBTS_ANNOTATION, "absent") if lease else None

    ours, theirs = (MemberStatus(name, "", 0, "alive", reachable=True) for name in NODES)
    ill = msgspec.structs.replace(theirs, doubt="fails_other_vip")
    async with running(cluster) as speaker:
        await speaker.dataplane.send(NodeAddresses((), ()))
        await speaker.dataplane.send(Members((ours, theirs), joined=True))
        await until(read, lambda found: found == "absent")
        await speaker.dataplane.send(Members((ours, ill), joined=True))
        reported = await until(read, lambda found: found.startswith("iris2=fails_other_vip="))
        await speaker.dataplane.send(Members((ours,), joined=False))
        await cluster.rest()
        assert await read() == reported
        await speaker.dataplane.send(Members((ours, theirs), joined=True))
        await until(read, lambda found: found == "")


@embedded_api_only
async def test_another_speakers_report_causes_no_new_plan(cluster: Cluster) -> None:
    async def report(*doubts: ReportedDoubt) -> None:
        lease = facts_document("iris2", "uid", {}, {}, (), doubts=doubts)
        await cluster.api.apply(resources.LEASES, lease, namespace=SPACE, field_manager="test")
        await cluster.rest()

    async with running(cluster) as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        await report()
        views = speaker.program.watches._views  # each plan takes one view of the cluster
        await report(ReportedDoubt("iris1", Reason.FLAPPING, NOW))
        assert speaker.program.watches._views == views
