"""Runs controller and speakers from the image's file system, with the settings in the rendered manifests.

`open_stage` starts a cluster in network namespaces, with a client that probes the VIPs.  `stage.owners()`
waits until ARP or NDP replies name one node for each VIP, and returns these nodes by address.  "Keeping" is
the name of connection persistence in `/status`.  `ClusterSettings` takes the number of nodes and the
Services; `bpffs` gives the nodes a BPF file system.  `Workloads` starts the pods of the manifests from
`image` without a container runtime, and `RuncWorkloads` does so with runc and a seccomp profile.
"""

from __future__ import annotations

import re
import shutil
import signal
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path

import pytest
import trio

from lab.cluster import Cluster, ClusterSettings, fetch_page
from lab.host.process import LabProcess, descendants
from lab.kube import KubePrograms
from lab.node.pods import Workloads
from lab.services import CATALOGUE
from tests.e2e.image.prometheus import answers
from tests.e2e.image.runc import RuncWorkloads, download_profile, remove_cgroups
from tests.e2e.migration.stage import Stage, open_stage
from tests.manifests.metrics import ALERTS, CONTROLLER, SPEAKER, expressions, promtool
from tests.manifests.render import kustomize
from tests.tools.waiting import PATIENCE, eventually, until

pytestmark = pytest.mark.system

NET_ADMIN, NET_RAW, SYS_NICE = 1 << 12, 1 << 13, 1 << 23  # bits of a capability set
PERFMON, BPF = 1 << 38, 1 << 39
OF_SPEAKER = NET_ADMIN | NET_RAW | SYS_NICE | PERFMON | BPF


def status_of(pid: int) -> dict[str, str]:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return {line.partition(":")[0]: line.partition(":")[2].strip() for line in lines}


def confinement(process: LabProcess) -> dict[str, str]:
    root = next(
        line.split()
        for line in Path(f"/proc/{process.pid}/mountinfo").read_text().splitlines()
        if line.split()[4] == "/"
    )
    return {**status_of(process.pid), "root": root[5], "file system": root[root.index("-") + 1]}


def check_speaker(process: LabProcess) -> None:
    state = confinement(process)
    assert state["Uid"].split() == ["0"] * 4
    assert int(state["CapBnd"], 16) == OF_SPEAKER
    assert int(state["CapEff"], 16) & ~OF_SPEAKER == 0
    assert state["NoNewPrivs"] == "1"
    assert "ro" in state["root"].split(",")  # the mount options of /
    assert state["file system"] == "overlay"


def check_controller(process: LabProcess) -> None:
    state = confinement(process)
    assert state["Uid"].split() == state["Gid"].split() == ["65534"] * 4
    assert int(state["CapBnd"], 16) == int(state["CapEff"], 16) == 0
    assert state["NoNewPrivs"] == "1"
    assert "ro" in state["root"].split(",")


def page(namespace: str) -> str:
    return fetch_page(namespace, "/metrics", PATIENCE).decode()


def check_page(text: str, wanted: Mapping[str, tuple[str, tuple[str, ...]]]) -> None:
    """Check that a /metrics page is valid, and has MetalLB's metrics with their types and labels."""
    kinds = dict(re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE))
    labels = {
        name: tuple(re.findall(r'(\w+)="', inner or ""))
        for name, inner in re.findall(r"^(\w+)(?:\{(.*)\})? [0-9.e+-]+$", text, re.MULTILINE)
    }
    assert {name: (kinds.get(name), labels.get(name)) for name in wanted} == wanted
    # Status 3: promtool complains about names, which are MetalLB's.
    assert promtool("check", "metrics", stdin=text).returncode in (0, 3)


IDLE = (
    "metallb_bgp_",
    "crier_speaker_api_errors_total",
    "crier_speaker_client_failures_total",
    "crier_speaker_failover_seconds_count",
)
"""Metrics that have no data without BGP and without a fault."""
STARVED = ("crier_speaker_dataplane_loop_late_p99_seconds", "crier_speaker_gossip_health_score")
"""Metrics of alerts about an overloaded machine, which may fire on a busy test machine."""


def check_dashboard(pages: Mapping[str, str], directory: Path) -> None:
    """Check that each panel shows data, and that no alert fires on a healthy cluster."""
    asked = dict(expressions())  # the PromQL of each alert and dashboard panel, by name
    counts = answers(pages, asked.values(), directory)  # the number of series that Prometheus returns
    empty = {
        name
        for name, each in asked.items()
        if name not in ALERTS
        if not counts[each] and not any(idle in each for idle in IDLE)
    }
    assert not empty, f"panels without data: {empty}"
    firing = {name for name in ALERTS if counts[asked[name]]}
    starved = {name for name in ALERTS if any(metric in asked[name] for metric in STARVED)}
    assert len(starved) == len(STARVED)  # each of these metrics has one alert
    assert not firing - starved, "alerts on a healthy cluster"


async def settled_pages(stage: Stage, owner: str) -> dict[str, str]:
    """Return all /metrics pages, when that of the VIP's owner has the counters of ARP and of clients.

    The speaker reads both every few seconds.
    """
    lan = stage.cluster.lan
    hosts = {"controller": lan.control_plane, **lan.nodes}
    async for attempt in eventually():
        with attempt:
            pages = {name: await trio.to_thread.run_sync(page, host.netns) for name, host in hosts.items()}
            assert "metallb_layer2_requests_received{" in pages[owner]
            assert "crier_speaker_client_attempts_total{" in pages[owner]
    return pages


async def check_persistence(cluster: Cluster) -> None:
    """Check that each speaker loads, attaches and tests its BPF program with the rights of its pod."""
    await cluster.ready()
    for node in cluster.lan.nodes:
        status = await until(partial(cluster.status, node))
        assert status is not None
        assert status["keeping"]["enabled"]
        assert list(cluster.host_files(node).state.iterdir()), "the state file is on the node"


async def stop_speaker(stage: Stage, owners: dict[str, str]) -> None:
    """Stop a speaker as a kubelet does.  Its node must keep its VIPs, while a peer does proxy ARP for it."""
    leaver = next(iter(owners.values()))
    process = stage.cluster.speaker(leaver)
    process.expected = True  # the lab must not report this exit as a crash
    process.send(signal.SIGTERM)
    assert await process.wait(PATIENCE) == 0
    assert descendants(process.pid) == []
    assert await stage.owners() == owners


async def until_statuses_are_written(stage: Stage, owners: Mapping[str, str]) -> None:
    """Wait for the speakers' objects, which the admission policy accepts only if the token names a node."""
    api, ours = stage.cluster.kubelet.api, "namespaces/metallb-system"
    async for attempt in eventually():
        with attempt:
            for node in stage.cluster.lan.nodes:
                assert api.get(f"/apis/coordination.k8s.io/v1/{ours}/leases/speaker-{node}")
                state = api.get(f"/apis/metallb.io/v1beta1/{ours}/configurationstates/speaker-{node}") or {}
                assert state.get("status", {}).get("result") == "Valid"
            statuses = api.request("GET", f"/apis/metallb.io/v1beta1/{ours}/servicel2statuses")["items"]
            assert {each.get("status", {}).get("node") for each in statuses} == set(owners.values())


async def test_the_base_manifests_run(image: Path, kube_programs: KubePrograms, tmp_path: Path) -> None:
    workloads = Workloads(kustomize(), image)
    services = (CATALOGUE["web"], CATALOGUE["web6"])
    settings = ClusterSettings(2, services, kube=kube_programs, workloads=workloads)
    async with open_stage(settings) as stage:
        owners = await stage.owners()
        assert len(owners) == 2  # an IPv4 and an IPv6 VIP
        check_controller(stage.cluster.processes.all["controller"])
        for node in stage.cluster.lan.nodes:
            check_speaker(stage.cluster.speaker(node))
        await until_statuses_are_written(stage, owners)
        await check_persistence(stage.cluster)
        pages = await settled_pages(stage, next(iter(owners.values())))
        check_page(pages["controller"], CONTROLLER)  # MetalLB's metrics, as {name: (type, labels)}
        check_page(pages[next(iter(owners.values()))], SPEAKER)
        await trio.to_thread.run_sync(check_dashboard, pages, tmp_path)
        since = time.monotonic()
        await stop_speaker(stage, owners)
        # `recovered`: the client's last ARP or NDP request got a reply.
        for address, record in (await stage.records(since)).items():
            assert record.arp_requests.recovered, address


FILTERED = "2"
"""The value of `Seccomp` in /proc/PID/status if a seccomp filter is active."""


def init_of(process: LabProcess) -> int:
    """Return the process id, on this machine, of the first process in a container."""
    for pid in descendants(process.pid):
        if status_of(pid)["NSpid"].split()[1:] == ["1"]:
            return pid
    pytest.fail(f"{process.name} has no container: {process.tail()}")


async def test_the_pods_work_under_a_runtimes_seccomp_profile(
    image: Path, kube_programs: KubePrograms
) -> None:
    assert shutil.which("runc") or shutil.which("runc", path="/usr/sbin"), "install the Debian package runc"
    profile = download_profile()
    workloads = RuncWorkloads(kustomize(), image, profile)
    services = (CATALOGUE["web"], CATALOGUE["web6"])
    settings = ClusterSettings(2, services, kube=kube_programs, workloads=workloads, bpffs=True)
    run = ""
    try:
        async with open_stage(settings) as stage:
            run = stage.cluster.run.id  # names the containers' cgroups
            owners = await stage.owners()
            processes = stage.cluster.processes.all
            for name, capabilities, user in (
                ("controller", 0, "65534"),
                *((f"speaker-{node}", OF_SPEAKER, "0") for node in stage.cluster.lan.nodes),
            ):
                status = status_of(init_of(processes[name]))
                assert (status["Seccomp"], status["NoNewPrivs"]) == (FILTERED, "1")
                assert int(status["CapBnd"], 16) == capabilities
                assert int(status["CapEff"], 16) & ~capabilities == 0
                assert status["Uid"].split() == [user] * 4
            await check_persistence(stage.cluster)
            await stop_speaker(stage, owners)
    finally:
        remove_cgroups(run)
