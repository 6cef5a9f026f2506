"""Runs the witness in the control plane of iris1, and reads its report from the Lease.

The fixture `node` is that of the BGP waits: iris1 has the BGPPeer `tor`, and the Services `web` and `solo`
have their pod on iris1.
"""

from __future__ import annotations

import trio
from msgspec.structs import replace

from crier.diagnosis.incidents import describe_incidents
from crier.inspect.incidents import read_lease
from crier.kube import resources
from crier.kube.model.incidents import (
    ANNOTATION,
    RECEIPTS_ANNOTATION,
    RECORD_LEASE,
    Cause,
    Incident,
    Kind,
    digest,
    encode,
    sign,
)
from crier.kube.model.names import speaker_object_name
from crier.ops.clock import unix_time
from speaker.ipc.absences import Absence, NodeState
from speaker.ipc.messages import Members, MemberStatus
from tests.speaker.controlplane.bgp import bgp_node
from tests.speaker.controlplane.lab import SPACE

node = bgp_node.node
LEASE = speaker_object_name("iris1")
ME = MemberStatus("iris1", "192.0.2.1", 7946, "alive", reachable=True, start_id=1)
DEAD = MemberStatus("iris2", "192.0.2.2", 7946, "dead", reachable=False, down=True)


async def make_lease(cluster, *incidents, name=LEASE, receipts=""):
    metadata = {"annotations": {ANNOTATION: encode(incidents), RECEIPTS_ANNOTATION: receipts}}
    await cluster.make(resources.LEASES, name, SPACE, metadata=metadata, spec={})


async def describe(cluster):
    return describe_incidents((await read_lease(cluster.api, SPACE, LEASE)).incidents)


async def test_a_lost_session_ends_if_it_is_back_before_gossip_has_joined(node):
    lost = Incident(kind=Kind.BGP, subject="tor", begin=unix_time() - 90, nodes={"iris1": 0.0})
    await make_lease(node.cluster, lost)
    async with node.start(joins=False) as backend:
        await backend.report("Established")
        await node.report_members()
        await trio.sleep(30)
        (line,) = await describe(node.cluster)
    assert (bool(line.end), line.is_end_known) == (True, False)


async def test_a_speaker_that_starts_behind_a_firewall_reports_no_outage_of_all_speakers(node):
    """The API shows the running pod of iris2, but gossip reaches nobody."""
    await make_lease(node.cluster)
    await trio.sleep(3600)
    async with node.start(joins=False):
        await node.speaker.dataplane.send(Members((replace(ME, started_at=int(unix_time())),), joined=True))
        await trio.sleep(200)
        assert await describe(node.cluster) == ()


async def test_a_death_names_a_service_without_an_address_that_had_a_pod_there(node):
    await make_lease(node.cluster)
    await node.cluster.make(
        resources.ENDPOINT_SLICES,
        "db-1",
        "default",
        metadata={"labels": {"kubernetes.io/service-name": "db"}},
        addressType="IPv4",
        endpoints=[{"addresses": ["10.1.0.2"], "nodeName": "iris2", "conditions": {"ready": True}}],
    )
    async with node.start():
        await node.speaker.dataplane.send(
            Members((ME, DEAD), True, absences=(Absence("iris2", NodeState.DEAD),))
        )
        await trio.sleep(30)
        (line,) = await describe(node.cluster)
    assert line.pod_services == ("default/db",)


async def test_the_index_lets_a_speaker_forget_and_close_what_a_dead_witness_has_left_open(node):
    begin = unix_time() - 500
    recorded = sign(Incident(kind=Kind.NODE, subject="iris2", begin=begin - 9, end=begin - 1), "iris1")
    own_death = sign(Incident(kind=Kind.NODE, subject="iris1", begin=begin), "dead")
    gap = sign(
        Incident(kind=Kind.SERVICE, cause=Cause.NO_POD, begin=begin, services={"default/web": 0}), "dead"
    )
    await make_lease(node.cluster, recorded)
    await make_lease(node.cluster, own_death, gap, name=RECORD_LEASE, receipts=digest(recorded))
    async with node.start():
        await trio.sleep(90)
        lines = await describe(node.cluster)
    found = {each.id: (bool(each.end), each.is_end_known) for each in lines}
    assert found == {own_death.id: (True, False), gap.id: (True, False)}
