"""Speakers tell the data plane which addresses are untried, and publish those that other hosts have.

An address is *untried* while the controller would still choose another one for the Service.  The cluster has
the nodes iris1 and iris2, the pool 10.20.30.0/24 and an L2Advertisement.  `running` runs the control plane of
iris1 with a fake data plane, whose `send` reports to it.  Its event `taken` says that a probe has found a
host with an untried address.  A `conflict` is not published.
"""

from __future__ import annotations

from functools import partial

import trio

from crier.kube import resources
from crier.kube.model.annotations import UNTRIED_ANNOTATION
from crier.kube.model.taken_addresses import TAKEN_ANNOTATION, parse_taken
from speaker.ipc.candidates import list_vips
from speaker.ipc.messages import DataPlaneEvent, NodeAddresses
from tests.speaker.controlplane.lab import SPACE, Cluster, open_cluster, running
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until

VIP, OTHER, MAC = "10.20.30.2", "10.20.30.3", "02:00:00:00:00:3c"


async def published(cluster: Cluster) -> dict[str, str]:
    lease = await cluster.get_object(resources.LEASES, "speaker-iris1", SPACE)
    text = lease["metadata"]["annotations"][TAKEN_ANNOTATION] if lease else ""
    return {str(address): taken.mac for address, taken in parse_taken(text).items()}


@on_virtual_clock
async def test_the_data_plane_learns_whether_an_address_is_untried() -> None:
    async with open_cluster() as cluster:
        await cluster.make_service("web", VIP)
        async with running(cluster) as speaker:
            await speaker.wait_for_vips(VIP)

            def read_flags() -> list[bool]:
                state = speaker.dataplane.desired_state  # lists VIPs one by one, or `grouped`
                return [vip.untried for vip in (*state.vips, *list_vips(state.grouped))]

            for text, is_untried in ((f"2001:db8::1,{VIP}", True), (OTHER, False)):
                patch = {"metadata": {"annotations": {UNTRIED_ANNOTATION: text}}}
                await cluster.api.patch(resources.SERVICES, "web", patch, namespace="default")
                await until(lambda is_untried=is_untried: read_flags() == [is_untried])


@on_virtual_clock
async def test_a_taken_address_stays_published_after_a_restart() -> None:
    async with open_cluster() as cluster:
        for address, expected in ((VIP, {VIP: MAC}), (OTHER, {VIP: MAC, OTHER: MAC})):
            async with running(cluster) as speaker:
                await speaker.dataplane.send(NodeAddresses(()))  # the speaker writes no Lease before this
                await speaker.dataplane.send(DataPlaneEvent(0.0, "conflict", "10.20.30.9", "", MAC))
                await speaker.dataplane.send(DataPlaneEvent(0.0, "taken", address, "", MAC))
                await until(partial(published, cluster), expected.__eq__)


@on_virtual_clock
async def test_skipped_addresses_are_free_again_when_a_service_keeps_one_of_the_same_host() -> None:
    printer, later = "10.20.30.8", "10.20.30.9"
    replies = {printer: "02:00:00:00:00:08", OTHER: MAC, VIP: MAC}
    async with open_cluster() as cluster:
        await cluster.make_service("web", VIP)
        mark = partial(cluster.api.patch, resources.SERVICES, "web", namespace="default")
        await mark({"metadata": {"annotations": {UNTRIED_ANNOTATION: VIP}}})
        async with running(cluster) as speaker:
            await speaker.wait_for_vips(VIP)
            await speaker.dataplane.send(NodeAddresses(()))
            for address, mac in replies.items():
                await speaker.dataplane.send(DataPlaneEvent(0.0, "taken", address, "", mac))
            await trio.sleep(10)
            assert await published(cluster) == replies, "the Service may still flee"
            await mark({"metadata": {"annotations": {UNTRIED_ANNOTATION: None}}})
            await speaker.dataplane.send(DataPlaneEvent(0.0, "taken", later, "", MAC))
            await trio.sleep(10)
            assert set(await published(cluster)) == {printer, VIP, later}
