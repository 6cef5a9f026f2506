"""Measures the memory of a speaker as its pod's cgroup counts it: Crier's from the image, and MetalLB's.

    python bench/pod_memory.py [--systems crier,metallb] [--services 100] [--nodes 3] [--seconds 20]
                               [--starts 5 [--against IMAGE]]

Needs root.  One speaker runs in a memory cgroup, from files that are not in the page cache, as after a boot.
It is measured with one VIP, after `crier status`, `why` and `doctor`, and with more VIPs.  `CRIER_IMAGE`
names an unpacked image; without it, hack/rootfs.py makes one.  `--starts` then restarts Crier's speaker, and
measures the CPU time of all its processes until it responds for a VIP again.  With `--against`, the speaker
of another unpacked image takes turns with it, because a machine's speed varies between two runs.
"""

from __future__ import annotations

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench import speaker_cost
from crier.kube.model.annotations import NODE_ANNOTATION
from lab.cluster import Cluster, ClusterSettings
from lab.comparison import metallb
from lab.errors import LabError
from lab.host import run_directory
from lab.host.process import LabProcess, Processes, descendants, read_cpu_seconds
from lab.host.run_directory import Run
from lab.kube import programs as kube_programs
from lab.node.pods import Workloads
from lab.rest import Rest
from lab.services import CATALOGUE
from tests.e2e.image import image
from tests.manifests.render import kustomize

NODE: Final = "node-1"
MIB: Final = 1 << 20
CGROUPS: Final = Path("/sys/fs/cgroup")
EXIT_TIME: Final = 10.0
"""Seconds for which a killed speaker may stay in its cgroup, while the kernel closes its sockets."""
COMMANDS: Final = (("status",), ("why", "web", "--no-client-test"), ("doctor",))


class Usage(NamedTuple):
    """In bytes."""

    anonymous: int
    kernel: int
    """With the BPF maps."""
    working_set: int
    """All but the inactive page cache.  `kubectl top` shows this, and the kubelet evicts by it."""

    def __str__(self) -> str:
        anonymous, kernel, working_set = (each / MIB for each in self)
        parts = f"anonymous {anonymous:.1f} + kernel {kernel:.1f}"
        return f"{parts} = {anonymous + kernel:.1f} MiB; working set {working_set:.1f} MiB"


def read_usage(group: Path) -> Usage:
    def read(name: str) -> str:
        return (group / f"memory.{name}").read_text(encoding="ascii")

    counts = {name: int(value) for name, value in map(str.split, read("stat").splitlines())}
    if "anon" in counts:  # version 2
        return Usage(counts["anon"], counts["kernel"], int(read("current")) - counts["inactive_file"])
    working_set = int(read("usage_in_bytes")) - counts["inactive_file"]
    return Usage(counts["rss"], int(read("kmem.usage_in_bytes")), working_set)


@contextmanager
def open_group() -> Iterator[Path]:
    """Make a memory cgroup.  With version 2, one that has processes cannot have such a child."""
    own = re.search(r":memory:/(.*)", Path("/proc/self/cgroup").read_text(encoding="utf-8"))
    group = (CGROUPS / "memory" / own[1] if own else CGROUPS) / f"crier-bench-{os.getpid()}"
    group.mkdir()
    try:
        yield group
    finally:
        deadline = time.monotonic() + EXIT_TIME
        while (group / "cgroup.procs").read_bytes() and time.monotonic() < deadline:
            time.sleep(0.1)
        group.rmdir()


def copy_uncached(source: Path, target: Path) -> None:
    """Copy a program or an image.  Files count for the cgroup that reads them into the page cache."""
    subprocess.run(["cp", "--archive", source, target], check=True)
    os.sync()
    for file in (target, *target.rglob("*")):
        if file.is_file() and not file.is_symlink():
            with file.open("rb") as opened:
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def add_excluded_interfaces(root: Path) -> None:
    """Write the ConfigMap that the lab does not mount.  Its patterns make the speaker load RE2."""
    (config_map,) = (each for each in kustomize() if each["metadata"]["name"] == "metallb-excludel2")
    (root / "etc/metallb/excludel2.yaml").write_text(config_map["data"]["excludel2.yaml"], encoding="utf-8")


class MeasuredProcesses(Processes):
    """Starts the speaker of `NODE` in a cgroup, from a copy of its files."""

    def __init__(self, run: Run, group: Path, files: Path, copy: Path) -> None:
        super().__init__(run)
        self._group, self._files = group, files
        self.copy = copy
        """The program or image that the next speaker runs."""

    def start(self, name: str, argv: Sequence[str], **options: Any) -> LabProcess:
        if name == f"speaker-{NODE}":
            enter = "/bin/sh", "-c", 'echo $$ > "$0"; exec "$@"', str(self._group / "cgroup.procs")
            argv = [*enter, *(str(self.copy) if each == str(self._files) else each for each in argv)]
        return super().start(name, argv, **options)


def read_total_cpu(pid: int) -> float:
    """Return the CPU seconds of a process and its children, including those that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    of_ended = (int(fields[13]) + int(fields[14])) / speaker_cost.TICKS
    return of_ended + read_cpu_seconds(pid, *descendants(pid))


async def measure_start(cluster: Cluster) -> float:
    """Restart the speaker that owns the VIP.  Return its CPU seconds until it responds for the VIP."""
    await trio.to_thread.run_sync(lambda: cluster.kubelet.annotate("web", {NODE_ANNOTATION: NODE}))
    await trio.sleep(3)
    await cluster.stop_speaker(NODE)
    speaker = cluster.start_speaker(NODE)
    with trio.fail_after(60):
        while b"took_over" not in speaker.log.read_bytes()[speaker.log_start :]:  # noqa: ASYNC110
            await trio.sleep(0.01)
    return read_total_cpu(speaker.pid)


async def compare_starts(cluster: Cluster, count: int, against: Path | None) -> None:
    """Print the median CPU time of `count` starts, and compare it with that of the image `against`."""
    processes = cluster.processes
    assert isinstance(processes, MeasuredProcesses)
    own = processes.copy
    seconds: dict[Path, list[float]] = {each: [] for each in (against, own) if each is not None}
    for _ in range(count):
        for files, measured in seconds.items():
            processes.copy = files
            measured.append(await measure_start(cluster))
    print(f"crier: {statistics.median(seconds[own]):.2f} s of CPU until it responds to ARP", flush=True)
    if against is not None:
        shares = [ours / theirs for ours, theirs in zip(seconds[own], seconds[against], strict=True)]
        print(
            f"{against}: {statistics.median(seconds[against]):.2f} s; the median pair needs "
            f"{statistics.median(shares):.0%} of that ({min(shares):.0%} to {max(shares):.0%})",
            flush=True,
        )


async def play(cluster: Cluster, name: str, group: Path, options: argparse.Namespace) -> None:
    await cluster.start(lambda text: print(f"{name}: {text}", file=sys.stderr))
    await cluster.addresses()
    api = Rest.from_kubeconfig(cluster.kubeconfig)

    async def measure(label: str) -> None:
        await trio.sleep(options.seconds)
        if not cluster.speaker(NODE).running:
            raise LabError(f"the speaker has ended: {cluster.speaker(NODE).tail(10)}")
        print(f"{name}, {label}: {read_usage(group)}", flush=True)

    await measure("1 VIP")
    if name == "crier":
        keeping = ((await cluster.status(NODE)) or {}).get("keeping", {})
        if not keeping.get("enabled") or keeping["problem"]:
            raise LabError(f"the speaker keeps no connections, so it lacks its maps: {keeping}")
        for words in COMMANDS:
            crier = Path(sys.executable).with_name("crier")
            command = [str(crier), *words, "--kubeconfig", str(cluster.kubeconfig)]
            done = await trio.run_process(command, capture_stdout=True, check=False)
            print(f"{name}: crier {words[0]} has the exit status {done.returncode}", file=sys.stderr)
        await measure("after crier status, why and doctor")
        if options.starts:
            await compare_starts(cluster, options.starts, options.against)
    if (services := options.services) > 1:
        await trio.to_thread.run_sync(speaker_cost.fill, api, cluster, services - 1)
        with trio.fail_after(speaker_cost.PATIENCE):
            while await trio.to_thread.run_sync(speaker_cost.assigned, api) < services:  # noqa: ASYNC110
                await trio.sleep(1)
        await measure(f"{services} VIPs")


def measure_system(name: str, scratch: Path, options: argparse.Namespace) -> None:
    settings = ClusterSettings(options.nodes, (CATALOGUE["web"],), kube=kube_programs(print))
    if name == "metallb":
        programs = metallb.programs(print)
        files, settings = Path(programs.speaker[0]), replace(settings, programs=programs)
    else:
        files = image.make(scratch / "image").resolve()
        settings = replace(settings, workloads=Workloads(kustomize(), files), bpffs=True)
    copy_uncached(files, scratch / "copy")
    if name != "metallb":
        add_excluded_interfaces(scratch / "copy")
    with open_group() as group, run_directory.create() as run:
        cluster = Cluster(run, settings)
        cluster.processes = MeasuredProcesses(run, group, files, scratch / "copy")
        trio.run(play, cluster, name, group, options)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--systems", default="crier,metallb")
    parser.add_argument("--services", type=int, default=100)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=20.0, help="the rest before each measurement")
    parser.add_argument("--starts", type=int, default=0)
    parser.add_argument("--against", type=Path, help="an unpacked image whose starts are compared")
    options = parser.parse_args()
    for name in options.systems.split(","):
        try:
            # /tmp may be in memory, and then its files never leave the page cache
            with tempfile.TemporaryDirectory(prefix="crier-bench-", dir="/var/tmp") as scratch:
                measure_system(name, Path(scratch), options)
        except LabError as problem:
            print(f"{name}: {problem}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
