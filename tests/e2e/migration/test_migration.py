"""Moves a cluster from MetalLB to Crier and back, node by node, as docs/migrating.md describes.

Meanwhile a client sends probes.  MetalLB's programs are the real ones, built from its Go module.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import cycle

import pytest

from lab.cluster import ClusterSettings, Programs, our_programs
from lab.kube import KubePrograms
from lab.node.kubelet import Kubelet
from lab.services import CATALOGUE
from tests.e2e.migration.stage import Stage, open_stage
from tests.e2e.migration.steps import change_controller, label

pytestmark = pytest.mark.system

SERVICES = (CATALOGUE["web"], CATALOGUE["voice"], CATALOGUE["web6"])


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
    await stage.start_speaker(node)
    await label(stage, node, None)
    await stage.owners_become(owners)


WAYS = (replace, replace_aside)


async def others_have_all(stage: Stage, node: str, owners: dict[str, str]) -> None:
    """Wait until the other nodes serve the VIPs of this node."""
    check_others(node, owners, await stage.owners(frozenset(stage.cluster.lan.nodes) - {node}))


def check_others(node: str, before: dict[str, str], after: dict[str, str]) -> None:
    """Check that only VIPs of this node have moved."""
    untouched = {address: owner for address, owner in before.items() if owner != node}
    assert {address: after[address] for address in untouched} == untouched


async def test_there_and_back_again(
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
                        f"{record.asks.outage * 1000:.0f} ms, two for {record.asks.shared * 1000:.0f} ms, "
                        f"{record.probes.lost} of {record.probes.sent} probes lost"
                    )
                    assert record.probes.recovered
                    assert kubelet.addresses() == addresses
            await change_controller(stage, programs, addresses)
            assert await stage.owners() == owners
