"""Tests that real routers without BFD drop a dead node, because the others announce a lower MED.

`stage` has speakers on node-1 to node-3, and the routers FRR (eBGP) and BIRD (iBGP).  `hops` waits until a
router's kernel has exactly these next hops: `stage.addresses` (all nodes) or `stage.at(...)`.  `known` lists
all paths that a router has received.  `set_gossip_failover` annotates a BGPPeer: the speakers then lower the
MED of their routes when gossip finds a node dead, so that the dead node's route is no longer a best path.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.migration import releases
from tests.e2e.routed.stage import Stage
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.netns]

WEB, WEB6 = "198.51.100.1", "fd00:c71e:8::1"
NODE = "node-1"
PEERS = ("frr", "bird")


def wait_for_meds(stage: Stage, *, are_sent: bool) -> None:
    def read() -> set[bool]:
        return {bool(stage.session(node, peer).get("med")) for node in stage.lan.nodes for peer in PEERS}

    wait_until(read, lambda found: found == {are_sent})


def wait_for_hops(stage: Stage, wanted: frozenset[str]) -> None:
    for router in stage.routers:
        stage.hops(router, WEB, wanted)
        wait_until(router.fib, lambda fib: len(fib.get(WEB6, ())) == len(wanted))


def announce_with_gossip_failover(stage: Stage) -> None:
    """Announce a Service without BFD, and with a hold time that is longer than any wait of the tests."""
    for router in stage.routers:
        router.configure(stage.neighbours(bfd=None))
    stage.peers(dualStackAddressFamily=True, holdTime="180s")  # creates the BGPPeers `PEERS`
    stage.make("BGPAdvertisement", "ad")
    stage.service("web", WEB, WEB6, local=True)  # the policy Local, and a pod on each node
    for peer in PEERS:
        stage.set_gossip_failover(peer)
    wait_for_meds(stage, are_sent=True)
    wait_for_hops(stage, stage.addresses)


def test_routers_drop_a_dead_node_while_its_sessions_are_up(stage: Stage) -> None:
    announce_with_gossip_failover(stage)

    stage.power_off(NODE)
    try:
        wait_for_hops(stage, stage.addresses - stage.at(NODE))
        for router in stage.routers:
            assert {route.next_hop for route in router.known(f"{WEB}/32")} == stage.addresses
        assert NODE not in stage.serving(WEB, 10)  # the nodes that answer 10 requests
    finally:
        for router in stage.routers:
            stage.forget(router, NODE, bfd=None)  # ends the old session, which would block a new one
        stage.power_on(NODE)
    wait_for_meds(stage, are_sent=True)
    wait_for_hops(stage, stage.addresses)

    for peer in PEERS:
        stage.set_gossip_failover(peer, None)
    wait_for_meds(stage, are_sent=False)
    wait_for_hops(stage, stage.addresses)


def test_all_nodes_share_the_traffic_after_a_rollback_and_an_upgrade(stage: Stage, tmp_path: Path) -> None:
    older_speaker = releases.programs(releases.RELEASES[-1], tmp_path).speaker
    announce_with_gossip_failover(stage)

    stage.stop_speaker(NODE)
    stage.start_speaker(NODE, older_speaker)
    try:
        wait_for_meds(stage, are_sent=True)
        wait_for_hops(stage, stage.addresses)
    finally:
        stage.stop_speaker(NODE)
        stage.start_speaker(NODE)
    wait_for_meds(stage, are_sent=True)
    wait_for_hops(stage, stage.addresses)
