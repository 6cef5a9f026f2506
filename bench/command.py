"""Measures how long `crier status`, `why` and `doctor` take, in pairs with an earlier version.

    python bench/command.py [--against COMMIT] [--runs 5]

Needs root, and an idle machine.  Each version has its own cluster of three nodes with a real kube-apiserver,
because the speakers' waits count, too.  The command runs on a client of the LAN, with a kubeconfig, and
reaches the speakers through the API server's proxy.  The versions take turns.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from lab import kube
from lab.cluster import CONTROLLER_FLAGS, Cluster, ClusterSettings, Programs, check_machine
from lab.errors import LabError
from lab.host import netns, run_directory
from lab.services import LabService, ServicePort
from speaker.controlplane.pages.service_check import RECENT

CHECKOUT: Final = Path(__file__).resolve().parents[1]
PACKAGES: Final = ("allocator", "bgp_lite", "crier", "crier_cli", "memberlist", "speaker")
ROWS: Final = {"status": "status", "status, repeated": "status", "why": "why web", "doctor": "doctor"}
"""The arguments of each row.  A repeated `status` and `doctor` find recent ARP results in the speakers."""
WEB: Final = LabService("web", ("IPv4",), (ServicePort("http", "TCP", 80, 8080),), "Cluster", "")
PATIENCE: Final = 60.0


class Version:
    """The source of one version, and a cluster that runs it."""

    def __init__(self, source: Path, run: run_directory.Run) -> None:
        subprocess.run([sys.executable, "-m", "compileall", "-qq", *PACKAGES], cwd=source, check=True)
        self._python = ("env", "PYTHONSAFEPATH=1", f"PYTHONPATH={source}", sys.executable, "-m")
        programs = Programs((*self._python, "allocator", *CONTROLLER_FLAGS), (*self._python, "speaker"))
        settings = ClusterSettings(3, (WEB,), programs=programs, kube=kube.programs(print))
        self._cluster = Cluster(run, settings)
        self.seconds: dict[str, list[float]] = {row: [] for row in ROWS}

    async def start(self) -> None:
        """Start the cluster, and wait until the Service works."""
        await self._cluster.start(lambda _: None)
        await self._cluster.addresses()
        deadline = time.monotonic() + PATIENCE
        while (done := self._run("why web")).returncode or "port 80 answers this machine" not in done.stdout:
            if time.monotonic() > deadline:
                raise LabError(f"the Service does not work: {done.stdout}{done.stderr}")
            await trio.sleep(1)

    def measure(self, row: str) -> None:
        began = time.monotonic()
        done = self._run(ROWS[row])
        self.seconds[row].append(time.monotonic() - began)
        if done.returncode:
            raise LabError(f"crier {ROWS[row]} has found a problem: {done.stdout}{done.stderr}")

    def _run(self, arguments: str) -> subprocess.CompletedProcess[str]:
        on_client = ("nsenter", f"--net={netns.path(self._cluster.lan.client.netns)}")
        kubeconfig = self._cluster.run.directory / "kube" / "inside.kubeconfig"
        return subprocess.run(
            [*on_client, *self._python, "crier_cli.main", *arguments.split()],
            env={"PATH": os.environ["PATH"], "KUBECONFIG": str(kubeconfig)},
            capture_output=True,
            text=True,
            check=False,
        )


async def compare(old: Version, new: Version, runs: int) -> None:
    await old.start()
    await new.start()
    for _ in range(runs):
        await trio.sleep(RECENT)  # until `status` needs new ARP requests
        for row in ROWS:
            old.measure(row)
            new.measure(row)
    print("| command | before | now | ratio |\n|---|---|---|---|")
    for row in ROWS:
        before, now = old.seconds[row], new.seconds[row]
        ratios = [second / first for first, second in zip(before, now, strict=True)]
        ratio = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"| {row} | {median(before):.2f} s | {median(now):.2f} s | {ratio} |")


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--against", default="bb3150c", metavar="COMMIT")
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    check_machine()
    with ExitStack() as stack:
        earlier = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        archive = subprocess.check_output(["git", "archive", options.against, *PACKAGES], cwd=CHECKOUT)
        subprocess.run(["tar", "-x"], input=archive, cwd=earlier, check=True)
        old, new = (
            Version(each, stack.enter_context(run_directory.create())) for each in (earlier, CHECKOUT)
        )
        try:
            trio.run(compare, old, new, options.runs)
        except LabError as problem:
            print(problem, file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
