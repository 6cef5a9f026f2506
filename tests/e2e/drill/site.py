"""Runs `crier drill` against a lab cluster, from the LAN or from behind a Linux router.

The lab has no kubelet that starts pods.  `Site` runs the command of each of the drill's pods on its node, and
writes their EndpointSlice.
"""

import json
import subprocess
import sys
from contextlib import contextmanager, suppress

import trio

from lab.cluster import Cluster, ClusterSettings
from lab.host import netns, run_directory
from lab.host.process import entry_point
from lab.kubeconfig import write_kubeconfig
from lab.node.datapath import SERVICE_LABEL, SERVICES
from lab.node.endpoints import PODS, SLICES
from lab.node.kubelet import pod_status
from lab.outside import network
from lab.rest import RestError
from lab.services import parse_services
from tests.e2e.lab import remove_cluster
from tests.tools.other_systems import python_on
from tests.tools.waiting import PATIENCE, eventually

OF_THE_DRILL = "?labelSelector=app.kubernetes.io/managed-by%3Dcrier-verify"
POD_PORT = 18080
"""Replaces the pods' port, because they share the node's addresses with the lab's own backend."""
WITHOUT_SCAPY = "sys.modules['scapy'] = None; from crier_cli.main import main; sys.exit(main(sys.argv[1:]))"
"""The command for an imitated system, on which scapy would call the real system's C library."""
WITHOUT_CAPABILITIES = ("setpriv", "--bounding-set=-all", "--inh-caps=-all")


@contextmanager
def open_site(**settings):
    cluster = Cluster(run_directory.create(), ClusterSettings(3, parse_services("web"), **settings))
    try:
        trio.run(cluster.start, lambda _: None)
        site = Site(cluster)
        trio.run(cluster.ready)
        yield site
    finally:
        remove_cluster(cluster)


class Site:
    def __init__(self, cluster):
        self.cluster, self.api = cluster, cluster.kubelet.api
        self.lan, self.outside = cluster.lan.client.netns, cluster.run.netns("outside")
        self.report = cluster.run.directory / "report"
        self._kubeconfig = cluster.run.directory / "kubeconfig-client"
        self._servers = {}
        self._runs = 0
        write_kubeconfig(self._kubeconfig, cluster.server)
        cluster.lan.limit_frames()
        self.router = cluster.lan.plug_in("gateway", 99)
        network.add_outside_host(self.outside, self.router)
        for host in (cluster.lan.control_plane, *cluster.lan.nodes.values()):
            network.set_gateway(host, self.router)

    def start(self, namespace, *flags, may_capture=False, system=""):
        """Start a drill in one of the lab's namespaces.  `system`: on an imitation of macOS or Windows."""
        program = [entry_point("crier")]
        if system:
            program = python_on(system, WITHOUT_SCAPY)
        self._runs += 1
        return self.cluster.processes.start(
            f"drill-{self._runs}",
            [
                *(() if may_capture else WITHOUT_CAPABILITIES),
                *(*program, "drill", "-o", "json", f"--report-dir={self.report}", *flags),
            ],
            namespace=namespace,
            environment={"KUBECONFIG": str(self._kubeconfig)},
            stdout=subprocess.PIPE,
        )

    def wait_for(self, drill, text):
        self._serve_until(drill, lambda: text in drill.log.read_text())
        assert text in drill.log.read_text(), drill.tail()

    def finish(self, drill, status):
        """Wait for the drill's end, check its exit status and its cleanup, and return its document."""
        self._serve_until(drill, lambda: False)
        output = drill.popen.communicate()[0]
        while self._servers:
            _, server = self._servers.popitem()
            server.expected = True
            server.popen.kill()
            server.popen.wait()
        services = self._list(SERVICES)
        for collection in (SERVICES, PODS, SLICES):  # the lab has no namespace controller
            group, _, plural = collection.rpartition("/")
            for meta in (each["metadata"] for each in self._list(collection)):
                self.api.delete(f"{group}/namespaces/{meta['namespace']}/{plural}/{meta['name']}")
        assert drill.popen.returncode == status, f"{drill.tail()}\n{output}"
        assert self._list("/api/v1/namespaces") == []
        assert not (output and services), "a VIP would move again when its pods end"
        return json.loads(output or "null")

    @contextmanager
    def ignoring_gratuitous_arp(self):
        """Let the router ignore gratuitous ARP, and keep its entries for long, as hardware routers do."""
        ignore, keep = "ipv4/conf/eth0/drop_gratuitous_arp", "ipv4/neigh/eth0/base_reachable_time_ms"
        netns.set_sysctls(self.router.netns, {ignore: 1, keep: 3_600_000})
        try:
            yield
        finally:
            netns.set_sysctls(self.router.netns, {ignore: 0, keep: 30_000})

    def _serve_until(self, drill, condition):
        drill.expected = True
        for attempt in eventually(patience=2 * PATIENCE):
            with attempt:
                with suppress(RestError):  # the slice exists, or the namespace is gone
                    self._run_pods()
                assert not drill.running or condition(), drill.tail()

    def _list(self, collection):
        return self.api.request("GET", collection + OF_THE_DRILL)["items"]

    def _run_pods(self):
        pods = self._list(PODS)
        for pod in pods:
            host, meta = self.cluster.lan.nodes[pod["spec"]["nodeName"]], pod["metadata"]
            server = self._servers.get(host.name)
            if self.cluster.lan.is_on(host.name) and not (server and server.running):
                _, *program, _, node = pod["spec"]["containers"][0]["command"]
                command = [sys.executable, "-I", "-S", *program, str(POD_PORT), node]
                self._servers[node] = self.cluster.processes.start(
                    f"pod-{node}", command, namespace=host.netns
                )
                path = f"/api/v1/namespaces/{meta['namespace']}/pods/{meta['name']}/status"
                self.api.merge(path, {"status": pod_status(host, "verify")})
        for service in self._list(SERVICES):
            if pods and service["spec"]["selector"].items() <= pods[0]["metadata"]["labels"].items():
                self._create_slice(service)

    def _create_slice(self, service):
        namespace, name = service["metadata"]["namespace"], service["metadata"]["name"]
        (family,) = service["spec"]["ipFamilies"]
        endpoints = [
            {
                "addresses": [pod["status"]["podIPs"][family == "IPv6"]["ip"]],
                "nodeName": pod["spec"]["nodeName"],
                "targetRef": {"kind": "Pod", "namespace": namespace, "name": pod["metadata"]["name"]},
                "conditions": {"ready": True, "serving": True, "terminating": False},
            }
            for pod in self._list(PODS)
        ]
        self.api.create(
            f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices",
            {
                "metadata": {"name": name, "labels": {**service["metadata"]["labels"], SERVICE_LABEL: name}},
                "addressType": family,
                "ports": [{"protocol": "TCP", "port": POD_PORT}],
                "endpoints": endpoints,
            },
        )
