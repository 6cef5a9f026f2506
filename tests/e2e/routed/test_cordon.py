"""Tests that routers send no new connections to a cordoned node.

`stage` has three speakers and two real routers.  `hops` waits until a router's kernel has exactly these next
hops.  `serving` sends a number of requests through a router, and returns the nodes that answered.
"""

from __future__ import annotations

import pytest

from crier_cli.main import main
from tests.e2e.routed.stage import Stage

pytestmark = [pytest.mark.system, pytest.mark.netns]

WEB = "198.51.100.1"


def cordon(stage: Stage, *nodes: str) -> None:
    """Cordon these nodes, and uncordon all others."""
    for node in stage.lan.nodes:
        stage.rest.merge(f"/api/v1/nodes/{node}", {"spec": {"unschedulable": node in nodes}})


def test_routers_avoid_a_cordoned_node_unless_all_are_cordoned(stage: Stage) -> None:
    """FRR is an eBGP peer, and BIRD an iBGP peer."""

    def wait_for_next_hops(*nodes: str) -> None:
        for router in stage.routers:
            stage.hops(router, WEB, stage.at(*nodes))

    stage.peers()  # a BGPPeer for each router
    stage.make("BGPAdvertisement", "ad")
    stage.service("web", WEB, local=True)  # the policy Local, with a pod on each node
    wait_for_next_hops(*stage.lan.nodes)
    try:
        cordon(stage, "node-1")
        wait_for_next_hops("node-2", "node-3")
        assert "node-1" not in stage.serving(WEB, 12)
        # Both commands check the node's routes, and must succeed although routers already avoid these.
        for verb in ("drain", "undrain"):
            assert main([verb, "node-1", "--kubeconfig", str(stage.outside)]) == 0
        cordon(stage, *stage.lan.nodes)
        wait_for_next_hops(*stage.lan.nodes)
        cordon(stage, "node-2")
        wait_for_next_hops("node-1", "node-3")
    finally:
        cordon(stage)
    wait_for_next_hops(*stage.lan.nodes)
