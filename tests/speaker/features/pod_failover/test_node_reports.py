"""Tests how a speaker reports the nodes that are down in its Lease.

`running` runs the control plane of iris1 with the embedded API and a fake data plane.  With over 60 speakers,
each reports only the 30 nodes of `choose_nodes_to_report`, and its report says so in `is_chosen`.
"""

from __future__ import annotations

import pytest

from crier.kube import resources
from crier.kube.model.node_report import ANNOTATION, PREFIX, NodeReport
from speaker.features.pod_failover.feature import PodFailover
from speaker.features.pod_failover.lost_nodes import choose_nodes_to_report
from speaker.ipc.messages import Members, MemberStatus
from tests.speaker.controlplane.lab import SPACE, Cluster, Speaker, open_cluster, running
from tests.tools.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_clock")


async def report_members(speaker: Speaker, *names: str, down: bool) -> None:
    """Let the data plane report that these other members are down, or reachable."""
    me = MemberStatus("iris1", "192.0.2.1", 7946, "alive", reachable=True)
    others = (MemberStatus(name, "192.0.2.2", 7946, "alive", not down, down=down) for name in names)
    await speaker.dataplane.send(Members((me, *others), joined=True))


async def wait_for_report(cluster: Cluster, *down: str) -> None:
    """Wait until the speaker's Lease names exactly these nodes."""

    async def look() -> list[str] | None:
        lease = await cluster.get_object(resources.LEASES, f"{PREFIX}iris1", SPACE)
        if lease is None:
            return None
        return [entry.partition("=")[0] for entry in lease["metadata"]["annotations"][ANNOTATION].split(",")]

    await until(look, lambda found: found == (list(down) or [""]))


async def test_the_speaker_reports_a_silent_node_until_it_returns() -> None:
    async with open_cluster() as cluster:
        async with running(cluster, "--pod-failover") as speaker:
            await wait_for_report(cluster)  # an empty report still tells the controller of this speaker
            await report_members(speaker, "iris2", down=True)
            await wait_for_report(cluster, "iris2")
        async with running(cluster, "--pod-failover") as speaker:
            # A new process knows the report of the previous one, and withdraws it.
            await cluster.rest()
            await wait_for_report(cluster, "iris2")
            await report_members(speaker, "iris2", down=False)
            await wait_for_report(cluster)


async def test_among_many_a_speaker_reports_only_some_nodes() -> None:
    names = frozenset(["iris1", *(f"n{number}" for number in range(80))])
    chosen = choose_nodes_to_report("iris1", names) or frozenset()
    lost = min(chosen), max(names - chosen)
    async with open_cluster() as cluster, running(cluster, "--pod-failover") as speaker:
        for name in lost:  # only Nodes are reported
            await cluster.api.create(resources.NODES, {"metadata": {"name": name}})
        speaker.find_feature(PodFailover).writer._list_speakers = lambda: names
        await cluster.rest()
        await report_members(speaker, *lost, down=True)
        await wait_for_report(cluster, min(chosen))
        lease = await cluster.api.get(resources.LEASES, f"{PREFIX}iris1", namespace=SPACE)
        assert NodeReport.decode(lease).is_chosen


async def test_the_node_owns_the_report() -> None:
    """Kubernetes deletes both together.  If the node is created again, the speaker reports again."""

    async def find_owners() -> list[str]:
        lease = await cluster.get_object(resources.LEASES, f"{PREFIX}iris1", SPACE)
        return [owner["uid"] for owner in lease["metadata"]["ownerReferences"]] if lease else []

    async def find_uid() -> str:
        node = await cluster.get_object(resources.NODES, "iris1")
        assert node is not None
        return str(node["metadata"]["uid"])

    async with open_cluster() as cluster, running(cluster, "--pod-failover") as speaker:
        await report_members(speaker, "iris2", down=False)
        first = await find_uid()
        await until(find_owners, lambda found: found == [first])
        await cluster.api.delete(resources.NODES, "iris1")
        await cluster.api.delete(resources.LEASES, f"{PREFIX}iris1", namespace=SPACE)
        await cluster.make(resources.NODES, "iris1")
        second = await find_uid()
        await until(find_owners, lambda found: found == [second])
