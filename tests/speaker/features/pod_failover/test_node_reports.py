"""Tests how a speaker probes the nodes that gossip has lost, and reports the dead ones in its Lease.

`running` runs the control plane of iris1 with the embedded API and a fake data plane.  The gossip port of
iris2, which it probes by TCP, is a socket on loopback.  Only a timeout means a dead node; a refusal comes
from a living kernel.  With over 60 speakers, each probes only the 30 nodes of `choose_nodes_to_report`, and
its report says so in `is_chosen`.  `MemberStatus` is (name, address, port, state, reachable).  The writer's
`_lost` tracks the probed `_nodes`, and has the dead ones in `down_since`.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from crier.kube import resources
from crier.kube.model.node_report import ANNOTATION, PREFIX, NodeReport
from speaker.features.pod_failover.feature import PodFailover
from speaker.features.pod_failover.lost_nodes import ConnectResult, choose_nodes_to_report
from speaker.features.pod_failover.report_writer import connect
from speaker.ipc.messages import Members, MemberStatus
from tests.speaker.controlplane.lab import SPACE, Cluster, Speaker, open_cluster, running
from tests.tools.places import free_port
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import until

pytestmark = on_steady_clock

HERE = "127.0.0.1"


@contextmanager
def listening(port: int, *, silent: bool = False) -> Iterator[None]:
    """Listen on a port without accepting connections, like a stopped program.

    `silent`: let the queue be full, so that the kernel drops further requests.  A dead node looks like that.
    """
    with ExitStack() as stack:
        sock = stack.enter_context(socket.socket())
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((HERE, port))
        sock.listen(0 if silent else 100)
        for _ in range(3 if silent else 0):
            client = stack.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex((HERE, port))
        yield


async def test_a_probe_is_refused_accepted_or_times_out() -> None:
    port = free_port()
    assert await connect(HERE, port) is ConnectResult.REFUSED
    with listening(port):
        assert await connect(HERE, port) is ConnectResult.ACCEPTED
    with listening(port, silent=True):
        assert await connect(HERE, port) is ConnectResult.TIMEOUT


async def report_members(speaker: Speaker, port: int, *, reachable: bool) -> None:
    """Let the data plane report the member `iris2`, whose gossip port is on loopback."""
    members = (
        MemberStatus("iris1", HERE, 1, "alive", reachable=True),
        MemberStatus("iris2", HERE, port, "alive", reachable),
    )
    await speaker.dataplane.send(Members(members, joined=True))


async def wait_for_first_answer(speaker: Speaker) -> None:
    """Wait until the port of `iris2` has replied, because its silence has no meaning before."""
    nodes = speaker.find_feature(PodFailover).writer._lost._nodes
    await until(lambda: "iris2" in nodes and nodes["iris2"].has_replied)


async def wait_for_report(cluster: Cluster, *down: str) -> None:
    """Wait until the speaker's Lease names exactly these nodes."""

    async def look() -> list[str] | None:
        lease = await cluster.get_object(resources.LEASES, f"{PREFIX}iris1", SPACE)
        if lease is None:
            return None
        return [entry.partition("=")[0] for entry in lease["metadata"]["annotations"][ANNOTATION].split(",")]

    await until(look, lambda found: found == (list(down) or [""]))


async def test_the_speaker_reports_a_silent_node_until_it_returns() -> None:
    port = free_port()
    async with open_cluster() as cluster:
        async with running(cluster, "--pod-failover") as speaker:
            with listening(port):
                await report_members(speaker, port, reachable=True)
                await wait_for_first_answer(speaker)
            with listening(port, silent=True):
                await report_members(speaker, port, reachable=False)
                await wait_for_report(cluster, "iris2")
        async with running(cluster, "--pod-failover") as speaker:
            # A new process knows the report of the previous one, and withdraws it.
            await report_members(speaker, port, reachable=True)
            await wait_for_report(cluster)


async def test_among_many_a_speaker_asks_and_reports_only_some_nodes() -> None:
    port, names = free_port(), frozenset(["iris1", *(f"n{number}" for number in range(80))])
    chosen = choose_nodes_to_report("iris1", names) or frozenset()
    lost = min(chosen)

    async def report_reachable(reached: frozenset[str]) -> None:
        members = (MemberStatus(name, HERE, port, "alive", name in reached) for name in sorted(names))
        await speaker.dataplane.send(Members(tuple(members), joined=True))

    async with open_cluster() as cluster, running(cluster, "--pod-failover") as speaker:
        await cluster.api.create(resources.NODES, {"metadata": {"name": lost}})  # only Nodes are reported
        writer = speaker.find_feature(PodFailover).writer
        writer._list_speakers = lambda: names
        await until(lambda: lost in speaker.program.watches.nodes.objects)
        await report_reachable(names)  # the kernel refuses the connections, which is a reply
        await until(
            lambda: {name for name, node in writer._lost._nodes.items() if node.has_replied} == chosen
        )
        assert writer._lost._nodes.keys() == chosen
        with listening(port, silent=True):
            await report_reachable(names - {lost})
            await wait_for_report(cluster, lost)
        lease = await cluster.api.get(resources.LEASES, f"{PREFIX}iris1", namespace=SPACE)
        assert NodeReport.decode(lease).is_chosen
        await report_reachable(names)
        await wait_for_report(cluster)


async def test_a_node_without_a_speaker_is_not_reported() -> None:
    port = free_port()
    async with open_cluster() as cluster, running(cluster, "--pod-failover") as speaker:
        with listening(port):
            await report_members(speaker, port, reachable=True)
            await wait_for_first_answer(speaker)
        await report_members(speaker, port, reachable=False)  # the port is closed now
        lost = speaker.find_feature(PodFailover).writer._lost
        await until(lambda: not lost._nodes["iris2"].reachable and not lost._nodes["iris2"].is_being_probed)
        assert lost.down_since == {}
        await wait_for_report(cluster)  # an empty report still tells the controller of this speaker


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
        await report_members(speaker, free_port(), reachable=True)
        first = await find_uid()
        await until(find_owners, lambda found: found == [first])
        await cluster.api.delete(resources.NODES, "iris1")
        await cluster.api.delete(resources.LEASES, f"{PREFIX}iris1", namespace=SPACE)
        await cluster.make(resources.NODES, "iris1")
        second = await find_uid()
        await until(find_owners, lambda found: found == [second])
