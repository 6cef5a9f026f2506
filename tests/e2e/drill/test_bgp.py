"""Tests `crier drill` for a BGP pool, behind FRR with ECMP and BFD."""

import pytest
import trio

from tests.e2e.drill.site import open_site

pytestmark = [pytest.mark.system, pytest.mark.root]


def test_the_power_off_is_the_whole_drill():
    with open_site(router="frr") as site:
        site.finish(refused := site.start(site.lan), 2)
        assert "add --power-off" in refused.tail()

        drill = site.start(site.lan, "--power-off", "--node=node-2")
        site.wait_for(drill, "Cut the power or the cable of node-2")
        assert "BGP routes of default/web" in drill.log.read_text()
        site.cluster.power_off("node-2")
        site.wait_for(drill, "Bring node-2 back")
        trio.run(site.cluster.power_on, "node-2")
        failover, comeback = site.finish(drill, 0)["steps"]
    assert failover["probes_lost"]
    assert failover["entry_nodes"] == ["node-1", "node-3"]
    assert "node-2" in comeback["entry_nodes"]
