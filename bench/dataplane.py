"""Measures the data plane's event loop under load.

    python bench/dataplane.py [--services 10000] [--relists 3]

Needs root.  It runs the real data plane and its control plane in a network namespace, with the embedded API
server.  Every few milliseconds it measures the delay of the event loop: while the first desired state is
applied, while a new control plane lists all objects, after changes of one node, and while half of the VIPs
are handed over and taken back.
"""

from __future__ import annotations

import argparse
import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio
import trio.testing

sys.path.insert(0, str(Path(__file__).parents[1]))

from crier.kube.model.node import EXCLUDE_LABEL
from crier.ops import logs
from lab.api.process import start_api_process
from lab.errors import LabError
from lab.rest import Rest
from speaker.dataplane import main as dataplane
from speaker.dataplane import realtime
from speaker.dataplane.dataplane import DataPlane
from speaker.settings import parse

CLONE_NEWNET: Final = 0x40000000
NODE: Final = "node-1"
CONTROLPLANE: Final = (sys.executable, "-m", "speaker.controlplane", "--log-level=none")
ADDRESS: Final = "10.77.0.1"
SPACE: Final = "metallb-system"
SAMPLE: Final = 0.005
PATIENCE: Final = 300.0
WRITERS: Final = 4
NODES: Final = "/api/v1/nodes"


def enter_namespace() -> None:
    """Move this process into a new network namespace with `lo` and `eth0`."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "unshare")
    for command in (
        "link set lo up",
        "link add eth0 type veth peer name peer0",
        f"address add {ADDRESS}/24 dev eth0",
        "link set eth0 up",
        "link set peer0 up",
    ):
        subprocess.run(["ip", *command.split()], check=True)


def node_manifest(name: str) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}


def fill(api: Rest, count: int, advertisement: str = "L2Advertisement") -> None:
    """Create a pool, its advertisement of this kind, and `count` Services with an address and an endpoint."""
    space = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": SPACE}}
    api.create("/api/v1/namespaces", space)
    base = f"/apis/metallb.io/v1beta1/namespaces/{SPACE}"
    metallb = {"apiVersion": "metallb.io/v1beta1"}
    for kind, spec in (("IPAddressPool", {"addresses": ["10.64.0.0/16"]}), (advertisement, {})):
        body = {**metallb, "kind": kind, "metadata": {"name": "p"}, "spec": spec}
        api.create(f"{base}/{kind.lower()}s", body)
    for node in (NODE, "node-2"):
        api.create(NODES, node_manifest(node))

    def one(number: int) -> None:
        name = f"s{number}"
        service: dict[str, Any] = {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80}], "allocateLoadBalancerNodePorts": False},
        }
        services = "/api/v1/namespaces/default/services"
        made = api.create(services, service)
        ingress = [{"ip": f"10.64.{number >> 8}.{number & 255}"}]
        status = {**made, "status": {"loadBalancer": {"ingress": ingress}}}
        api.request("PUT", f"{services}/{name}/status", status)
        endpoints: dict[str, Any] = {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": f"{name}-1", "labels": {"kubernetes.io/service-name": name}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.1.0.1"], "nodeName": NODE, "conditions": {"ready": True}}],
        }
        api.create("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", endpoints)

    with ThreadPoolExecutor(WRITERS) as writers:
        list(writers.map(one, range(count)))


class Bench:
    def __init__(self, dataplane: DataPlane, services: int, api: Rest) -> None:
        self._api = api
        self._dataplane = dataplane
        self._services = services
        self._late: list[float] = []
        self.sampling = trio.CancelScope()

    async def sample(self) -> None:
        with self.sampling:
            while True:
                due = trio.current_time() + SAMPLE
                await trio.sleep_until(due)
                self._late.append(trio.current_time() - due)

    def say(self, what: str, took: float) -> None:
        ordered, self._late = sorted(self._late), []
        at = [ordered[min(len(ordered) * part // 1000, len(ordered) - 1)] * 1e3 for part in (500, 990, 999)]
        print(
            f"{what:<52} {took:6.1f} s, {len(ordered):5} samples, late p50 {at[0]:.2f}, p99 {at[1]:.2f}, "
            f"p99.9 {at[2]:.2f}, worst {ordered[-1] * 1e3:.2f} ms; load {os.getloadavg()[0]:.1f}",
            flush=True,
        )

    async def until(self, true: Callable[[], bool]) -> None:
        with trio.fail_after(PATIENCE):
            while not true():  # noqa: ASYNC110 - the data plane has no event for what a bench wants to see
                await trio.sleep(0.05)

    async def timed(self, what: str, act: Callable[[], Awaitable[None]]) -> None:
        self._late.clear()
        began = time.monotonic()
        await act()
        self.say(what, time.monotonic() - began)

    def owned(self) -> int:
        announcer = self._dataplane.announcer
        return sum(announcer.owns(address) for address in announcer.addresses())

    async def play(self, relists: int) -> None:
        await self.timed("control plane starts, first desired state applied", self._first)
        for _ in range(relists):
            await self.timed("control plane killed, lists everything again", self._relist)
        excluded = {"metadata": {"labels": {EXCLUDE_LABEL: ""}}}
        included = {"metadata": {"labels": {EXCLUDE_LABEL: None}}}
        for what, change in (("excluded", excluded), ("included", included)):
            for node in ("node-2", NODE):
                await self._change(f"{node} is {what}", partial(self._api.merge, f"{NODES}/{node}", change))
        await self._change("node-3 is added", partial(self._api.create, NODES, node_manifest("node-3")))
        await self._change("node-3 is deleted", partial(self._api.delete, f"{NODES}/node-3"))
        await self.timed("another node comes and takes its share", self._lose)
        await self.timed("that node fails, its share is taken over", self._gain)
        await self.timed("all gratuitous announcements are sent", self._quiet)
        self.sampling.cancel()

    async def _first(self) -> None:
        await self.until(lambda: self.owned() == self._services)

    async def _relist(self) -> None:
        generation = self._dataplane.reports.generation
        os.kill(_child(), signal.SIGKILL)
        await self.until(lambda: self._dataplane.reports.generation > generation)

    async def _change(self, what: str, change: Callable[[], object]) -> None:
        generation = self._dataplane.reports.generation

        async def apply() -> None:
            await trio.to_thread.run_sync(change)
            await self.until(lambda: self._dataplane.reports.generation > generation)

        await self.timed(what, apply)

    def _members(self, *names: str) -> None:
        """Let these nodes be members.  They do not exist, so they count as speakers that never confirm."""
        dataplane = self._dataplane
        dataplane._perform(dataplane.announcer.update_members(set(names), trio.current_time(), speakers={}))

    async def _lose(self) -> None:
        self._members("node-2")
        await self.until(lambda: self._dataplane.announcer.next_deadline() == float("inf"))
        print(f"{self._services - self.owned()} of {self._services} handed over")

    async def _gain(self) -> None:
        self._members()
        await self.until(lambda: self.owned() == self._services)

    async def _quiet(self) -> None:
        await self.until(lambda: self._dataplane.l2.layer2.next_deadline() == float("inf"))


def _children() -> Iterator[int]:
    for entry in Path("/proc/self/task").iterdir():
        yield from map(int, (entry / "children").read_text(encoding="ascii").split())


def _child() -> int:
    for pid in _children():
        if b"speaker.controlplane" in Path(f"/proc/{pid}/cmdline").read_bytes():
            return pid
    raise LabError("there is no control plane")


async def run(services: int, relists: int, api: Rest) -> None:
    made: list[DataPlane] = []

    class Seen(DataPlane):
        def __init__(self, *given: Any, **more: Any) -> None:
            super().__init__(*given, **more)
            made.append(self)

    setattr(dataplane, "DataPlane", Seen)  # noqa: B010
    environ = {
        "METALLB_NODE_NAME": NODE,
        "METALLB_POD_NAME": "speaker-1",
        "METALLB_NAMESPACE": SPACE,
        "METALLB_ML_BIND_ADDR": ADDRESS,
        "METALLB_ML_LABELS": "app=metallb",
        "CRIER_EXCLUDE_L2_FILE": "/nonexistent",
        "CRIER_ML_CONFIG_FILE": "/nonexistent",
    }
    os.environ.update(environ)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(dataplane.serve, parse([], environ), CONTROLPLANE, None)
        await trio.testing.wait_all_tasks_blocked()
        bench = Bench(made[0], services, api)
        nursery.start_soon(bench.sample)
        await bench.play(relists)
        nursery.cancel_scope.cancel()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--services", type=int, default=10_000)
    parser.add_argument("--relists", type=int, default=3)
    options = parser.parse_args()
    enter_namespace()
    logs.configure("none", blocking=False)
    with start_api_process("--metallb-crds") as server:
        os.environ["KUBECONFIG"] = str(server.kubeconfig)
        began = time.monotonic()
        api = Rest.from_kubeconfig(server.kubeconfig)
        fill(api, options.services)
        print(f"{options.services} Services written in {time.monotonic() - began:.0f} s", flush=True)
        realtime.use_realtime_priority()
        trio.run(run, options.services, options.relists, api)


if __name__ == "__main__":
    main()
