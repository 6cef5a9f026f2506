"""Serves a dual-stack Service on a node's own addresses with the real programs, also after a rollback.

A pool may list a node's own address.  No speaker announces it, and a Service loses it if it takes a port that
the node uses.  The lab has node-1 and node-2, and the Service `dual` with TCP port 80 and an address of the
lab's own pool in each family.  `stage.addresses` reads a Service's status, `stage.serves` tries it from the
client, and `stage.api.merge` sends a merge patch.  `cluster.status` is a speaker's `/status`.
"""

from __future__ import annotations

import signal
import socket
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from lab.cluster import Cluster, ClusterSettings
from lab.faults.stage import Stage
from lab.host import netns, run_directory
from lab.kube import KubePrograms
from lab.node.plugin.settings import PluginSettings
from lab.services import parse_services
from tests.e2e.lab import remove_cluster
from tests.e2e.migration import releases
from tests.tools.waiting import PATIENCE, until

pytestmark = pytest.mark.system

NODE_PORT = 8087
"""A port on which each node itself listens (no Kubernetes NodePort): that of the lab's backend process."""
FOREIGN_PORT = 9099
"""The port of a program on node-1 that is not the Service's own backend."""


def crier(stage: Stage, words: str) -> str:
    program, kubeconfig = (
        Path(sys.executable).with_name("crier"),
        stage.cluster.run.directory / "kubeconfig-nodes",
    )
    return stage.run(
        "control-plane", f"env KUBECONFIG={kubeconfig} COLUMNS=200 {program} {words} --timeout 30"
    )


async def check_served_by_node(stage: Stage, addresses: list[str]) -> None:
    """Check that the Service and the node's own port work, and that no speaker has one of the addresses."""
    await until(lambda: stage.addresses("dual") == addresses and stage.serves("dual"))
    for host in (stage.lan.client, stage.lan.nodes["node-2"]):
        for address in addresses:
            netns.inside(
                host.netns, lambda to=address: socket.create_connection((to, NODE_PORT), PATIENCE).close()
            )
    for name in stage.lan.nodes:
        status = await stage.cluster.status(name)
        assert status is not None
        assert not {vip["address"] for vip in status["vips"]} & {*addresses}


async def replace_controller(stage: Stage) -> None:
    """Restart the controller, and wait until it works: a new Service gets an address."""
    controller = stage.process("controller")
    controller.expected = True  # the lab must not report its end
    controller.send(signal.SIGTERM)
    await controller.wait(PATIENCE)
    await stage.cluster.start_controller()
    spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
    stage.create("service", {"metadata": {"name": "later"}, "spec": spec})
    await until(lambda: stage.addresses("later"))


async def test_a_service_on_the_addresses_of_a_node(tmp_path: Path) -> None:
    cluster = Cluster(run_directory.create(), ClusterSettings(2, parse_services("dual"), gossip_port=7000))
    sockets = ExitStack()
    try:
        await cluster.start(lambda _: None)
        stage, node = Stage(cluster), cluster.lan.nodes["node-1"]
        sockets.enter_context(netns.inside(node.netns, lambda: socket.create_server(("", FOREIGN_PORT))))
        addresses, service = [str(node.ipv4), str(node.ipv6)], stage.path("service/dual")
        spec = {"addresses": [f"{node.ipv4}/32", f"{node.ipv6}/128"], "autoAssign": False}
        stage.create("pool", {"metadata": {"name": "server"}, "spec": spec})
        stage.create("l2advertisement", {"metadata": {"name": "all"}, "spec": {}})
        stage.api.merge(service, {"metadata": {"annotations": {"metallb.io/address-pool": "server"}}})
        await check_served_by_node(stage, addresses)
        await cluster.ready()
        why = await trio.to_thread.run_sync(crier, stage, "why dual -o wide")
        assert "the own address of node-1, so there is no failover" in why
        assert "port 80 on node-1 answers other nodes over the LAN" in why

        pools = await trio.to_thread.run_sync(crier, stage, "pools")
        assert f"TCP/{NODE_PORT}, " in pools  # among the ports that no Service may have on this address

        ports = stage.object("service/dual")["spec"]["ports"]
        ssh = {"name": "ssh", "port": 22}  # allowed, because the lab's nodes run no SSH server
        # Gossip has the first port, and a program of the node the second.
        for taken in ({"protocol": "UDP", "port": 7000}, {"port": FOREIGN_PORT}):
            stage.api.merge(service, {"spec": {"ports": [*ports, {"name": "taken", **taken}]}})
            await until(lambda: not stage.addresses("dual"))
            stage.api.merge(service, {"spec": {"ports": [*ports, ssh]}})
            await check_served_by_node(stage, addresses)
        stage.api.merge(service, {"spec": {"ports": ports}})

        cluster.programs = releases.programs(releases.RELEASES[-1], tmp_path)
        await stage.replace_speaker("node-2")  # from now on, each restarted program is the old release
        await check_served_by_node(stage, addresses)
        await replace_controller(stage)
        await stage.replace_speaker("node-1")
        await check_served_by_node(stage, addresses)
    finally:
        sockets.close()
        remove_cluster(cluster)


async def test_a_plugin_that_would_cut_the_node_off_is_named(kube_programs: KubePrograms) -> None:
    """The API server is real, so the speaker has only the permissions of its role."""
    plugin = PluginSettings(drops_other_ports=True)  # like Cilium 1.19.4, drops a VIP's non-Service ports
    settings = ClusterSettings(2, parse_services("dual"), kube=kube_programs, plugin=plugin)
    cluster = Cluster(run_directory.create(), settings)
    try:
        await cluster.start(lambda _: None)
        stage, own = Stage(cluster), str(cluster.lan.nodes["node-1"].ipv4)
        spec = {"addresses": [f"{own}/32"], "autoAssign": False}
        stage.create("pool", {"metadata": {"name": "server"}, "spec": spec})
        metadata = {"name": "own", "annotations": {"metallb.io/address-pool": "server"}}
        stage.create(
            "service", {"metadata": metadata, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}}
        )
        await until(
            lambda: str(stage.api.get("/api/v1/namespaces/default/events")),
            lambda events: "Cilium 1.19.4 would drop all its other ports" in events,
        )
        assert not stage.addresses("own")  # refused, so the node's own port must still work
        netns.inside(
            stage.lan.client.netns, lambda: socket.create_connection((own, NODE_PORT), PATIENCE).close()
        )
    finally:
        remove_cluster(cluster)
