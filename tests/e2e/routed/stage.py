"""Runs three speakers, two routers with FRR (eBGP) and BIRD (iBGP), and a client behind the routers.

The speakers and the routers are real.  The API server is simulated, and the tests do the controller's work.
All tests of a module share the processes.  Each test begins and ends with the same configuration.
"""

from __future__ import annotations

import base64
import http.client
import json
import os
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from crier.inspect.pod_client import VIEWER
from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from lab.cluster import API_PORT, _read_line, fetch_page
from lab.host import netns, run_directory
from lab.host.process import LabProcess, Processes, entry_point
from lab.kubeconfig import write_kubeconfig
from lab.lan import Lan
from lab.node.host_files import HostFiles
from lab.node.kubelet import node_manifest, pod_manifest, speaker_pod
from lab.rest import Rest
from lab.router import KINDS, NODES_ASN, NUMBER, Bird, Frr, Neighbour, Router
from lab.services import BFD
from tests.tools.waiting import PATIENCE, wait_until

SPACE = "metallb-system"
METALLB = f"/apis/metallb.io/v1beta1/namespaces/{SPACE}"
PEERS = f"/apis/metallb.io/v1beta2/namespaces/{SPACE}/bgppeers"
NODES_AS, FRR_AS = NODES_ASN, KINDS["frr"].asn
POOL4, POOL6 = "198.51.100.0/24", "fd00:c71e:8::/64"
PORT, BACKEND = 80, 8080
UDP_PORT, UDP_BACKEND = 8000, 9080


class AllProcesses(Processes):
    """Keeps all processes, also if a new process has the name of an old one."""

    def __init__(self, run: run_directory.Run) -> None:
        super().__init__(run)
        self.ever: list[LabProcess] = []

    def start(self, *words: Any, **how: Any) -> LabProcess:
        self.ever.append(super().start(*words, **how))
        return self.ever[-1]


class Stage:
    def __init__(
        self, run: run_directory.Run, processes: AllProcesses, nodes: int = 3, flags: Sequence[str] = ()
    ) -> None:
        """Start the lab.  `flags`: further ones for the speakers."""
        self.run = run
        self._flags = flags
        self.lan = Lan(run, nodes)
        self.processes = processes
        self.lan.up()
        self.rest = self._start_api()
        homes = run.directory / "routers"
        self.frr = Frr(self.lan, self.processes, homes, "frr", NUMBER, FRR_AS)
        self.bird = Bird(self.lan, self.processes, homes, "bird", NUMBER + 1, NODES_AS)
        for router in self.routers:
            router.start(self.neighbours())
        self._furnish()
        for node in self.lan.nodes:
            self.start_node(node)
        self._client_routes(self.frr)

    @property
    def routers(self) -> tuple[Router, Router]:
        return self.frr, self.bird

    @property
    def addresses(self) -> frozenset[str]:
        """The addresses of all nodes.  They are the next hops of a Service that all nodes announce."""
        return frozenset(str(host.ipv4) for host in self.lan.nodes.values())

    def at(self, *nodes: str) -> frozenset[str]:
        return frozenset(str(self.lan.nodes[node].ipv4) for node in nodes)

    def neighbours(self, **more: Any) -> list[Neighbour]:
        return [
            Neighbour(address=str(host.ipv4), asn=NODES_AS, **{"bfd": BFD, **more})
            for host in self.lan.nodes.values()
        ]

    def _start_api(self) -> Rest:
        host = self.lan.control_plane
        readable, writable = os.pipe()
        try:
            self.processes.start(
                "api",
                [
                    sys.executable, "-m", "lab.api", "--listen", "127.0.0.1:0",
                    "--listen-netns", f"{netns.path(host.netns)}={host.ipv4}:{API_PORT}",
                    "--pod-netns", host.netns, "--metallb-crds", "--ready-fd", str(writable),
                ],
                pass_fds=(writable,),
            )  # fmt: skip
        finally:
            os.close(writable)
        try:
            line = _read_line(readable, PATIENCE)
        finally:
            os.close(readable)
        local = next(text for text in json.loads(line)["listening"] if "127.0.0.1" in text)
        self.server = f"http://{host.ipv4}:{API_PORT}"
        self.kubeconfig = self.run.directory / "kubeconfig"
        write_kubeconfig(self.kubeconfig, self.server)
        local = local if local.startswith("http") else f"http://{local}"
        self.outside = self.run.directory / "kubeconfig-outside"
        """A kubeconfig for processes outside of the lab's network namespaces."""
        write_kubeconfig(self.outside, local)
        return Rest(local)

    def _furnish(self) -> None:
        for name in (SPACE, "default"):
            if self.rest.get(f"/api/v1/namespaces/{name}") is None:
                namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
                self.rest.create("/api/v1/namespaces", namespace)
        for node, host in self.lan.nodes.items():
            manifest = node_manifest(host)
            self.rest.create("/api/v1/nodes", manifest)
            status = {"status": manifest["status"]}
            self.rest.merge(f"/api/v1/nodes/{node}/status", status)
            pod = pod_manifest(SPACE, speaker_pod(node), "speaker", node)
            self.rest.create(f"/api/v1/namespaces/{SPACE}/pods", pod)
            self.rest.merge(
                f"/api/v1/namespaces/{SPACE}/pods/{speaker_pod(node)}/status",
                {"status": {"phase": "Running", "podIP": str(host.ipv4)}},
            )
        account = {
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": {"name": VIEWER, "namespace": SPACE},
        }
        self.rest.create(f"/api/v1/namespaces/{SPACE}/serviceaccounts", account)
        self.make("IPAddressPool", "pool", addresses=[POOL4, POOL6])

    def _host_files(self, node: str) -> HostFiles:
        return HostFiles(self.run.directory / "hosts" / node)

    def start_node(self, node: str, *, with_kube_proxy: bool = True) -> None:
        """Start the programs of a node that has booted."""
        host, files = self.lan.nodes[node], self._host_files(node)
        files.remove()
        files.create()
        python = [sys.executable, "-m"]
        backend = [*python, "lab.node.backend", "--node", node, "--address", str(host.ipv4)]
        backend += ["--address", str(host.ipv6), "--tcp", f"{BACKEND}=default/web"]
        backend += ["--udp", f"{UDP_BACKEND}=default/web"]
        self.processes.start(f"backend-{node}", backend, namespace=host.netns)
        if with_kube_proxy:
            self.start_kube_proxy(node)
        self.start_speaker(node)

    def start_kube_proxy(self, node: str) -> None:
        command = [sys.executable, "-m", "lab.node.datapath", "--node", node, "--server", self.server]
        self.processes.start(f"datapath-{node}", command, namespace=self.lan.nodes[node].netns)

    def start_speaker(self, node: str, program: Sequence[str] = ()) -> LabProcess:
        """Start a node's speaker.  `program`: the command of another release."""
        host = self.lan.nodes[node]
        environment = {
            "KUBECONFIG": str(self.kubeconfig),
            "METALLB_NODE_NAME": node,
            "METALLB_POD_NAME": speaker_pod(node),
            "METALLB_NAMESPACE": SPACE,
            "METALLB_ML_BIND_ADDR": str(host.ipv4),
            "METALLB_ML_LABELS": "app=metallb,component=speaker",
            "CRIER_STATE_DIR": str(self._host_files(node).state),
        }
        command = [*(program or [entry_point("crier-speaker")]), "--log-level=debug", *self._flags]
        return self.processes.start(f"speaker-{node}", command, namespace=host.netns, environment=environment)

    def stop_speaker(self, node: str) -> None:
        speaker = self.processes.all[f"speaker-{node}"]
        speaker.expected = True
        speaker.send(signal.SIGTERM)
        speaker.popen.wait(PATIENCE)

    def _client_routes(self, router: Router) -> None:
        netns.ip(
            self.lan.client.netns,
            f"route replace {POOL4} via {router.host.ipv4}",
            f"route replace {POOL6} via {router.host.ipv6}",
        )

    def make(self, kind: str, name: str, *, labels: Mapping[str, str] | None = None, **spec: Any) -> None:
        version = "v1beta2" if kind == "BGPPeer" else "v1beta1"
        thing = {
            "apiVersion": f"metallb.io/{version}",
            "kind": kind,
            "metadata": {"name": name, "namespace": SPACE, "labels": dict(labels or {})},
            "spec": spec,
        }
        self.create(thing)

    def create(self, resource: Mapping[str, Any]) -> None:
        self.rest.create(_collection(resource["kind"]), dict(resource))

    def change(self, kind: str, name: str, **spec: Any) -> None:
        self.rest.merge(f"{_collection(kind)}/{name}", {"spec": spec})

    def set_gossip_failover(self, peer: str, value: str | None = "true") -> None:
        self.rest.merge(f"{PEERS}/{peer}", {"metadata": {"annotations": {GOSSIP_FAILOVER_ANNOTATION: value}}})

    def power_off(self, node: str) -> None:
        for name, process in self.processes.all.items():
            process.expected = process.expected or name.endswith(node)
        self.lan.power_off(node)

    def forget(self, router: Router, node: str, **more: Any) -> None:
        """End a router's session with a dead node.  It would refuse the next one until its next KEEPALIVE."""
        neighbours = self.neighbours(**more)
        router.configure([each for each in neighbours if each.address not in self.at(node)])
        router.configure(neighbours)

    def power_on(self, node: str) -> None:
        self.lan.power_on(node)
        self.start_node(node)

    def delete(self, kind: str, *names: str) -> None:
        for name in names:
            self.rest.delete(f"{_collection(kind)}/{name}")

    def secret(self, name: str, password: str, kind: str = "kubernetes.io/basic-auth") -> None:
        path = f"/api/v1/namespaces/{SPACE}/secrets"
        self.rest.delete(f"{path}/{name}")
        self.rest.create(
            path,
            {
                "apiVersion": "v1",
                "kind": "Secret",
                "metadata": {"name": name, "namespace": SPACE},
                "type": kind,
                "data": {"password": base64.b64encode(password.encode()).decode()},
            },
        )

    def service(
        self,
        name: str,
        *ips: str,
        nodes: Sequence[str] | None = None,
        local: bool = False,
        labels: Mapping[str, str] | None = None,
        port: int = PORT,
    ) -> None:
        """Create a Service with addresses, and an endpoint on each of the nodes."""
        self.endpoints(name, nodes)
        self.rest.create(
            "/api/v1/namespaces/default/services",
            {
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": {"name": name, "namespace": "default", "labels": dict(labels or {})},
                "spec": {
                    "type": "LoadBalancer",
                    "externalTrafficPolicy": "Local" if local else "Cluster",
                    "ports": [
                        {"name": "http", "port": port, "targetPort": BACKEND, "protocol": "TCP"},
                        {
                            "name": "probe",
                            "port": UDP_PORT + port - PORT,
                            "targetPort": UDP_BACKEND,
                            "protocol": "UDP",
                        },
                    ],
                },
            },
        )
        self.assign(name, *ips)

    def assign(self, name: str, *ips: str) -> None:
        status = {"status": {"loadBalancer": {"ingress": [{"ip": ip} for ip in ips]}}}
        self.rest.merge(f"/api/v1/namespaces/default/services/{name}/status", status)

    def endpoints(self, name: str, nodes: Sequence[str] | None = None) -> None:
        slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
        for version in ("4", "6"):
            self.rest.delete(f"{slices}/{name}-{version}")
            self.rest.create(
                slices,
                {
                    "apiVersion": "discovery.k8s.io/v1",
                    "kind": "EndpointSlice",
                    "metadata": {
                        "name": f"{name}-{version}",
                        "namespace": "default",
                        "labels": {"kubernetes.io/service-name": name},
                    },
                    "addressType": f"IPv{version}",
                    "endpoints": [
                        {
                            "addresses": [str(getattr(self.lan.nodes[node], f"ipv{version}"))],
                            "nodeName": node,
                            "conditions": {"ready": True},
                        }
                        for node in (self.lan.nodes if nodes is None else nodes)
                    ],
                    "ports": [
                        {"name": "http", "port": BACKEND, "protocol": "TCP"},
                        {"name": "probe", "port": UDP_BACKEND, "protocol": "UDP"},
                    ],
                },
            )

    def label(self, node: str, **labels: str | None) -> None:
        found = {key.replace("__", "/").replace("_", "-"): value for key, value in labels.items()}
        self.rest.merge(f"/api/v1/nodes/{node}", {"metadata": {"labels": found}})

    def peers(self, **more: Any) -> None:
        """Create the BGPPeers `frr` and `bird`."""
        self.make("BGPPeer", "frr", **self.towards(self.frr, **more))
        self.make("BGPPeer", "bird", **self.towards(self.bird, **more))

    def towards(self, router: Router, **more: Any) -> dict[str, Any]:
        return {
            "myASN": NODES_AS,
            "peerASN": router.asn,
            "peerAddress": router.address,
            "connectTime": "1s",
            **more,
        }

    def listed(self, kind: str) -> list[dict[str, Any]]:
        return list(self.rest.request("GET", _collection(kind))["items"])

    def state(self, node: str) -> dict[str, Any]:
        """Return the status of the speaker's ConfigurationState."""
        found = self.rest.get(f"{METALLB}/configurationstates/speaker-{node}")
        return dict((found or {}).get("status", {}))

    def clear(self) -> None:
        """Delete all Services and all configuration except the pool, and reset the routers."""
        for kind in ("BGPPeer", "BGPAdvertisement", "BFDProfile", "Community", "L2Advertisement"):
            self.delete(kind, *(each["metadata"]["name"] for each in self.listed(kind)))
        for path in (
            "/api/v1/namespaces/default/services",
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
            f"/api/v1/namespaces/{SPACE}/secrets",
        ):
            for each in self.rest.request("GET", path)["items"]:
                self.rest.delete(f"{path}/{each['metadata']['name']}")
        for router in self.routers:
            router.configure(self.neighbours())
            # Otherwise the next test could take these routes for its own, and go on too early.
            wait_until(router.fib, lambda found: not found)

    def document(self, node: str, path: str = "/status") -> dict[str, Any]:
        return dict(json.loads(self.fetch(node, path) or "{}"))

    def fetch(self, node: str, path: str) -> str:
        return fetch_page(self.lan.nodes[node].netns, path, timeout=5).decode()

    def session(self, node: str, peer: str) -> dict[str, Any]:
        """Return the state of a session from the speaker's `/status`, or {} if there is none."""
        return next((each for each in self.document(node).get("bgp", ()) if each["peer"] == peer), {})

    def metric(self, node: str, name: str, *labels: str) -> float | None:
        for line in self.fetch(node, "/metrics").splitlines():
            if line.startswith((f"{name}{{", f"{name} ")) and all(label in line for label in labels):
                return float(line.rsplit(" ", 1)[1])
        return None

    def events(self, kind: str, name: str, namespace: str = "default") -> list[tuple[str, str]]:
        found = self.rest.request("GET", f"/api/v1/namespaces/{namespace}/events")["items"]
        return [
            (each["reason"], each["message"])
            for each in found
            if (each["involvedObject"]["kind"], each["involvedObject"]["name"]) == (kind, name)
        ]

    def up(self, *routers: Router, nodes: Sequence[str] | None = None) -> None:
        """Wait until the sessions of these nodes with these routers are up."""
        wanted = self.addresses if nodes is None else self.at(*nodes)
        for router in routers or self.routers:
            wait_until(router.established, lambda found: found == wanted)

    def hops(self, router: Router, prefix: str, wanted: frozenset[str]) -> None:
        """Wait until a prefix has these next hops in the router's kernel."""
        wait_until(lambda: router.fib().get(prefix, frozenset()), lambda found: found == wanted)

    def served_by(self, address: str, times: int, port: int = PORT) -> list[str]:
        """Send `times` requests.  Return for each the node that answered it, or ""."""
        return [netns.inside(self.lan.client.netns, lambda: _request(address, port)) for _ in range(times)]

    def serving(self, address: str, times: int, port: int = PORT) -> set[str]:
        """Repeat `times` requests until all of them are answered.  Return the nodes that answered.

        A route may reach the routers before the node's data path has programmed the port.
        """
        return set(wait_until(lambda: self.served_by(address, times, port), lambda nodes: "" not in nodes))

    def controlplane(self, node: str) -> int:
        """Return the process id of a speaker's control plane."""
        return int(self.document(node)["controlplane"]["pid"])

    def kill_controlplane(self, node: str) -> None:
        os.kill(self.controlplane(node), signal.SIGKILL)


def _request(address: str, port: int) -> str:
    connection = http.client.HTTPConnection(address, port, timeout=2)
    try:
        connection.request("GET", "/")
        return str(json.loads(connection.getresponse().read())["node"])
    except OSError, http.client.HTTPException, ValueError:
        return ""
    finally:
        connection.close()


def _collection(kind: str) -> str:
    plural = {
        "Community": "communities",
        "ServiceBGPStatus": "servicebgpstatuses",
        "ServiceL2Status": "servicel2statuses",
    }
    return PEERS if kind == "BGPPeer" else f"{METALLB}/{plural.get(kind, kind.lower() + 's')}"


@contextmanager
def open_stage() -> Iterator[Stage]:
    run = run_directory.create()
    processes = AllProcesses(run)
    try:
        yield Stage(run, processes)
    except BaseException:
        keep_logs(run)
        raise
    finally:
        run.remove()
        for process in processes.ever:
            process.popen.wait(PATIENCE)


def keep_logs(run: run_directory.Run) -> None:
    """Print the ends of all logs."""
    for file in sorted((run.directory / "logs").glob("*.log")):
        print(f"==> {file.name}")
        print("\n".join(file.read_text(encoding="utf-8", errors="replace").splitlines()[-15:]))
