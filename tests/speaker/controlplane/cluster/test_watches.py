"""Tests what the watches of the control plane keep, and how they cope with a role that may only list.

A `Mirror` is a watch's copy of the objects, and `view` a snapshot of all of them.
"""

from __future__ import annotations

from collections.abc import Mapping

import trio

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import Forbidden
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pod import Pod
from crier.kube.transport import Stream, Transport
from crier.kube.watch import Mirror, watch
from crier.kube.watch_events import Change
from speaker.controlplane.cluster.watches import Watches
from tests.speaker.controlplane.builders import node
from tests.speaker.controlplane.lab import NODES, SPACE, open_cluster, settings
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until


def test_the_subnets_of_a_node_count_while_it_exists() -> None:
    watches = Watches(settings())
    watches.nodes.apply(Change("a", node("a")))
    watches.node_leases.apply(Change("speaker-a", NodeFacts(node="a", node_subnets="10.20.30.0/24=eth0")))
    assert [str(subnet.network) for subnet in watches.view(None).subnets["a"]] == ["10.20.30.0/24"]
    watches.nodes.apply(Change("a", None))
    assert watches.view(None).subnets == {}


class ListOnly(Transport):
    """Refuses to watch, as MetalLB's role for speakers does for Pods."""

    def stream(self, path: str, *, query: Mapping[str, str], timeout: float) -> Stream:
        raise Forbidden(403, "Forbidden", "pods is forbidden: cannot watch resource")


@on_virtual_clock
async def test_a_speaker_that_may_only_list_pods_finds_new_ones() -> None:
    async with open_cluster() as cluster, trio.open_nursery() as nursery:
        api = Api(ListOnly(cluster.server.access))
        pods = Mirror(Pod.decode)
        await nursery.start(watch, api, resources.PODS, pods, lambda: None)
        assert len(pods.objects) == len(NODES)  # `open_cluster` has created a speaker's Pod on each node
        await cluster.make(
            resources.PODS, "late", SPACE, spec={"containers": [{"name": "speaker", "image": "x"}]}
        )
        await until(lambda: len(pods.objects) == len(NODES) + 1)
        nursery.cancel_scope.cancel()
        api.close()
