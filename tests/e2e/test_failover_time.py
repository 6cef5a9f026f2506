"""Tests that `--failover-time` sets the timeouts after which the speakers take each other for dead.

The timeouts are read from `/status`.  A short time applies only to a node that owns a VIP, and only while all
speakers have connection persistence, which `CRIER_REMOVE_BPF` ends.  Otherwise the default, 100 ms, applies.
Of two speakers' different settings, the longer one applies between them.  A short time causes more false
failovers, which only persistence makes harmless.
"""

import pytest

from lab.cluster import Cluster, ClusterSettings
from lab.host import run_directory
from lab.services import CATALOGUE
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import eventually

pytestmark = pytest.mark.long


async def read_timeouts(cluster):
    """Return the owner, and the timeouts by (watcher, watched), less what recent late replies have added."""
    owners, timeouts = [], {}
    for name in cluster.lan.nodes:
        status = await cluster.status(name)
        assert status
        owners += [name for vip in status["vips"] if vip["answering"]]
        dataplane = status["dataplane"]
        for other, seconds in dataplane["failure_timeouts"].items():
            timeouts[name, other] = seconds - dataplane["times_for_pauses"].get(other, 0.0)
    assert len(owners) == 1
    assert len(timeouts) == 6  # each of three nodes watches the two others
    return owners[0], timeouts


async def test_a_short_time_applies_to_the_owner_while_all_keep_connections_and_a_long_one_always():
    cluster = Cluster(run_directory.create(), ClusterSettings(3, (CATALOGUE["web"],), failover_time="10ms"))
    try:
        await cluster.start(lambda _: None)
        async for attempt in eventually():
            with attempt:
                owner, timeouts = await read_timeouts(cluster)
                assert {watched for (_, watched), seconds in timeouts.items() if seconds < 0.05} == {owner}

        calm = min(set(cluster.lan.nodes) - {owner})  # the node that gets the long time
        await cluster.stop_speaker(calm)
        cluster.start_speaker(calm, {"CRIER_REMOVE_BPF": "true", "CRIER_FAILOVER_TIME": "2s"})
        async for attempt in eventually():
            with attempt:
                _, timeouts = await read_timeouts(cluster)
                assert min(timeouts.values()) > 0.05
                calm_pairs = {pair for pair in timeouts if calm in pair}
                assert {pair for pair, seconds in timeouts.items() if seconds > 1.9} == calm_pairs, timeouts
    finally:
        remove_cluster(cluster)
