"""Runs the controller's recorder of incidents as the leader, and restarts it between the reports."""

from __future__ import annotations

from contextlib import asynccontextmanager
from types import SimpleNamespace

import trio

from allocator.features.incidents import IncidentRecorder
from allocator.settings import parse
from crier.diagnosis.incidents import describe_incidents
from crier.inspect.incidents import read_lease, read_record
from crier.kube.model.incidents import (
    ANNOTATION,
    ARCHIVE_LEASE,
    RECORD_LEASE,
    Incident,
    IncidentLease,
    Kind,
    digest,
    encode,
    sign,
)
from crier.kube.model.node_facts import LABEL, LABEL_VALUE
from crier.kube.resources import LEASES
from tests.allocator.clusters import SYSTEM, open_cluster
from tests.tools.virtual import on_virtual_clock

ENVIRON = {"METALLB_NAMESPACE": SYSTEM, "METALLB_POD_NAME": "controller-0"}
LEADER = SimpleNamespace(is_leading=lambda: True)


@asynccontextmanager
async def recording(cluster):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(IncidentRecorder(cluster.api, parse([], ENVIRON)).run, LEADER)
        await trio.sleep(10)
        yield
        await trio.sleep(10)
        nursery.cancel_scope.cancel()


async def report(cluster, incident):
    annotations = {ANNOTATION: encode([incident])}
    metadata = {"name": "speaker-a", "labels": {LABEL: LABEL_VALUE}, "annotations": annotations}
    await cluster.api.create(LEASES, {"metadata": metadata, "spec": {}}, namespace=SYSTEM)


async def tell(cluster):
    return [each.summary for each in describe_incidents(await read_record(cluster.api, SYSTEM))]


@on_virtual_clock
async def test_an_ordinary_day_writes_nothing_and_a_closed_incident_gets_its_receipt():
    pause = sign(Incident(kind=Kind.NODE, subject="b", begin=5.0, end=9.0), "a")
    async with open_cluster() as cluster, recording(cluster):
        for name in (RECORD_LEASE, ARCHIVE_LEASE):
            assert await read_lease(cluster.api, SYSTEM, name) == IncidentLease()
        await report(cluster, pause)
        await trio.sleep(10)
        assert (await read_lease(cluster.api, SYSTEM, RECORD_LEASE)).receipts == {digest(pause)}
        assert (await read_lease(cluster.api, SYSTEM, ARCHIVE_LEASE)).incidents == (pause,)


@on_virtual_clock
async def test_a_lost_session_outlives_a_restart_and_ends_with_its_node():
    """The node is its only witness, and its Lease goes with its Node."""
    async with open_cluster() as cluster:
        await report(cluster, Incident(kind=Kind.BGP, subject="tor", begin=5, nodes={"a": 0.0}))
        for _ in range(2):
            async with recording(cluster):
                assert await tell(cluster) == ["a lost the BGP session with tor, until now"]
        async with recording(cluster):
            await cluster.api.delete(LEASES, "speaker-a", namespace=SYSTEM)
        assert await tell(cluster) == ["a lost the BGP session with tor for an unknown time"]
