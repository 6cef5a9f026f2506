"""Tests that a running controller warns of wrong values in the annotations of other kinds than Services."""

from __future__ import annotations

import pytest

from crier.kube import resources
from crier.kube.model.errors import LIKELY_MISTAKE
from tests.allocator.clusters import SYSTEM, open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock

PEER = {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.254"}


@pytest.mark.parametrize(
    ("resource", "spec", "annotation"),
    [
        (resources.NODES, {}, "crier.dev/drain"),
        (resources.BGP_PEERS, PEER, "crier.dev/gossip-failover"),
        (resources.IP_ADDRESS_POOLS, {"addresses": ["192.0.2.0/28"]}, "crier.dev/alert-unannounced"),
    ],
)
@on_virtual_clock
async def test_an_edit_with_a_wrong_value_gets_an_event(resource, spec, annotation) -> None:
    namespace = SYSTEM if resource.namespaced else None
    async with open_cluster() as cluster, open_controller(cluster):
        await cluster.api.create(resource, {"metadata": {"name": "a"}, "spec": spec}, namespace=namespace)
        await cluster.rest()
        patch = {"metadata": {"annotations": {annotation: "yes"}}}
        await cluster.api.patch(resource, "a", patch, namespace=namespace)
        await cluster.rest()
        ((name, message, _),) = cluster.events_with(LIKELY_MISTAKE)
        assert name == "a"
        assert message.startswith(f"metadata.annotations[{annotation}]: this value has no effect: ")
