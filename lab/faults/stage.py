"""Gives the steps of a fault (see `fault.py`) access to the running lab cluster.

Through a `Stage`, a step changes API objects, runs commands on hosts, restarts a speaker, or tests a Service
as a client.  API objects are named `kind/name`, with a kind from `KINDS`.
"""

from __future__ import annotations

import http.client
import json
import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

import trio

from crier.ops.remedies import Remedy
from lab.cluster import Cluster
from lab.errors import LabError
from lab.host import netns
from lab.host.process import LabProcess
from lab.lan import Host
from lab.node.kubelet import SECRET_FILE, SYSTEM, speaker_pod
from lab.rest import Object
from lab.router import NODES_ASN, Neighbour, Router
from lab.services import BFD, NAMESPACE

REPLY_TIMEOUT: Final = 0.8
"""Seconds in which a client must get its reply."""
REQUESTS: Final = 6
"""Number of new connections with which a client tests a Service."""
READY_TIMEOUT: Final = 60.0
REMEDY_TIMEOUT: Final = 60.0
_NODE: Final = re.compile(r"\bnode-\d+\b")


class Kind(NamedTuple):
    """A kind of API object that steps change."""

    api_version: str
    kind: str
    plural: str
    namespace: str = ""

    @property
    def path(self) -> str:
        root = "api" if "/" not in self.api_version else "apis"
        inside = f"/namespaces/{self.namespace}" if self.namespace else ""
        return f"/{root}/{self.api_version}{inside}/{self.plural}"


KINDS: Final = {
    "pool": Kind("metallb.io/v1beta1", "IPAddressPool", "ipaddresspools", SYSTEM),
    "l2advertisement": Kind("metallb.io/v1beta1", "L2Advertisement", "l2advertisements", SYSTEM),
    "bgpadvertisement": Kind("metallb.io/v1beta1", "BGPAdvertisement", "bgpadvertisements", SYSTEM),
    "bgppeer": Kind("metallb.io/v1beta2", "BGPPeer", "bgppeers", SYSTEM),
    "misplaced": Kind("metallb.io/v1beta1", "L2Advertisement", "l2advertisements", NAMESPACE),
    "speaker": Kind("v1", "Pod", "pods", SYSTEM),
    "pod": Kind("v1", "Pod", "pods", NAMESPACE),
    "service": Kind("v1", "Service", "services", NAMESPACE),
    "endpoints": Kind("discovery.k8s.io/v1", "EndpointSlice", "endpointslices", NAMESPACE),
    "networkpolicy": Kind("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", NAMESPACE),
    "node": Kind("v1", "Node", "nodes"),
}
"""The kinds by the names that steps use."""


class Stage:
    """A lab cluster with a client on its LAN, and the state that the steps of one fault share."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.lan = cluster.lan
        self.api = cluster.kubelet.api
        self.before: dict[str, Object] = {}
        """The objects that steps have changed, as they were before.  The keys are `kind/name`."""
        self.extra_hosts: dict[str, Host] = {}
        """The hosts that faults have connected to the LAN."""
        self.victim = ""
        """The node on which an earlier step has injected the fault."""
        self.remedy = Remedy("")
        """The remedy that `crier` has named; empty if it has named none."""

    @property
    def router(self) -> Router:
        assert self.cluster.router is not None
        return self.cluster.router

    @property
    def neighbours(self) -> list[Neighbour]:
        """The nodes, as the router must know them."""
        hosts = self.lan.nodes.values()
        return [Neighbour(address=str(host.ipv4), asn=NODES_ASN, bfd=BFD) for host in hosts]

    async def wait(self, condition: Callable[[], bool], timeout: float = READY_TIMEOUT) -> bool:
        """Wait until a condition is true.  Return False after `timeout` seconds."""
        with trio.move_on_after(timeout):
            while not condition():  # noqa: ASYNC110 - it is about other processes
                await trio.sleep(0.5)
            return True
        return False

    # -- the Kubernetes API

    def path(self, item: str) -> str:
        """Return the path of `kind/name`."""
        kind, _, name = item.partition("/")
        return f"{KINDS[kind].path}/{name}"

    def create(self, kind: str, item: Object) -> None:
        form = KINDS[kind]
        self.api.create(form.path, {"apiVersion": form.api_version, "kind": form.kind, **item})

    def object(self, item: str) -> Object:
        return self.api.get(self.path(item)) or {}

    def remember(self, item: str) -> None:
        """Keep an object as it is before its first change."""
        if item not in self.before:
            self.before[item] = self.object(item)

    def addresses(self, service: str) -> list[str]:
        status = self.object(f"service/{service}").get("status", {})
        ingress = (status.get("loadBalancer") or {}).get("ingress") or []
        return [entry["ip"] for entry in ingress if entry.get("ip")]

    def process(self, name: str) -> LabProcess:
        return self.cluster.processes.all[name]

    # -- hosts

    def run(self, host: str, command: str) -> str:
        """Run a command line as root on a host of the LAN, or on the `switch`."""
        space = self.lan.switch if host == "switch" else self.lan.host(host).netns
        return netns.run("nsenter", f"--net={netns.path(space)}", "sh", "-ec", command)

    def run_remedy(self, edit: str) -> None:
        """Run the command in the remedy that `crier` has named, as a user does.

        If the remedy says "on node-N", the command runs on those nodes, otherwise on the user's machine.
        `edit` is what the user changes if the command opens an editor, as an expression of sed(1).

        Raises LabError if there is no command, or if it fails.
        """
        words, command, _ = self.remedy
        if not command:
            raise LabError(f"the remedy has no command: {self.remedy}")
        if nodes := _NODE.findall(words.rpartition("; ")[2].rpartition("on ")[2]):
            for node in nodes:
                self.run(node, command)
            return
        environment = {
            **os.environ,
            "HOME": str(self.cluster.run.directory),  # for the files that kubectl keeps there
            "KUBECONFIG": str(self.cluster.kubeconfig),
            "PATH": f"{Path(sys.executable).parent}:{os.environ.get('PATH', '')}",
            "KUBE_EDITOR": shlex.join(["sed", "-i", "-E", edit]),
        }
        done = subprocess.run(  # noqa: S602 - the command of our own program, which needs a shell
            command,
            shell=True,
            check=False,
            env=environment,
            capture_output=True,
            text=True,
            timeout=REMEDY_TIMEOUT,
        )
        if done.returncode:
            raise LabError(f"{command}: {done.stderr.strip() or done.stdout.strip()}")

    async def owner(self, service: str) -> str:
        """Return the node that has the Service's first address."""
        address = self.addresses(service)[0]
        for node in self.lan.nodes:
            document = await self.cluster.status(node) or {}
            for vip in document.get("vips", ()):
                if vip["address"] == address and vip["owner"]:
                    return str(vip["owner"])
        raise LabError(f"no speaker knows the owner of {address}")

    async def replace_speaker(
        self, node: str, *, secret: bytes | None = None, environment: Mapping[str, str] | None = None
    ) -> None:
        """Delete a speaker's pod, and start the new one that the DaemonSet creates.

        Args:
            node: the speaker's node.
            secret: the gossip key that the new pod gets.  If None, that of the Secret.
            environment: further environment variables of the new pod.
        """
        kubelet = self.cluster.kubelet
        self.api.delete(self.path(f"speaker/{speaker_pod(node)}"))
        if self.cluster.speaker(node).running:
            await self.cluster.stop_speaker(node)
        kubelet.run_pod(speaker_pod(node), "speaker", self.lan.nodes[node])
        self.set_ready(node, ready=False)
        kubelet.mount_secret(node)
        if secret is not None:
            (kubelet.secret_directory(node) / SECRET_FILE).write_bytes(secret)
        self.cluster.start_speaker(node, environment or {})
        if await self.wait(lambda: self.is_ready(node)):
            self.set_ready(node, ready=True)

    def set_ready(self, node: str, *, ready: bool, restarts: int = 0) -> None:
        """Report the state of a speaker's container, as its kubelet does."""
        container = {"name": "speaker", "image": "crier", "imageID": "", "ready": ready}
        status = {
            "conditions": [{"type": "Ready", "status": str(ready)}],
            "containerStatuses": [{**container, "restartCount": restarts}],
        }
        self.api.merge(self.path(f"speaker/{speaker_pod(node)}") + "/status", {"status": status})

    def is_ready(self, node: str) -> bool:
        """Return the result of the kubelet's readiness probe for a speaker."""

        def send_requests() -> bool:
            connection = http.client.HTTPConnection("127.0.0.1", 17472, timeout=5)
            try:
                connection.request("GET", "/readyz")
                return connection.getresponse().status == 200
            except OSError, http.client.HTTPException:
                return False
            finally:
                connection.close()

        return netns.inside(self.lan.nodes[node].netns, send_requests)

    # -- the client

    def serves(self, service: str, namespace: str = "", protocol: str = "") -> bool:
        """Return whether a client gets a reply on each of `REQUESTS` new connections to a Service.

        The client on the LAN first flushes its neighbor cache, as a new client would not know the MAC
        addresses. `namespace` selects another client by its network namespace.  Without a `protocol`, TCP is
        preferred.  With one, the client also tries each further port of that protocol once.
        """
        addresses = self.addresses(service)
        ports = self.object(f"service/{service}").get("spec", {}).get("ports") or []
        ports = [port for port in ports if protocol in ("", port.get("protocol", "TCP"))]
        tcp = next((port["port"] for port in ports if port.get("protocol", "TCP") == "TCP"), 0)

        def send_requests() -> bool:
            probe, port = (_get, tcp) if tcp else (_echo, ports[0]["port"])
            further = [each["port"] for each in ports[1:] if protocol]
            return all(probe(address, each) for each in [port] * REQUESTS + further for address in addresses)

        if not addresses or not ports:
            return False
        self.run("client", "ip neigh flush dev eth0")
        return netns.inside(namespace or self.lan.client.netns, send_requests)


def _get(address: str, port: int) -> bool:
    connection = http.client.HTTPConnection(address, port, timeout=REPLY_TIMEOUT)
    try:
        connection.request("GET", "/")
        return bool(json.loads(connection.getresponse().read()))
    except OSError, http.client.HTTPException, ValueError:
        return False
    finally:
        connection.close()


def _echo(address: str, port: int) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.settimeout(REPLY_TIMEOUT)
        try:
            sock.connect((address, port))
            sock.send(b"hello")
            return bool(sock.recv(1500))
        except OSError:
            return False
