"""Checks with a real kube-proxy that new connections avoid the pods of a dead node, without the API server.

Two nodes have one pod each of a dual-stack Service.  No kubelet ever marks the dead node's pod as unready.
"""

import socket
from dataclasses import replace

import pytest
import trio

from lab.cluster import API_PORT, Cluster, ClusterSettings
from lab.host import netns, run_directory
from lab.services import CATALOGUE
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import PATIENCE, eventually, until

pytestmark = pytest.mark.system


def ask_pod(vip, timeout):
    with socket.create_connection((vip, 80), timeout) as connection:
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return connection.makefile().read().rpartition('"node": "')[2].partition('"')[0]


async def list_serving_nodes(cluster, vips, timeout):
    def ask():
        return {ask_pod(vip, timeout) for vip in vips for _ in range(20)}

    return await trio.to_thread.run_sync(netns.inside, cluster.lan.client.netns, ask)


async def until_avoided(cluster, nodes):
    await until(
        lambda: cluster.status("node-1"), lambda found: found and found["avoided_pods"]["nodes"] == nodes
    )


def list_rules(cluster):
    return netns.run(
        "nsenter", f"--net={netns.path(cluster.lan.nodes['node-1'].netns)}", "nft", "list", "ruleset"
    )


@pytest.fixture
def cluster(kube_programs):
    services = (replace(CATALOGUE["dual"], any_pod=True),)
    made = Cluster(run_directory.create(), ClusterSettings(2, services, kube=kube_programs, kube_proxy=True))
    yield made
    remove_cluster(made)


async def test_the_living_pod_gets_all_new_connections_and_no_rule_outlasts_its_cause(cluster):
    await cluster.start(lambda _: None)
    vips = (await cluster.addresses())["dual"]

    async def until_served_by(*nodes):
        async for attempt in eventually(AssertionError, OSError):
            with attempt:
                assert await list_serving_nodes(cluster, vips, timeout=1) == {*nodes}

    await until_served_by("node-1", "node-2")
    own = cluster.lan.nodes["node-1"].netns
    netns.nft(
        own,
        f"table inet api {{ chain o {{ type filter hook output priority 0; tcp dport {API_PORT} drop; }}; }}",
    )
    cluster.lan.cut("node-2", silent=True)
    await until_avoided(cluster, ["node-2"])
    assert await list_serving_nodes(cluster, vips, PATIENCE) == {"node-1"}
    cluster.lan.heal("node-2")
    await until_avoided(cluster, [])
    assert "dead-nodes" not in list_rules(cluster)
    await until_served_by("node-1", "node-2")

    cluster.lan.cut("node-2", silent=True)
    await until_avoided(cluster, ["node-2"])
    assert "elements = { ipv4 expires" in list_rules(cluster)
    cluster.kill_speaker("node-1")
    await until(lambda: "ipv4 expires" not in list_rules(cluster))
