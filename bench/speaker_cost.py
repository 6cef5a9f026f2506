"""Measures processor time at rest and memory of Crier's and MetalLB's speakers, with one and with many VIPs.

    python bench/speaker_cost.py [--services 1000] [--systems crier,crier-20ms,metallb,keepalived-10ms]
                                 [--nodes 2] [--seconds 20]

Needs root.  Starts nodes in the lab and measures each speaker after `REST_BEFORE` seconds without a write to
the API: with one VIP, and then with more.  A time in a system's name is Crier's `--failover-time`, or
keepalived's `advert_int`.  keepalived has one VIP.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from crier.ops.settings.duration import parse_duration
from lab.cluster import Cluster, ClusterSettings
from lab.comparison import keepalived, metallb
from lab.errors import LabError
from lab.host import run_directory
from lab.host.process import descendants
from lab.host.run_directory import Run
from lab.kube import programs as kube_programs
from lab.node.kubelet import SYSTEM, slice_manifest
from lab.rest import Rest
from lab.services import CATALOGUE, NAMESPACE, LabService, ServicePort
from lab.services import pool_manifests as lab_pools

REST_BEFORE: Final = 10.0
"""Seconds without a write to the API before the measurement.  Until then, speakers repeat announcements."""
WRITTEN: Final = ("/api/v1/services", "/apis/metallb.io/v1beta1/servicel2statuses")
"""The objects whose writes count.  The controller renews its Lease all the time."""
PATIENCE: Final = 600.0
TICKS: Final = os.sysconf("SC_CLK_TCK")


def many(count: int) -> list[LabService]:
    return [
        LabService(f"many-{n}", ("IPv4",), (ServicePort("probe", "UDP", 8000, 9080),), "Cluster", "")
        for n in range(count)
    ]


def fill(api: Rest, cluster: Cluster, count: int, *, prefer_same_node: bool = True) -> None:
    """Create a pool, its advertisement, and Services with an endpoint on each node."""
    base = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"
    pool, announcement = lab_pools(SYSTEM)
    pool |= {"metadata": {"name": "many", "namespace": SYSTEM}, "spec": {"addresses": ["10.64.0.0/18"]}}
    announcement |= {
        "metadata": {"name": "many", "namespace": SYSTEM},
        "spec": {"ipAddressPools": ["many"]},
    }
    api.create(f"{base}/ipaddresspools", pool)
    api.create(f"{base}/l2advertisements", announcement)
    for service in many(count):
        manifest = service.manifest(prefer_same_node=prefer_same_node)
        manifest["metadata"]["annotations"] = {"metallb.io/address-pool": "many"}
        api.create(
            f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices",
            slice_manifest(service, "IPv4", cluster.lan.nodes.values(), prefer_same_node=prefer_same_node),
        )
        api.create(f"/api/v1/namespaces/{NAMESPACE}/services", manifest)


def assigned(api: Rest) -> int:
    listed: list[dict[str, Any]] = (api.get(f"/api/v1/namespaces/{NAMESPACE}/services") or {})["items"]
    return sum(1 for item in listed if item.get("status", {}).get("loadBalancer", {}).get("ingress"))


def spent(pid: int) -> float:
    """Return the seconds of processor time that a process has used."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS


def memory(pid: int) -> tuple[float, float, float]:
    """Return PSS, RSS and the highest RSS so far of a process, in MB."""
    text = Path(f"/proc/{pid}/smaps_rollup").read_text(encoding="ascii")
    sizes = {line.split()[0]: int(line.split()[1]) for line in text.splitlines()[1:]}
    peak = Path(f"/proc/{pid}/status").read_text(encoding="utf-8").partition("VmHWM:")[2].split()[0]
    return sizes["Pss:"] / 1024, sizes["Rss:"] / 1024, int(peak) / 1024


def read_versions(api: Rest) -> set[str]:
    return {
        item["metadata"]["resourceVersion"] for path in WRITTEN for item in api.request("GET", path)["items"]
    }


async def rest(api: Rest, label: str) -> None:
    """Wait until no program has written a Service or its status for `REST_BEFORE` seconds."""
    began = still_since = time.monotonic()
    versions: set[str] = set()
    while (now := time.monotonic()) - still_since < REST_BEFORE:
        if now - began > PATIENCE:
            raise LabError(f"{label}: something is still being written after {PATIENCE:g} s")
        newest = await trio.to_thread.run_sync(read_versions, api)
        if newest != versions:
            versions, still_since = newest, now
        await trio.sleep(2.0)
    print(f"{label}: the last write was {still_since - began:.0f} s later; load {os.getloadavg()[0]:.1f}")


async def measure_cluster(cluster: Cluster, label: str, seconds: float) -> None:
    pids = {"controller": cluster.processes.all["controller"].pid}
    for node in cluster.lan.nodes:
        pid = pids[f"{node} speaker"] = cluster.speaker(node).pid
        pids |= {f"{node} control plane": child for child in descendants(pid)[:1]}
    await measure(pids, label, seconds)


async def measure(pids: Mapping[str, int], label: str, seconds: float) -> None:
    began, before = time.monotonic(), {name: spent(p) for name, p in pids.items()}
    await trio.sleep(seconds)
    took = time.monotonic() - began
    for name, each in pids.items():
        share = (spent(each) - before[name]) / took
        pss, rss, peak = memory(each)
        sizes = f"PSS {pss:6.1f} MB, RSS {rss:6.1f} MB, at most {peak:6.1f} MB"
        print(f"{label}: {name:22} {share:7.2%} of a core, {sizes}", flush=True)


async def play(cluster: Cluster, name: str, services: int, seconds: float) -> None:
    await cluster.start(lambda text: print(f"{name}: {text}", file=sys.stderr))
    await cluster.addresses()
    api = Rest.from_kubeconfig(cluster.kubeconfig)
    await rest(api, f"{name}, 1 VIP")
    await measure_cluster(cluster, f"{name}, 1 VIP", seconds)
    if not services:
        return
    began = time.monotonic()
    await trio.to_thread.run_sync(fill, api, cluster, services)
    while await trio.to_thread.run_sync(assigned, api) < services + 1:
        if time.monotonic() - began > PATIENCE:
            raise LabError(f"not every Service had an address within {PATIENCE:g} s")
        await trio.sleep(0.5)
    print(f"{name}: {services} Services made and given addresses in {time.monotonic() - began:.0f} s")
    await rest(api, f"{name}, {services + 1} VIPs")
    await measure_cluster(cluster, f"{name}, {services + 1} VIPs", seconds)


async def play_keepalived(run: Run, nodes: int, advert_int: float, seconds: float) -> None:
    system = keepalived.Keepalived(run, nodes, advert_int)
    await system.start(lambda text: print(f"keepalived: {text}", file=sys.stderr))
    await trio.sleep(REST_BEFORE)
    for name in system.lan.nodes:
        (vrrp,) = descendants(system.processes.all[f"speaker-{name}"].pid)
        await measure({name: vrrp}, "keepalived, 1 VIP", seconds)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--systems", default="crier,metallb")
    parser.add_argument("--nodes", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=20.0)
    options = parser.parse_args()
    for name in options.systems.split(","):
        program, _, time_setting = name.partition("-")
        programs = metallb.programs(lambda text: print(text, file=sys.stderr)) if name == "metallb" else None
        try:
            with run_directory.create() as run:
                if program == "keepalived":
                    advert_int = float(parse_duration(time_setting or "1s"))
                    trio.run(play_keepalived, run, options.nodes, advert_int, options.seconds)
                    continue
                kube = kube_programs(print) if programs is not None else None
                settings = ClusterSettings(
                    options.nodes,
                    (CATALOGUE["web"],),
                    programs=programs,
                    kube=kube,
                    failover_time=time_setting or None,
                )
                trio.run(play, Cluster(run, settings), name, options.services, options.seconds)
        except LabError as problem:
            print(f"{name}: {problem}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
