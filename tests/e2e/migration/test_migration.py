"""Moves a cluster from MetalLB to Crier and back, node by node, as docs/install/migrating.md describes.

Meanwhile a client sends probes.  MetalLB's programs are the real ones, built from its Go module.
`stage.owners()` waits until one node (of the given ones) answers ARP or NDP for each VIP, and returns these
nodes by address.  `stage.records(since)` is what the client has measured.  `label` sets (to any value) or
removes the label that excludes a node from load balancers.  `kubelet.addresses()` has the addresses in each
Service's status, and `change_controller` asserts that the new controller changes none.  Speakers start from
`cluster.programs`.  The cluster has three nodes.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import cycle
from pathlib import Path

import pytest

from lab.cluster import ClusterSettings, Programs, our_programs
from lab.comparison import metallb
from lab.kube import KubePrograms
from lab.node.kubelet import Kubelet
from lab.services import CATALOGUE
from tests.e2e.migration.metallb_source import source
from tests.e2e.migration.stage import Stage, open_stage
from tests.e2e.migration.steps import change_controller, label

pytestmark = pytest.mark.system

SERVICES = (CATALOGUE["web"], CATALOGUE["voice"], CATALOGUE["web6"])  # TCP, UDP with policy Local, IPv6


async def replace(stage: Stage, node: str, programs: Programs, owners: dict[str, str]) -> None:
    """Replace a node's speaker as in a rolling update: the old one ends, then the new one starts.

    Meanwhile the node keeps its VIPs if all speakers are Crier's, otherwise others have them.  In the end the
    owners are the same as before, because both programs use the same election and gossip.
    """
    cluster = stage.cluster
    await cluster.stop_speaker(node)
    check_others(node, owners, await stage.owners())
    cluster.programs = programs
    cluster.start_speaker(node)
    await stage.owners_become(owners)


async def replace_aside(stage: Stage, node: str, programs: Programs, owners: dict[str, str]) -> None:
    """Replace a node's speaker while a label excludes the node from load balancers.

    So VIPs do not move when the speaker ends or starts.  They move when the label changes, which all speakers
    see at the same time.
    """
    cluster = stage.cluster
    await label(stage, node, "moving")
    await others_have_all(stage, node, owners)
    await cluster.stop_speaker(node)
    cluster.programs = programs
    await stage.start_speaker(node)  # also waits until all speakers know each other
    await label(stage, node, None)
    await stage.owners_become(owners)


WAYS = (replace, replace_aside)


async def others_have_all(stage: Stage, node: str, owners: dict[str, str]) -> None:
    check_others(node, owners, await stage.owners(frozenset(stage.cluster.lan.nodes) - {node}))


def check_others(node: str, before: dict[str, str], after: dict[str, str]) -> None:
    """Check that only VIPs of this node have moved."""
    untouched = {address: owner for address, owner in before.items() if owner != node}
    assert {address: after[address] for address in untouched} == untouched


async def test_vips_keep_their_addresses_and_owners_from_metallb_to_crier_and_back(
    metallb_programs: Programs, kube_programs: KubePrograms, progress: Callable[[str], None]
) -> None:
    """Some speakers are replaced as in a rolling update, the others with a label."""
    ours = our_programs()
    async with open_stage(
        ClusterSettings(3, SERVICES, programs=metallb_programs, kube=kube_programs)
    ) as stage:
        kubelet: Kubelet = stage.cluster.kubelet
        addresses = kubelet.addresses()
        owners = await stage.owners()
        for programs, name in ((ours, "Crier"), (metallb_programs, "MetalLB")):
            for node, way in zip(stage.cluster.lan.nodes, cycle(WAYS), strict=False):
                since = time.monotonic()
                await way(stage, node, programs, owners)
                for address, record in (await stage.records(since)).items():
                    progress(
                        f"{node} to {name}, {way.__name__}: {address} at {owners[address]}: no answer for "
                        f"{record.arp_requests.outage * 1000:.0f} ms, "
                        f"two for {record.arp_requests.shared * 1000:.0f} ms, "
                        f"{record.probes.lost} of {record.probes.sent} probes lost"
                    )
                    assert record.probes.recovered  # the last probe got a reply
                    assert kubelet.addresses() == addresses
            await change_controller(stage, programs, addresses)
            assert await stage.owners() == owners


async def roll_out(stage: Stage, programs: Programs) -> Counter[str]:
    """Replace all speakers, one at a time.  Count, by VIP, the stops and starts that reset connections."""
    cluster = stage.cluster
    resets: Counter[str] = Counter()

    @asynccontextmanager
    async def count_resets() -> AsyncIterator[None]:
        await stage.prober.connected()  # waits until the client has its TCP connections open
        since = time.monotonic()
        yield
        await stage.owners()
        records = await stage.records(since)
        resets.update(address for address, record in records.items() if record.connections.reset)

    cluster.programs = programs
    for node in cluster.lan.nodes:
        async with count_resets():
            await cluster.stop_speaker(node)
        async with count_resets():
            await stage.start_speaker(node)
    return resets


def list_manifests(version: str, directory: Path) -> tuple[Path, ...]:
    """Return the files with objects that a version of MetalLB needs, and that the lab's cluster lacks."""
    if not version.startswith("0.13."):
        return ()
    # Without the EndpointSlice of the API server, MetalLB 0.13 reads Endpoints, which the lab does not write.
    slice_file = directory / "slice.json"
    kind = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4"}
    slice_file.write_text(json.dumps(kind | {"metadata": {"name": "kubernetes", "namespace": "default"}}))
    return source(version) / "config/crd/bases/metallb.io_addresspools.yaml", slice_file


@pytest.mark.long
@pytest.mark.timeout(3600)  # the first run builds MetalLB
@pytest.mark.parametrize("version", [*metallb.OLD_VERSIONS, metallb.VERSION])
async def test_connections_are_reset_twice_at_most_and_survive_the_way_back(
    version: str, kube_programs: KubePrograms, progress: Callable[[str], None], tmp_path: Path
) -> None:
    """A VIP moves away and back while its node's speaker is replaced, and each move can reset connections.

    On the way back to MetalLB, none is reset: Crier's BPF programs are still on the nodes, and forward
    packets to the previous owner.
    """
    theirs, manifests = metallb.programs(progress, version), list_manifests(version, tmp_path)
    settings = ClusterSettings(3, SERVICES, programs=theirs, kube=kube_programs, manifests=manifests)
    async with open_stage(settings) as stage:
        addresses, owners = stage.cluster.kubelet.addresses(), await stage.owners()
        await change_controller(stage, our_programs(), addresses)
        assert max((await roll_out(stage, our_programs())).values()) <= 2
        assert await roll_out(stage, theirs) == {}
        await stage.owners_become(owners)
        assert stage.cluster.kubelet.addresses() == addresses
