"""Runs a lab cluster beside a home router, from which pools get their addresses."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

from lab.cluster import Cluster, ClusterSettings, Programs
from lab.faults.stage import Stage
from lab.host import netns, run_directory
from lab.host.process import LabProcess, entry_point
from lab.node.kubelet import slice_manifest
from lab.services import CATALOGUE
from tests.e2e.lab import remove_cluster
from tests.e2e.plain_cluster import ClusterWithoutPersistence
from tests.tools.waiting import PATIENCE, until

POOL = "home"
BACKENDS = {"IPv4": CATALOGUE["web"], "IPv6": CATALOGUE["web6"]}


class Home(Stage):
    """A cluster, a client and a router on a LAN without a way out."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.home_router = self.lan.plug_in("router", 1)
        self.directory = cluster.run.directory / "router"
        self.directory.mkdir()
        for host in (self.home_router, self.lan.client, *self.lan.nodes.values()):
            assert_isolated(host.netns)

    def start_on_router(self, name: str, *command: str, **environment: str) -> LabProcess:
        processes, namespace = self.cluster.processes, self.home_router.netns
        return processes.start(name, command, namespace=namespace, environment=environment)

    async def kill(self, name: str) -> None:
        process = self.process(name)
        if name == "controller":
            self.cluster.kill_controller()
        else:
            process.expected = True
            process.kill_tree()
        await process.wait(PATIENCE)

    def create_pool(self, *addresses: str, annotations: dict[str, str] | None = None) -> None:
        metadata = {"name": POOL, "annotations": annotations or {}}
        self.create("pool", {"metadata": metadata, "spec": {"addresses": addresses, "autoAssign": False}})
        self.create("l2advertisement", {"metadata": {"name": POOL}, "spec": {"ipAddressPools": [POOL]}})

    def create_service(self, name: str, family: str, **annotations: str) -> None:
        """Create a Service in the pool, with a pod on every node."""
        service = replace(BACKENDS[family], name=name)
        manifest = service.manifest(prefer_same_node=True)
        wanted = {"address-pool": POOL, **annotations}
        manifest["metadata"]["annotations"] = {f"metallb.io/{key}": value for key, value in wanted.items()}
        self.create("service", manifest)
        self.create(
            "endpoints", slice_manifest(service, family, self.lan.nodes.values(), prefer_same_node=True)
        )

    async def wait_for_address(self, service: str) -> str:
        return (await until(lambda: self.addresses(service)))[0]

    async def wait_until_served(self, service: str, address: str) -> None:
        """Wait until the Service has this address, and the client gets a response there."""
        await until(lambda: self.addresses(service), lambda found: found == [address])
        await until(lambda: self.fetch(address))

    def fetch(self, address: str) -> str:
        """Return the node that serves a new connection of the client; "" if none does."""

        def get() -> str:
            connection = http.client.HTTPConnection(address, 80, timeout=0.5)
            try:
                connection.request("GET", "/")
                return str(json.loads(connection.getresponse().read())["node"])
            except OSError, ValueError, http.client.HTTPException:
                return ""
            finally:
                connection.close()

        return netns.inside(self.lan.client.netns, get)

    def messages(self, service: str, reason: str) -> str:
        """Return the messages of a Service's Events with this reason."""
        events: list[dict[str, Any]] = self.api.request("GET", "/api/v1/namespaces/default/events")["items"]
        matching = (
            each for each in events if (each["involvedObject"]["name"], each["reason"]) == (service, reason)
        )
        return "\n".join(each["message"] for each in matching)

    def crier(self, *arguments: str) -> str:
        variables = {
            "KUBECONFIG": str(self.cluster.kubeconfig),
            "CRIER_NO_CLIENT_TEST": "1",
            "COLUMNS": "250",
        }
        command = [entry_point("crier"), *arguments, "--timeout=30"]
        return subprocess.run(
            command, env=os.environ | variables, capture_output=True, text=True, check=False
        ).stdout


def assert_isolated(namespace: str) -> None:
    """Assert that a host of the lab has no other link than that to the switch of the lab."""
    links = json.loads(netns.run("ip", "-n", namespace, "-json", "-details", "link", "show", "up"))
    assert {link.get("linkinfo", {}).get("info_kind") for link in links if link["ifname"] != "lo"} == {"veth"}
    assert netns.path(namespace).stat().st_ino != os.stat("/proc/self/ns/net").st_ino


@asynccontextmanager
async def open_home(nodes: int, programs: Programs | None = None) -> AsyncIterator[Home]:
    cluster = ClusterWithoutPersistence(
        run_directory.create(), ClusterSettings(nodes, tuple(BACKENDS.values()), programs=programs)
    )
    try:
        await cluster.start(lambda _: None)
        yield Home(cluster)
    except BaseException:
        for name, process in cluster.processes.all.items():
            print(f"--- {name}\n{process.tail(25)}")
        raise
    finally:
        remove_cluster(cluster)
