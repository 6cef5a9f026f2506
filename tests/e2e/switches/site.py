"""Runs three nodes with one dual-stack Service, and shows what speakers and client believe about its VIPs."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import trio

from lab.cluster import Cluster, ClusterSettings
from lab.faults.stage import Stage
from lab.host import netns, run_directory
from lab.host.process import entry_point
from lab.services import parse_services
from lab.switches.evpn import EvpnLan
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import PATIENCE, eventually, wait_until

SERVICE = "dual"
NODES = ("node-1", "node-2", "node-3")


class Site:
    """A running cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.lan, self._stage = cluster, cluster.lan, Stage(cluster)
        self.vips = trio.run(cluster.addresses)[SERVICE]

    def status(self, node: str) -> dict[str, Any]:
        return trio.run(self.cluster.status, node) or {}

    def list_served_nodes(self) -> list[str]:
        """Return, for each VIP and each speaker that responds for it, the node that its replies name."""
        reports = ((node, vip) for node in NODES for vip in self.status(node).get("vips", ()))
        return [vip.get("stand_in_for") or node for node, vip in reports if vip["answering"]]

    def settle(self) -> tuple[str, str]:
        """Wait until all speakers run and agree.  Return the owner of both VIPs, and another node."""
        for attempt in eventually():
            with attempt:
                owners = list(trio.run(partial(self.cluster.ready, has_persistence=None)).values())
                assert all(map(self._stage.is_ready, NODES))
                assert owners == owners[:1] * len(self.vips) != []
        return owners[0], next(node for node in NODES if node != owners[0])

    def move_to(self, node: str) -> None:
        self.cluster.kubelet.place(SERVICE, node)
        wait_until(self.list_served_nodes, lambda nodes: nodes == [node, node])

    @contextmanager
    def stopped_speaker(self, node: str) -> Iterator[None]:
        trio.run(self.cluster.stop_speaker, node)
        try:
            yield
        finally:
            self.cluster.start_speaker(node)

    @contextmanager
    def dead_node(self, node: str) -> Iterator[None]:
        self.cluster.power_off(node)
        try:
            yield
        finally:
            trio.run(self.cluster.power_on, node)

    def serves_new_client(self) -> bool:
        """Return whether the client gets replies from both VIPs, after it has flushed its neighbor cache."""
        self._check_client()
        return self._stage.serves(SERVICE)

    def list_cached_nodes(self, host: str = "client") -> list[str]:
        """Return the node that a host's neighbor cache has for each VIP."""
        entries = [self._stage.run(host, f"ip neigh show {vip}") for vip in self.vips]
        return [node for entry in entries for node in NODES if self.lan.host(node).mac in entry]

    def crier(self, *arguments: str) -> str:
        """Run `crier` on the client, and return its output as one line."""
        self._check_client()
        command = [*self.lan.enter("client").split(), entry_point("crier"), *arguments]
        kubeconfig = self.cluster.run.directory / "kubeconfig-nodes"
        environment = {"PATH": os.environ["PATH"], "KUBECONFIG": str(kubeconfig)}
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=PATIENCE, check=False
        )
        return " ".join((done.stdout + done.stderr).split())

    def _check_client(self) -> None:
        links = netns.run(*self.lan.enter("client").split(), "ip", "link")
        assert self.lan.client.mac in links, "the client is not inside the lab"


@contextmanager
def open_site(*, is_evpn: bool = False) -> Iterator[Site]:
    run = run_directory.create()
    # With this failover time, a busy machine moves no VIP.
    cluster = Cluster(run, ClusterSettings(len(NODES), parse_services(SERVICE), failover_time="500ms"))
    if is_evpn:
        cluster.lan = EvpnLan(run, len(NODES), cluster.processes)
    try:
        trio.run(cluster.start, lambda _: None)
        cluster.lan.limit_frames()
        site = Site(cluster)
        wait_until(site.serves_new_client)
        yield site
    finally:
        remove_cluster(cluster)
