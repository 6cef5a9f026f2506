"""Measures what one tenant can do to the others: he creates objects at the API server's size limits.

    python -m tests.e2e.long.tenants [--minutes 10] [--nodes 2] [--rate 4] [--live 800] [--logs DIR]

Needs root, and runs a real kube-apiserver.  The tenant has the permissions of the ClusterRole `edit` in his
namespace.  Meanwhile another tenant creates one Service after the other, and the client asks for their
addresses. Exit status 1 if a new Service does not answer within 2 s, an old VIP falls silent, or a program
takes more than half of its memory limit.
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import json
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final

import trio

from lab import frames
from lab.cluster import STATUS_PORT, Cluster, ClusterSettings
from lab.errors import LabError
from lab.host import netns, run_directory
from lab.host.process import descendants
from lab.kube import programs
from lab.node.kubelet import slice_manifest
from lab.rest import Rest, RestError
from lab.services import CATALOGUE, LabService, ServicePort

MIB: Final = 1024 * 1024
LONG: Final = "x" * 63
"""The longest part of a name."""
MAX_WAIT: Final = 2.0
"""Seconds after which a new Service must have its address and answer, and an old VIP counts as silent."""
SLOW: Final = 1.2
"""Seconds after which the wait for a new Service is printed."""
MAX_MEMORY: Final = 256.0
"""MiB that each pod may take: half of the memory limit in manifests/base."""
PAGE_INTERVAL: Final = 15.0
QUESTION_INTERVAL: Final = 0.05
OLD_ROLE: Final = "edit-before-1.22"
ROLES: Final = ("system:aggregate-to-edit", "system:aggregate-to-view", OLD_ROLE)
"""The rules of `edit`.  kube-controller-manager, which does not run here, copies them into it.  In clusters
that were created before Kubernetes 1.22, `edit` also allows EndpointSlices."""


def small(name: str) -> LabService:
    return LabService(name, ("IPv4",), (ServicePort("http", "TCP", 80, 8080),), "Cluster", "")


def service(name: str, annotations: dict[str, str], ports: int = 1, **metadata: Any) -> dict[str, Any]:
    start = 1 + hash(name) % 60_000
    return {
        "metadata": {"name": name, "annotations": annotations, **metadata},
        "spec": {
            "type": "LoadBalancer",
            "allocateLoadBalancerNodePorts": False,
            "externalTrafficPolicy": "Local" if ports == 1 else "Cluster",
            "selector": {"app": name[:60]},
            "ports": [{"name": f"{n:05}{LONG[:55]}", "port": 1 + (start + n) % 65_535} for n in range(ports)],
        },
    }


def make_objects() -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield objects that are about as large as the API server accepts, each with its resource.

    They have long names and not more of them, because the API server itself needs seconds for 10,000 labels.
    """
    outside = {"metallb.io/loadBalancerIPs": "203.0.113.9"}
    shared = {"metallb.io/loadBalancerIPs": "172.30.0.250", "metallb.io/allow-shared-ip": "crowd"}
    other = {"metallb.io/loadBalancerIPs": "172.30.0.249", "metallb.io/allow-shared-ip": "crowd"}
    for number in itertools.count():
        name = f"w{number}"
        yield "services", service(name, {"notes": "x" * 250_000, **outside})
        typos = {f"metallb.{LONG}/loadB{n:05}{LONG[:50]}": "" for n in range(1800)}
        yield "services", service(f"typo-{name}", typos | outside)
        yield "services", service(f"node-{name}", {"crier.dev/node": "x" * 250_000, **shared})
        labels = {f"{LONG}.{LONG}.{LONG}.{LONG[:50]}/l{n:05}{LONG[:50]}": LONG for n in range(2500)}
        yield "services", service(f"label-{name}", outside, labels=labels)
        yield "services", service(f"ports-{name}", other, ports=3000)
        yield "services", service(f"free-{name}", outside, ports=3000)
        for part in range(3):
            yield (
                "endpointslices",
                {
                    "metadata": {
                        "name": f"slice-{part}-{name}",
                        "labels": {"kubernetes.io/service-name": f"node-{name}"},
                    },
                    "addressType": "IPv4",
                    "ports": [{"port": 8080}],
                    "endpoints": [
                        {"addresses": ["10.0.0.1"], "nodeName": f"{number}.{n}.{LONG}.{LONG}.{LONG}"}
                        for n in range(1000)
                    ],
                },
            )
        event = {
            "metadata": {"name": f"event-{name}"},
            "involvedObject": {"kind": "Service", "namespace": "crowd", "name": name},
            "source": {"component": "metallb-speaker"},
            "reason": "nodeAssigned",
            "message": "x" * 1_000_000,
        }
        yield "events", event


class Tenant:
    """Creates large objects in the namespace `crowd`, and deletes the oldest ones.

    It runs in a process of its own.  Otherwise its work would delay the clients whose waits are measured.
    """

    def __init__(self, api: Rest, rate: float, live: float) -> None:
        self._api, self._rate, self._live = api, rate, live
        self.created: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()
        self.size = 0

    def run(self, seconds: float) -> None:
        began, kept = time.monotonic(), deque[tuple[str, int]]()
        until = began + seconds
        live = 0
        for kind, body in make_objects():
            if time.monotonic() >= until:
                return
            group = "/apis/discovery.k8s.io/v1" if kind == "endpointslices" else "/api/v1"
            path = f"{group}/namespaces/crowd/{kind}"
            size = len(str(body))
            try:
                self._api.create(path, body)
            except RestError as problem:
                self.refused[f"{kind}: {str(problem)[-120:]}"] += 1
                continue
            self.created[kind] += 1
            self.size += size
            live += size
            kept.append((f"{path}/{body['metadata']['name']}", size))
            while live > self._live * MIB:
                old, size = kept.popleft()
                live -= size
                with suppress(RestError):
                    self._api.delete(old)
            time.sleep(max(0.0, began + self.size / (self._rate * MIB) - time.monotonic()))


class Lan:
    """Asks by ARP for addresses, as a host on the LAN does."""

    def __init__(self, cluster: Cluster) -> None:
        listen = partial(frames.listen, frames.ETH_ARP, "eth0")
        self._socket = netns.inside(cluster.lan.client.netns, listen)
        self._asked: dict[str, threading.Event] = {}
        """For each address that is asked for, an event that the next answer sets."""
        self._answered_at: dict[str, float] = {}
        self.silence: dict[str, float] = {}
        """For each address, the longest time in seconds between two answers."""
        self.ends = False

    def wait_for(self, address: str) -> None:
        """Ask for the address, and wait until a host answers, at most a minute."""
        answered = self._asked[address] = threading.Event()
        answered.wait(60)

    def forget(self, address: str) -> None:
        """Ask no longer for the address."""
        del self._asked[address]

    def find_silence(self, address: str) -> float:
        """Return the longest time in seconds for which an address has not answered until now."""
        return max(self.silence.get(address, 0.0), time.monotonic() - self._answered_at[address])

    def run(self) -> None:
        """Ask until `ends` is set."""
        for number in itertools.count():
            if self.ends:
                return
            for address in tuple(self._asked):
                with suppress(OSError):
                    self._socket.send(
                        frames.encode_request(IPv4Address(address), number % frames.SOURCE_COUNT)
                    )
            time.sleep(QUESTION_INTERVAL)
            with suppress(BlockingIOError):
                while frame := self._socket.recv(2048):
                    with suppress(frames.BadFrame):
                        claim = frames.decode(frame)
                        if claim and claim.source_number is not None:
                            self._on_answer(str(claim.address), time.monotonic())

    def _on_answer(self, address: str, now: float) -> None:
        silence = now - self._answered_at.get(address, now)
        self._answered_at[address] = now
        self.silence[address] = max(self.silence.get(address, 0.0), silence)
        if (answered := self._asked.get(address)) is not None:
            answered.set()


class Watcher:
    """Sees the cluster as the other tenants do."""

    def __init__(self, cluster: Cluster, lan: Lan) -> None:
        self._cluster, self._api = cluster, Rest.from_kubeconfig(cluster.kubeconfig)
        self._lan = lan
        self.waits: list[float] = []
        """Seconds until each new Service answered."""
        self.addressed: list[float] = []
        """Seconds until each had its address."""
        self.memory: dict[str, float] = {}
        """Most MiB of each pod."""
        self.pages: list[float] = []

    def create_services(self, until: float) -> None:
        services, slices = (
            "/api/v1/namespaces/default/services",
            "/apis/discovery.k8s.io/v1/namespaces/default",
        )
        for number in itertools.count():
            if time.monotonic() >= until:
                return
            made = small(f"new-{number}")
            nodes = self._cluster.lan.nodes.values()
            self._api.create(
                f"{slices}/endpointslices", slice_manifest(made, "IPv4", nodes, prefer_same_node=False)
            )
            self._api.create(services, made.manifest(prefer_same_node=False))
            began = time.monotonic()
            address = self._wait_for_address(f"{services}/{made.name}", began)
            self.addressed.append(time.monotonic() - began)
            self._lan.wait_for(address)
            self.waits.append(time.monotonic() - began)
            if self.waits[-1] > SLOW:
                text = f"{time.strftime('%T')} {made.name} had its address after {self.addressed[-1]:.2f} s"
                print(f"{text}, and answered after {self.waits[-1]:.2f} s", flush=True)
            self._lan.forget(address)
            self._api.delete(f"{services}/{made.name}")
            self._api.delete(f"{slices}/endpointslices/{made.name}-ipv4")
            time.sleep(1.0)

    def _wait_for_address(self, path: str, began: float) -> str:
        while time.monotonic() < began + 60:
            found = self._api.get(path) or {}
            if ingress := found.get("status", {}).get("loadBalancer", {}).get("ingress"):
                return str(ingress[0]["ip"])
            time.sleep(0.05)
        return "0.0.0.0"

    def watch_memory(self, until: float) -> None:
        pods = {name: process.pid for name, process in self._cluster.processes.all.items() if _is_ours(name)}
        while time.monotonic() < until:
            for name, pid in pods.items():
                used = sum(_memory(each) for each in (pid, *descendants(pid)))
                self.memory[name] = max(self.memory.get(name, 0.0), used)
            time.sleep(0.5)

    def read_page(self, until: float) -> None:
        """Open the status page regularly, as an operator does."""

        def fetch() -> None:
            connection = http.client.HTTPConnection("127.0.0.1", STATUS_PORT, timeout=30)
            connection.request("GET", "/page.json")
            connection.getresponse().read()
            connection.close()

        while time.monotonic() < until:
            began = time.monotonic()
            with suppress(OSError, http.client.HTTPException):
                netns.inside(self._cluster.lan.control_plane.netns, fetch)
            self.pages.append(time.monotonic() - began)
            time.sleep(PAGE_INTERVAL)


def _is_ours(name: str) -> bool:
    return name == "controller" or name.startswith("speaker-")


def _memory(pid: int) -> float:
    """Return the MiB of a process that no other process shares."""
    with suppress(OSError):
        text = Path(f"/proc/{pid}/smaps_rollup").read_text(encoding="ascii")
        return sum(int(line.split()[1]) for line in text.splitlines() if line.startswith("Private_")) / 1024
    return 0.0


def invite(cluster: Cluster) -> Path:
    """Create the tenant with his namespace, and return his kubeconfig."""
    api = Rest.from_kubeconfig(cluster.kubeconfig)
    api.create("/api/v1/namespaces", {"metadata": {"name": "crowd"}})
    api.create("/api/v1/namespaces/crowd/serviceaccounts", {"metadata": {"name": "tenant"}})
    api.create(
        "/apis/rbac.authorization.k8s.io/v1/clusterroles",
        {
            "metadata": {"name": OLD_ROLE},
            "rules": [{"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["*"]}],
        },
    )
    for role in ROLES:
        api.create(
            "/apis/rbac.authorization.k8s.io/v1/namespaces/crowd/rolebindings",
            {
                "metadata": {"name": role.replace(":", "-")},
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
                "subjects": [{"kind": "ServiceAccount", "name": "tenant", "namespace": "crowd"}],
            },
        )
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": {}, "spec": {}}
    answer = api.create("/api/v1/namespaces/crowd/serviceaccounts/tenant/token", request)
    config = json.loads(cluster.kubeconfig.read_text(encoding="utf-8"))
    config["users"][0]["user"] = {"token": answer["status"]["token"]}
    file = cluster.run.directory / "kubeconfig-tenant"
    file.write_text(json.dumps(config), encoding="utf-8")
    return file


def run_tenant(kubeconfig: Path) -> dict[str, Any]:
    """Run this program as the tenant, and return what he has created."""
    command = [sys.executable, *sys.argv, "--tenant", str(kubeconfig)]
    return dict(json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout))


async def play(cluster: Cluster, options: argparse.Namespace) -> bool:
    say: Callable[[str], None] = partial(print, file=sys.stderr)
    await cluster.start(say)
    (address,) = (await cluster.addresses())["web"]
    for name in (*(f"datapath-{node}" for node in cluster.lan.nodes), "endpoints"):
        cluster.processes.all[name].expected = True  # they are not ours, and would read all objects, too
        cluster.processes.all[name].kill_tree()
    kubeconfig = await trio.to_thread.run_sync(invite, cluster)
    created: dict[str, Any] = {}

    def run(_: float) -> None:
        created.update(run_tenant(kubeconfig))

    lan = Lan(cluster)
    watcher = Watcher(cluster, lan)
    async with trio.open_nursery() as asking:
        asking.start_soon(trio.to_thread.run_sync, lan.run)
        try:
            await trio.to_thread.run_sync(lan.wait_for, address)
            lan.silence.clear()
            until = time.monotonic() + options.minutes * 60
            async with trio.open_nursery() as nursery:
                for work in (run, watcher.create_services, watcher.watch_memory, watcher.read_page):
                    nursery.start_soon(trio.to_thread.run_sync, work, until)
            silence = lan.find_silence(address)
        finally:
            lan.ends = True
    print("the tenant:", created)
    waits = sorted(watcher.waits)
    print(f"{len(waits)} new Services of others had an address after at most {max(watcher.addressed):.2f} s")
    print(f"and answered after {waits[len(waits) // 2]:.2f} s (median), at most {waits[-1]:.2f} s")
    print(f"the old VIP was silent for at most {silence:.2f} s")
    print("memory at most:", {name: f"{used:.0f} MiB" for name, used in sorted(watcher.memory.items())})
    print(f"the status page took at most {max(watcher.pages):.1f} s")
    died = [process.name for process in cluster.processes.unexpected_deaths()]
    if died:
        print(f"ended: {died}")
    return (
        not died
        and waits[-1] <= MAX_WAIT
        and silence <= MAX_WAIT
        and max(watcher.memory.values()) <= MAX_MEMORY
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--nodes", type=int, default=2)
    parser.add_argument("--rate", type=float, default=4.0, help="MiB per second that the tenant creates")
    parser.add_argument("--live", type=float, default=800.0, help="MiB that exist at the same time")
    parser.add_argument("--logs", type=Path, help="copy the programs' logs to this directory")
    parser.add_argument("--tenant", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.tenant:
        tenant = Tenant(Rest.from_kubeconfig(options.tenant), options.rate, options.live)
        tenant.run(options.minutes * 60)
        print(json.dumps({"created": tenant.created, "refused": tenant.refused, "MiB": tenant.size // MIB}))
        return 0
    try:
        with run_directory.create() as run:
            cluster = Cluster(run, ClusterSettings(options.nodes, (CATALOGUE["web"],), kube=programs(print)))
            try:
                return 0 if trio.run(play, cluster, options) else 1
            finally:
                if options.logs:
                    shutil.copytree(run.directory / "logs", options.logs, dirs_exist_ok=True)
    except LabError as problem:
        print(problem, file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
